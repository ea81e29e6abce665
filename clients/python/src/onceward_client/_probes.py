"""The probes that find out whether a URL is down.

All clients follow the rule of "What counts as an outage" in docs/middleware.md, with the same numbers.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Protocol

from ._calls import Pause, Steps
from ._clock import monotonic
from ._connections import Stop
from ._transport.exchange import CHECK_PATH, Exchange, Outcome
from ._transport.failures import Cause, NoResponse
from ._transport.node import Node

# A URL is down after this many probes in a row have failed.
MISSES_MIN = 40
# A probe that is refused or times out counts this many times, because a balancer that sheds load does neither.
PLAIN_MISS = 5
# Misses are forgotten if nothing fails for this long.
MISSES_KEPT_FOR = 5.0
PROBES_OPEN_MAX = 8
PROBE_TIMEOUT = 1.0
PAUSE = 0.05
PAUSE_AFTER_REFUSAL = 0.002
PAUSE_WHILE_DOWN = 0.5
# The probes stop if no call has needed the URL for this long.
UNUSED_MAX = 10.0
# If the probe loop hasn't run for this long, as after a fork, a new one is started.
LOST_AFTER = 2.0
# The backoff of a caller that polls for the probes' result. It doubles from the first value to the second.
LOOK_FIRST = 0.002
LOOK_MAX = 0.25
# A peek takes no tokens, and any response of a node shows that it is alive.
PEEK = b'{"checks":[{"rate":"1/s","key":"probe"}],"mode":"peek"}'


class Start(Protocol):
    def __call__(self, steps: Steps[Any], is_probe: bool = False) -> Stop: ...


def note_failure(node: Node) -> None:
    if not _has_just_failed(node):
        node.misses = 0
    node.failed_at = monotonic()


def _has_just_failed(node: Node) -> bool:
    return monotonic() - node.failed_at < MISSES_KEPT_FOR + node.silent_for


def _is_down(node: Node) -> bool:
    return node.misses >= MISSES_MIN and _has_just_failed(node)


def is_known_silent(node: Node, timeout: float) -> bool:
    """Whether the URL is being probed, and has been silent for this whole timeout already."""
    return node.silent_for >= timeout and monotonic() < node.probed_until


def is_outage(nodes: list[Node], start: Start, since: float) -> Steps[bool]:
    """Waits until every URL is down. Returns false if a node has responded since `since`, or probes fail locally."""
    pause = LOOK_FIRST
    while all(max(node.alive_at, node.own_failure_at) < since for node in nodes):
        undecided = [node for node in nodes if not _is_down(node)]
        if not undecided:
            return True
        for node in undecided:
            watch(node, start)
        yield Pause(pause)
        pause = min(pause * 2, LOOK_MAX)
    return False


def watch(node: Node, start: Start) -> None:
    """Starts the probes, unless they are running."""
    node.used_at = now = monotonic()
    if now >= node.probed_until:
        node.probed_until = now + LOST_AFTER
        _try_start(node, start, _send_probes(node, start, now))


def _try_start(node: Node, start: Start, steps: Steps[None]) -> bool:
    try:
        start(steps, is_probe=True)
    except RuntimeError:
        node.own_failure_at, node.probed_until = monotonic(), 0.0
        return False
    return True


def _send_probes(node: Node, start: Start, since: float) -> Steps[None]:
    probes: deque[_Probe] = deque()
    own_until, cause = since + LOST_AFTER, None
    try:
        while node.probed_until == own_until and node.alive_at < since and monotonic() - node.used_at < UNUSED_MAX:
            node.probed_until = own_until = monotonic() + LOST_AFTER
            # Probes count in the order in which they were sent, so quick failures don't outrun a slow response.
            if probes and (ended := probes[0].cause):
                cause = probes.popleft().cause
                if node.alive_at < since and _note_miss(node, ended):
                    continue
                node.is_suspect = False
                return
            is_down = _is_down(node)
            if len(probes) < PROBES_OPEN_MAX:
                probes.append(_Probe())
                if not _try_start(node, start, probes[-1].send(node, max(PROBE_TIMEOUT, node.silent_for if is_down else 0))):
                    return
            yield Pause(PAUSE_WHILE_DOWN if is_down else PAUSE_AFTER_REFUSAL if cause is Cause.UNREACHABLE else PAUSE)
    finally:
        if node.probed_until == own_until:
            node.probed_until = 0.0


def _note_miss(node: Node, cause: Cause) -> bool:
    """Returns whether more probes are needed. Checks themselves find out when a URL that fails at once is back."""
    if cause in (Cause.OWN, Cause.MALFORMED):
        node.own_failure_at = monotonic()
        return False
    note_failure(node)
    node.misses += PLAIN_MISS if cause in (Cause.UNREACHABLE, Cause.SILENT) else 1
    node.silent_for = max(node.silent_for, PROBE_TIMEOUT) if cause is Cause.SILENT else 0.0
    return cause is Cause.SILENT or not _is_down(node)


class _Probe:
    #: Why it failed, or `None` while it runs. It is ignored if a node has responded.
    cause: Cause | None = None

    def send(self, node: Node, timeout: float) -> Steps[None]:
        exchange = Exchange(node, "POST", CHECK_PATH, PEEK, timeout)
        exchange.is_probe = True
        try:
            outcome: Outcome = yield exchange
            self.cause = outcome.cause if isinstance(outcome, NoResponse) else Cause.BROKEN
        finally:
            self.cause = self.cause or Cause.OWN
