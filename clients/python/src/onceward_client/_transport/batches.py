"""A queue of a client's calls of one kind: when they are sent, which travel together, and who gets which line of the answer.

It does no I/O and has no lock. `senders` drives it for threads and for asyncio.
"""

from __future__ import annotations

import json
import math
from collections import deque
from dataclasses import dataclass, field
from typing import Any, Protocol

from .._clock import monotonic
from .exchange import SHED, Answer, Exchange
from .failures import Cause, NoAnswer
from .node import Node
from .routes import CHECKS, BatchRoute

BATCH_REQUESTS_MAX = 1_000
# A node takes 1 MiB, and the envelope needs a little of it.
BATCH_BYTES_MAX = (1 << 20) - 64
# The requests in the queue and those in batches that are in flight count together.
WAITING_MAX = 10_000
# For each call that is in flight to a node, the next one waits this long for more requests.
LINGER = 0.002
# Up to this many calls that have begun to answer delay no other.
STRAGGLERS_MAX = 4
# After this time, a node that has refused batches, or large ones, is offered them again.
RETRY_BATCHES_AFTER = 60.0


class Waiter(Protocol):
    """The part of a future that the queue needs. The result is an `Outcome`, or an exception for the caller to raise."""

    def done(self) -> bool: ...

    def set_result(self, result: Any, /) -> None: ...


Entry = tuple[Exchange, Waiter]


@dataclass
class _Lane:
    """The requests that can share a call: they are for the same node, and have the same timeout."""

    node: Node
    timeout: float
    waiting: deque[Entry] = field(default_factory=deque)
    flights: int = 0
    unanswered: int = 0
    sent_at: float = 0.0


class Flight:
    """A call in flight. Without `entries`, it is a lone request whose caller makes the call."""

    def __init__(self, lane: _Lane, exchange: Exchange, entries: list[Entry]) -> None:
        self.lane, self.exchange, self.entries = lane, exchange, entries
        self.has_begun = self.has_landed = False
        self._rest = b""

    def hand_out(self, piece: bytes) -> None:
        """Gives each whole line to its request. A line that can't be read leaves its request without an answer."""
        *lines, self._rest = (self._rest + piece).split(b"\n")
        url, is_from_node = self.lane.node.name + self.exchange.path, "onceward-node" in self.exchange.headers
        for line in _parse(lines):
            try:
                waiter = self.entries[line["index"]][1]
                if not waiter.done():
                    status = int(line["status"])
                    # No proxy writes an error into a line.
                    waiter.set_result(Answer(status, line.get("headers") or {}, line, url, is_from_node or status >= 500))
            except (LookupError, TypeError, ValueError):
                continue


class Queue:
    def __init__(self, route: BatchRoute) -> None:
        self.route = route
        self._lanes: dict[tuple[Node, float], _Lane] = {}
        self._flights = 0
        self._riding = 0
        #: How many requests wait to be sent.
        self.waiting = 0
        # The bytes that the requests of a batch for this node may have, and until when.
        self._reduced: dict[Node, tuple[int, float]] = {}

    def alone(self, request: Exchange, may_overtake: bool) -> Flight | None:
        """Returns a flight if the request can be sent at once. With `may_overtake`, it doesn't wait for a call that is late."""
        lane = self._lane(request)
        if lane.waiting or self._flights >= self.route.flights_max or (lane.unanswered and not may_overtake):
            return None
        now = monotonic()
        return None if lane.flights and self._due_at(lane, now) > now else self._start(lane, request, [], now)

    def add(self, request: Exchange, waiter: Waiter) -> bool:
        """Returns whether the next call may be due sooner than before."""
        lane = self._lane(request)
        if self.waiting + self._riding >= WAITING_MAX:
            waiter.set_result(_queue_full(request.node))
            self._forget_if_unused(lane)
            return False
        lane.waiting.append((request, waiter))
        self.waiting += 1
        return len(lane.waiting) in (1, BATCH_REQUESTS_MAX)

    def next(self) -> Flight | float:
        """Returns a call that is due, or else the seconds until one is. They are infinite if it takes another event."""
        while self.waiting and self._flights < self.route.flights_max:
            now = monotonic()
            lane = min((lane for lane in self._lanes.values() if lane.waiting), key=lambda lane: self._due_at(lane, now))
            if (due_at := self._due_at(lane, now)) > now:
                return due_at - now
            if entries := self._take(lane, now):
                flight = self._start(lane, entries[0][0] if len(entries) == 1 else self._batch(lane, entries), entries, now)
                if len(entries) > 1:
                    flight.exchange.on_lines = flight.hand_out
                return flight
            self._forget_if_unused(lane)
        return math.inf

    def begun(self, flight: Flight) -> None:
        if not flight.has_begun:
            flight.has_begun = True
            flight.lane.unanswered -= 1

    def land(self, flight: Flight, outcome: Answer | NoAnswer | BaseException | None) -> None:
        """Ends a call, which was cancelled if it has no outcome. Each of its requests gets a result, or waits again."""
        if flight.has_landed:
            return
        self.begun(flight)
        lane, exchange, flight.has_landed = flight.lane, flight.exchange, True
        lane.flights -= 1
        self._flights -= 1
        self._riding -= len(flight.entries)
        lane.node.waiting_since = 0.0
        # The callbacks refer to the flight, and only the garbage collector would free such a cycle.
        exchange.on_begun = exchange.on_lines = None
        entries = [entry for entry in flight.entries if not entry[1].done()]
        if entries and outcome is None:
            outcome = NoAnswer(Cause.OWN, f"{lane.node.name}: the call was cancelled", was_sent=True)
        elif entries and len(flight.entries) > 1 and isinstance(outcome, Answer):
            if exchange.is_in_lines:
                outcome = exchange.failure(Cause.GARBLED)
            elif outcome.status_code < 500 and (self.route is CHECKS or outcome.status_code not in SHED):
                # An older node doesn't know the route, and a proxy or a mock may not know or allow it.
                self._send_smaller(lane, entries, len(exchange.content or b"") // 2 if outcome.status_code == 413 else 0)
                entries = []
        for _, waiter in entries:
            waiter.set_result(outcome)
        if isinstance(outcome, NoAnswer) and outcome.cause is Cause.SILENT:
            # Each of the requests behind it would wait as long for the same result.
            self._fail(lane, outcome._replace(was_sent=False))
        self._forget_if_unused(lane)

    def fail_all(self, reason: str) -> None:
        for lane in list(self._lanes.values()):
            self._fail(lane, NoAnswer(Cause.OWN, f"{lane.node.name}: {reason}", was_sent=False))
            self._forget_if_unused(lane)

    def _lane(self, request: Exchange) -> _Lane:
        key = request.node, request.timeout
        return self._lanes.get(key) or self._lanes.setdefault(key, _Lane(*key))

    def _forget_if_unused(self, lane: _Lane) -> None:
        if not (lane.flights or lane.waiting):
            del self._lanes[lane.node, lane.timeout]

    def _bytes_max(self, node: Node, now: float) -> int:
        bytes_max, until = self._reduced.get(node, (0, 0.0))
        return bytes_max if now < until else BATCH_BYTES_MAX

    def _due_at(self, lane: _Lane, now: float) -> float:
        is_free = not lane.unanswered and lane.flights <= STRAGGLERS_MAX
        if is_free or len(lane.waiting) >= BATCH_REQUESTS_MAX or self._bytes_max(lane.node, now) < BATCH_BYTES_MAX:
            # Of the lanes that are due, the one that has waited longest is the first.
            return lane.sent_at
        return lane.sent_at + LINGER * lane.flights

    def _take(self, lane: _Lane, now: float) -> list[Entry]:
        entries: list[Entry] = []
        bytes_left = self._bytes_max(lane.node, now)
        while lane.waiting and len(entries) < BATCH_REQUESTS_MAX:
            request, waiter = entry = lane.waiting[0]
            size = len(request.content or b"") + len(self.route.item)
            if entries and size > bytes_left:
                break
            lane.waiting.popleft()
            self.waiting -= 1
            if waiter.done():
                continue
            if now > request.expires_at:
                waiter.set_result(_queue_full(lane.node))
                continue
            entries.append(entry)
            bytes_left -= size
        return entries

    def _start(self, lane: _Lane, exchange: Exchange, entries: list[Entry], now: float) -> Flight:
        self._flights += 1
        self._riding += len(entries)
        lane.flights += 1
        lane.unanswered += 1
        lane.sent_at = now
        lane.node.waiting_since = lane.node.waiting_since or now
        return Flight(lane, exchange, entries)

    def _send_smaller(self, lane: _Lane, entries: list[Entry], bytes_max: int) -> None:
        """The node took nothing of a batch. With no bytes, each request gets a call of its own."""
        now = monotonic()
        self._reduced[lane.node] = min(bytes_max, self._bytes_max(lane.node, now)), now + RETRY_BATCHES_AFTER
        lane.waiting.extendleft(reversed(entries))
        self.waiting += len(entries)

    def _fail(self, lane: _Lane, failure: NoAnswer) -> None:
        self.waiting -= len(lane.waiting)
        while lane.waiting:
            waiter = lane.waiting.popleft()[1]
            if not waiter.done():
                waiter.set_result(failure)

    def _batch(self, lane: _Lane, entries: list[Entry]) -> Exchange:
        content = self.route.body_of([request.content or b"" for request, _ in entries])
        batch = Exchange(lane.node, "POST", self.route.path, content, lane.timeout)
        batch.is_resent = all(request.is_resent for request, _ in entries)
        return batch


def _parse(lines: list[bytes]) -> list[Any]:
    try:
        # One call of the parser for all lines costs half as much as one for each.
        parsed: list[Any] = json.loads((b"[%b]" % b",".join(lines)).decode())
    except ValueError:
        return [line for one in lines for line in _parse([one])] if len(lines) > 1 else []
    return parsed


def _queue_full(node: Node) -> NoAnswer:
    return NoAnswer(Cause.QUEUE_FULL, f"{node.name}: {Cause.QUEUE_FULL.value}", was_sent=False)
