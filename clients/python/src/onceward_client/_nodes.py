"""Calls to the nodes. Each is retried on one node after the other until it gets a final response."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Sequence
from json.encoder import encode_basestring
from typing import Any
from urllib.parse import parse_qs
from uuid import UUID

from ._backlog import Backlog
from ._calls import Steps, Unavailable, repeat
from ._clock import monotonic
from ._connections import AsyncConnections, Connections, Route
from ._fail_open import OnFailOpen, checked_hook
from ._leaders import Leaders
from ._probes import Start, note_failure, watch
from ._proxies import ProxiesOption, proxies_of
from ._transport.exchange import CHECK_PATH, JSON, RAW, SHED, Exchange, Outcome, Response
from ._transport.failures import Cause, NoResponse
from ._transport.node import Node, shared_node
from ._transport.routes import BEGINS, CHECKS, BatchRoute
from ._warnings import Warnings

# How long to wait for one node, which may be frozen or cut off.
TRY_MAX = 2.5
# The longest backoff. A cluster has new leaders within seconds.
BACKOFF_MAX = 2.0
# A node that has failed is tried last for this long.
AVOID = 1.0
# So is a node that has sent nothing for this long while a call that can be batched waits for it.
SUSPECT_AFTER = 0.1
# How often a call is sent again to a node because a kept connection broke.
RESENDS_MAX = 3
# For this long after a redirect, more of them are expected.
REDIRECTS_FOR = 60.0
# The calls that are retried if they are shed: on keys and leases, refunds and publishing. For a check, 429 is final.
RETRIED_IF_SHED = re.compile(r"/v1/idempotency/.*|/v1/limits/(extend|settle|refund)|/api/v1/app/[^/]+/msg|/v1/messages")


class Call:
    #: Whether a try that got no definite response may have taken effect, or may still do so.
    may_have_applied = False
    #: Whether the response must have an `httpx.Response`.
    needs_httpx = False
    content_type = JSON

    def __init__(self, method: str, path: str, body: Any = None, about: tuple[str, ...] = (), wait: float = 0.0) -> None:
        self.method, self.path = method, path
        #: Every try sends the same bytes, even if the caller changes its objects meanwhile.
        self.content = None if body is None else to_bytes(to_json(body))
        #: The routing key. Calls with the same one go to the leader of its shard.
        self.about = about
        #: The seconds that the node should wait for another attempt. Each try may take that much longer.
        self.wait = wait
        #: With it, the call may share a batch with others of its kind.
        self.batch_route: BatchRoute | None = CHECKS if path == CHECK_PATH else None

    def append(self, raw: bytes) -> None:
        """These bytes follow the JSON as they are."""
        self.content, self.content_type = b"%b\n%b" % (self.content or b"", raw), RAW

    def note(self, response: Response) -> None:
        """Gets the response to each try."""
        if response.status_code >= 500 and response.status_code != 503:
            self.may_have_applied = True

    def is_final(self, response: Response) -> bool:
        if response.status_code in SHED:
            return not RETRIED_IF_SHED.fullmatch(self.path)
        return response.status_code < 500


def requested_wait(path: str, body: Any) -> float:
    """Returns the seconds that a user's own call asks its node to wait. The node refuses a wrong `wait_ms`."""
    in_body = body.get("wait_ms") if isinstance(body, dict) else None
    wait_ms = parse_qs(path.partition("?")[2]).get("wait_ms", [str(in_body)])[0]
    return int(wait_ms) / 1000 if re.fullmatch("[0-9]{1,5}", wait_ms) else 0.0


class Nodes:
    def __init__(
        self,
        urls: Sequence[str],
        route: Route,
        deadline: float,
        connections: Connections | AsyncConnections,
        *,
        is_async: bool,
        on_fail_open: OnFailOpen | None,
        proxies: ProxiesOption,
    ) -> None:
        if not (isinstance(deadline, int | float) and deadline >= 0):
            raise ValueError("deadline must be a number of seconds, like 5")
        urls = [urls] if isinstance(urls, str) else urls or ()
        # What one transport or proxy has seen of a URL says nothing about another.
        self.all = [
            shared_node(url, route.ca, route.token.source) if route.is_direct and isinstance(url, str) else Node(url, route.ca)
            for url in urls
        ]
        if not self.all:
            raise ValueError("name at least one node")
        #: It is the same for all clients with these URLs.
        self.cluster = " ".join(sorted(node.url for node in self.all))
        self.deadline = deadline
        #: Runs steps in the background.
        self.start: Start = connections.start
        #: Runs steps at once. For an asynchronous client, it returns a coroutine.
        self.run: Callable[[Steps[Any]], Any] = connections.run
        self.warnings = Warnings()
        self.is_async = is_async
        self.on_fail_open = checked_hook(on_fail_open, is_async)
        self.proxies = proxies_of(proxies)
        #: Whether a `FakeCluster` responds.
        self.is_fake = hasattr(route.transport, "_is_fake_cluster")
        #: The blocking client that sends this one's events, because its event loops may end with their requests.
        self.swept_by: Nodes | None = None
        #: Otherwise calls go through httpx, whose instrumentation may add the caller's trace.
        self.is_direct = route.is_direct
        #: Until then, the bodies of responses are sent in JSON, because a proxy or a mock has refused a raw one.
        self.raw_refused_until = -math.inf
        # At the program's exit, no event loop is left to send anything.
        self.backlog = Backlog(connections.start, wait_at_exit=0.0 if is_async else deadline)
        self._leaders = Leaders(len(self.all))
        count = len(self.all)
        self._rotations = [[(first + step) % count for step in range(count)] for first in range(count)]
        self._last_checked = 0

    def order(self, call: Call, now: float) -> list[int]:
        """The indexes of all nodes, in the order to try. A check prefers a node with checks in flight, to share a batch."""
        for node in self.all:
            if node.is_suspect:
                watch(node, self.start)
        first = self._last_checked
        if not (self.all[first].waiting_since and call.path == CHECK_PATH):
            first = self._leaders.first(call.about)
        if _is_avoided(self.all[first], now):
            return sorted(self._rotations[first], key=lambda index: _is_avoided(self.all[index], now))
        return self._rotations[first]

    def request(self, call: Call, deadline: float | None = None) -> Steps[Response]:
        order = self.order(call, monotonic())

        def send(tries: int, left: float) -> Steps[Response]:
            timeout = min(max(left - call.wait, 0.001), TRY_MAX)
            if call.batch_route is not None:
                # Only calls with the same timeout share a batch.
                timeout = math.ceil(timeout * 10) / 10
            outcome = yield from self.try_node(order[tries % len(order)], call, timeout, monotonic() + max(left, timeout))
            if isinstance(outcome, NoResponse):
                raise Unavailable(outcome.reason)
            return outcome

        seconds = (self.deadline if deadline is None else deadline) + call.wait
        return repeat(send, call.is_final, seconds, len(order), BACKOFF_MAX, bool(RETRIED_IF_SHED.fullmatch(call.path)))

    def try_node(self, index: int, call: Call, timeout: float, expires_at: float) -> Steps[Outcome]:
        """Calls one node. A call that still waits behind others at `expires_at` is not sent."""
        node, resends = self.all[index], 0
        while True:
            exchange = Exchange(node, call.method, call.path, call.content, timeout)
            exchange.wait, exchange.needs_httpx, exchange.is_resent = call.wait, call.needs_httpx, resends > 0
            exchange.expires_at, exchange.content_type = expires_at, call.content_type
            exchange.batch_route = None if call.needs_httpx else call.batch_route
            if exchange.batch_route is CHECKS:
                self._last_checked = index
            earlier_try_may_apply, call.may_have_applied, alive_at = call.may_have_applied, True, node.alive_at
            try:
                outcome: Outcome = yield exchange
            except BaseException:
                # A caller that always gives up before the timeout must leave a frozen node, too.
                node.is_suspect |= node.alive_at == alive_at
                raise
            resends += 1
            if isinstance(outcome, Response):
                if outcome.status_code == 413 and call.batch_route is BEGINS:
                    # A large replay doesn't fit into a line of a batch.
                    call.batch_route, call.may_have_applied = None, earlier_try_may_apply
                    continue
                if outcome.status_code not in (307, 308) or outcome.is_from_node or resends > RESENDS_MAX:
                    break
                node.redirects_until, call.may_have_applied = monotonic() + REDIRECTS_FOR, earlier_try_may_apply
                continue
            call.may_have_applied = earlier_try_may_apply or outcome.was_sent
            if outcome.cause is not Cause.STALE or resends > RESENDS_MAX:
                _avoid(node)
                return outcome
        call.may_have_applied = earlier_try_may_apply
        call.note(outcome)
        if call.is_final(outcome):
            self._leaders.learn(call.about, index, outcome)
        else:
            _avoid(node)
        return outcome


def _avoid(node: Node) -> None:
    note_failure(node)
    node.avoided_until = monotonic() + AVOID


def _is_avoided(node: Node, now: float) -> bool:
    return now < node.avoided_until or now < node.probed_until or SUSPECT_AFTER < now - (node.waiting_since or now) < TRY_MAX


_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode


def to_json(value: Any) -> str:
    return encode_basestring(value) if type(value) is str else str(value) if type(value) is int else _encode(value)


def to_bytes(text: str) -> bytes:
    # A lone surrogate becomes an escape, which the node refuses with its reason.
    return text.encode("utf-8", "backslashreplace")


def as_name(value: Any) -> Any:
    """An integer or a UUID stands for its text. The node judges everything else."""
    if isinstance(value, UUID):
        return str(value)
    return str(int(value)) if isinstance(value, int) and not isinstance(value, bool) else value
