"""Calls to the nodes. Each is retried on one node after the other until it gets a final response."""

from __future__ import annotations

import json
import math
import re
import threading
from collections.abc import Sequence
from json.encoder import encode_basestring
from time import monotonic
from typing import Any, Protocol

from ._calls import Pause, Steps, Unavailable, repeat
from ._connections import Stop
from ._leaders import Leaders
from ._transport.exchange import CHECK_PATH, Answer, Exchange, Outcome
from ._transport.failures import Cause, NoAnswer
from ._transport.node import Node

# How long to wait for one node, which may be frozen or cut off.
TRY_MAX = 2.5
# The longest backoff. A cluster has new leaders within seconds.
BACKOFF_MAX = 2.0
# How many leases that may not exist are given back at once. In an outage, each request has one.
DOUBTS_MAX = 100
# For this long, other nodes are asked before one that has failed.
AVOID = 1.0
# The same holds for a node that has let a check wait for this long without a sign of life.
SUSPECT_AFTER = 0.1
# How often a call is sent again to a node because a kept connection broke.
RESENDS_MAX = 3
# The shortest timeout of a probe.
PROBE_TIMEOUT_MIN = 0.25
# The time between two probes, for a transport that reports its timeouts without waiting.
PROBE_PAUSE = 0.01
# Probes end when the client has made no call for this long.
PROBE_UNUSED_MAX = 10.0


class Call:
    #: It is true while a try may have taken effect without a final response.
    unclear = False
    #: How often it was sent.
    tries = 0
    #: Whether the answer must have an `httpx.Response`.
    needs_httpx = False

    def __init__(self, method: str, path: str, body: Any = None, about: tuple[str, ...] = (), wait: float = 0.0) -> None:
        self.method, self.path = method, path
        #: Every try sends the same bytes, even if the caller changes its objects meanwhile.
        self.content = None if body is None else to_bytes(to_json(body))
        #: Calls about the same thing go to the node that leads it.
        self.about = about
        #: The seconds that the node is asked to wait for another attempt. Each try may take that much longer.
        self.wait = wait


class Start(Protocol):
    def __call__(self, steps: Steps[Any], is_probe: bool = False) -> Stop: ...


class Nodes:
    def __init__(self, urls: Sequence[str], token: str | None, deadline: float, start: Start) -> None:
        if token and not (isinstance(token, str) and re.fullmatch(r"[ -~]*[!-~]", token)):
            raise ValueError("a token is a string of printable ASCII characters, without a line break or a space at its end")
        if not (isinstance(deadline, int | float) and deadline >= 0):
            raise ValueError("deadline must be a number of seconds, like 5")
        self.all = [Node(url, token) for url in ([urls] if isinstance(urls, str) else urls or ())]
        if not self.all:
            raise ValueError("name at least one node")
        self.deadline = deadline
        #: Takes steps in the background.
        self.start = start
        self.doubts = threading.Semaphore(DOUBTS_MAX)
        self._leaders = Leaders(len(self.all))
        count = len(self.all)
        self._rotations = [[(first + step) % count for step in range(count)] for first in range(count)]
        self._last_checked = 0
        self._used_at = 0.0

    def order(self, call: Call, now: float) -> list[int]:
        """The indexes of all nodes, as they should be asked. A check joins those that are on their way, to share a batch."""
        self._used_at, first = now, self._last_checked
        if not (self.all[first].waiting_since and call.path == CHECK_PATH):
            first = self._leaders.first(call.about)
        if _is_doubted(self.all[first], now):
            return sorted(self._rotations[first], key=lambda index: _is_doubted(self.all[index], now))
        return self._rotations[first]

    def ask(self, call: Call, deadline: float | None = None) -> Steps[Answer]:
        order = self.order(call, monotonic())

        def send(tries: int, left: float) -> Steps[Answer]:
            timeout = min(max(left - call.wait, 0.001), TRY_MAX)
            if call.path == CHECK_PATH:
                # Only checks with the same timeout share a batch.
                timeout = math.ceil(timeout * 10) / 10
            outcome = yield from self.try_node(order[tries % len(order)], call, timeout, monotonic() + max(left, timeout))
            if isinstance(outcome, NoAnswer):
                raise Unavailable(outcome.reason)
            return outcome

        seconds = (self.deadline if deadline is None else deadline) + call.wait
        return repeat(send, lambda answer: answer.status_code < 500, seconds, len(order), BACKOFF_MAX)

    def try_node(self, index: int, call: Call, timeout: float, expires_at: float) -> Steps[Outcome]:
        """Asks one node. A check that is still in the queue at `expires_at` is not sent."""
        node, resends = self.all[index], 0
        while True:
            exchange = Exchange(node, call.method, call.path, call.content, timeout)
            exchange.wait, exchange.needs_httpx, exchange.is_resent = call.wait, call.needs_httpx, resends > 0
            if call.path == CHECK_PATH and not call.needs_httpx:
                exchange.expires_at, self._last_checked = expires_at, index
            call.tries += 1
            was_unclear, call.unclear = call.unclear, True
            outcome: Outcome = yield exchange
            if isinstance(outcome, Answer):
                break
            call.unclear = was_unclear or outcome.was_sent
            resends += 1
            if outcome.cause is not Cause.STALE or resends > RESENDS_MAX:
                self._note_failure(node, outcome, exchange)
                return outcome
        if outcome.status_code < 500:
            call.unclear = False
            self._leaders.learn(call.about, index, outcome)
        else:
            call.unclear = was_unclear or outcome.status_code != 503
            node.avoided_until = max(node.avoided_until, monotonic() + AVOID)
        return outcome

    def _note_failure(self, node: Node, failure: NoAnswer, exchange: Exchange) -> None:
        now = monotonic()
        node.avoided_until = max(node.avoided_until, now + AVOID)
        if failure.cause is Cause.SILENT and exchange.expires_at is not None and now >= node.probed_until:
            timeout = max(exchange.timeout, PROBE_TIMEOUT_MIN)
            node.probed_until = now + timeout + AVOID
            # A peek takes nothing, and needs no other right than the check.
            peek = {"checks": [_bucket(check) for check in json.loads(exchange.content or b"")["checks"][:1]], "mode": "peek"}
            self.start(self._probe(node, to_bytes(to_json(peek)), timeout, exchange.timeout), is_probe=True)

    def _probe(self, node: Node, peek: bytes, timeout: float, silent_for: float) -> Steps[None]:
        """Keeps one call waiting at a silent node, so that no request has to, and so that its return is seen at once."""
        try:
            while monotonic() - self._used_at < PROBE_UNUSED_MAX + timeout:
                node.probed_until = monotonic() + timeout + AVOID
                outcome: Outcome = yield Exchange(node, "POST", CHECK_PATH, peek, timeout)
                if isinstance(outcome, Answer) or outcome.cause is not Cause.SILENT:
                    break
                silent_for += timeout
                node.silent_for, node.silent_until = silent_for, monotonic() + timeout + AVOID
                yield Pause(PROBE_PAUSE)
        finally:
            node.probed_until = node.silent_until = 0.0


def _is_doubted(node: Node, now: float) -> bool:
    return now < node.avoided_until or now < node.probed_until or SUSPECT_AFTER < now - (node.waiting_since or now) < TRY_MAX


def _bucket(check: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in check.items() if name in ("policy", "rate", "key")}


_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode


def to_json(value: Any) -> str:
    return encode_basestring(value) if type(value) is str else str(value) if type(value) is int else _encode(value)


def to_bytes(text: str) -> bytes:
    # A lone surrogate becomes an escape, which the node refuses with its reason.
    return text.encode("utf-8", "backslashreplace")
