"""Batches a client's requests of one kind: it decides when to send which, and gives each its line of the response.

It does no I/O and has no lock. `senders` drives it for threads and for asyncio.
"""

from __future__ import annotations

import json
import math
from collections import deque
from dataclasses import dataclass, field
from typing import Any, Protocol

from .._clock import monotonic
from .exchange import SHED, Exchange, Response
from .failures import Cause, NoResponse
from .node import Node
from .routes import CHECKS, BatchRoute

BATCH_REQUESTS_MAX = 1_000
# A node takes 1 MiB, and the envelope needs a little of it.
BATCH_BYTES_MAX = (1 << 20) - 64
# The requests in the queue and those in batches that are in flight count together.
WAITING_MAX = 10_000
# For each call that is in flight to a node, the next one waits this long for more requests.
LINGER = 0.002
# Up to this many calls whose responses have begun but not ended don't delay the next batch.
STRAGGLERS_MAX = 4
# After this time, a node that has refused batches, or large ones, is offered them again.
RETRY_BATCHES_AFTER = 60.0


class Waiter(Protocol):
    """The part of a future that the queue needs. The result is an `Outcome`, or an exception for the caller to raise."""

    def done(self) -> bool: ...

    def set_result(self, result: Any, /) -> None: ...


Entry = tuple[Exchange, Waiter]


@dataclass
class _Queue:
    """The requests that can share a call: they are for the same node, and have the same timeout."""

    node: Node
    timeout: float
    waiting: deque[Entry] = field(default_factory=deque)
    in_flight: int = 0
    #: How many of the calls in flight have no response yet.
    pending: int = 0
    sent_at: float = 0.0


class Batch:
    """A call in flight. Without `entries`, it is a lone request whose caller makes the call."""

    def __init__(self, queue: _Queue, exchange: Exchange, entries: list[Entry]) -> None:
        self.queue, self.exchange, self.entries = queue, exchange, entries
        self.has_begun = self.is_finished = False
        self._rest = b""

    def dispatch_lines(self, chunk: bytes) -> None:
        """Gives each whole line to its request. A line that can't be read leaves its request without a response."""
        *lines, self._rest = (self._rest + chunk).split(b"\n")
        url, is_from_node = self.queue.node.name + self.exchange.path, "onceward-node" in self.exchange.headers
        for line in _parse(lines):
            try:
                waiter = self.entries[line["index"]][1]
                if not waiter.done():
                    status = int(line["status"])
                    # No proxy writes an error into a line.
                    waiter.set_result(Response(status, line.get("headers") or {}, line, url, is_from_node or status >= 500))
            except (LookupError, TypeError, ValueError):
                continue


class Batcher:
    def __init__(self, route: BatchRoute) -> None:
        self.route = route
        self._queues: dict[tuple[Node, float], _Queue] = {}
        self._in_flight = 0
        self._requests_in_flight = 0
        #: How many requests wait to be sent.
        self.waiting = 0
        # The bytes that the requests of a batch for this node may have, and until when.
        self._reduced: dict[Node, tuple[int, float]] = {}

    def alone(self, request: Exchange, may_overtake: bool) -> Batch | None:
        """Returns a batch of one if the request can be sent at once. With `may_overtake`, it doesn't wait for a late call."""
        queue = self._queue_of(request)
        if queue.waiting or self._in_flight >= self.route.in_flight_max or (queue.pending and not may_overtake):
            return None
        now = monotonic()
        return None if queue.in_flight and self._due_at(queue, now) > now else self._start(queue, request, [], now)

    def add(self, request: Exchange, waiter: Waiter) -> bool:
        """Returns whether the next call may be due sooner than before."""
        queue = self._queue_of(request)
        if self.waiting + self._requests_in_flight >= WAITING_MAX:
            waiter.set_result(_queue_full(request.node))
            self._forget_if_unused(queue)
            return False
        queue.waiting.append((request, waiter))
        self.waiting += 1
        return len(queue.waiting) in (1, BATCH_REQUESTS_MAX)

    def next(self) -> Batch | float:
        """Returns a call that is due, or else the seconds until one is. They are infinite if it takes another event."""
        while self.waiting and self._in_flight < self.route.in_flight_max:
            now = monotonic()
            queue = min((queue for queue in self._queues.values() if queue.waiting), key=lambda queue: self._due_at(queue, now))
            if (due_at := self._due_at(queue, now)) > now:
                return due_at - now
            if entries := self._take(queue, now):
                exchange = entries[0][0] if len(entries) == 1 else self._exchange_of(queue, entries)
                batch = self._start(queue, exchange, entries, now)
                if len(entries) > 1:
                    batch.exchange.on_lines = batch.dispatch_lines
                return batch
            self._forget_if_unused(queue)
        return math.inf

    def begun(self, batch: Batch) -> None:
        if not batch.has_begun:
            batch.has_begun = True
            batch.queue.pending -= 1

    def finish(self, batch: Batch, outcome: Response | NoResponse | BaseException | None) -> None:
        """Ends a call, which was cancelled if it has no outcome. Each of its requests gets a result, or waits again."""
        if batch.is_finished:
            return
        self.begun(batch)
        queue, exchange, batch.is_finished = batch.queue, batch.exchange, True
        queue.in_flight -= 1
        self._in_flight -= 1
        self._requests_in_flight -= len(batch.entries)
        queue.node.waiting_since = 0.0
        # The callbacks refer to the batch, and only the garbage collector would free such a cycle.
        exchange.on_begun = exchange.on_lines = None
        entries = [entry for entry in batch.entries if not entry[1].done()]
        if entries and outcome is None:
            outcome = NoResponse(Cause.OWN, f"{queue.node.name}: the call was cancelled", was_sent=True)
        elif entries and len(batch.entries) > 1 and isinstance(outcome, Response):
            if exchange.is_in_lines:
                outcome = exchange.failure(Cause.MALFORMED)
            elif outcome.status_code < 500 and (self.route is CHECKS or outcome.status_code not in SHED):
                # The batch is too large, or a proxy or a mock doesn't know or allow its route.
                self._send_smaller(queue, entries, len(exchange.content or b"") // 2 if outcome.status_code == 413 else 0)
                entries = []
        for _, waiter in entries:
            waiter.set_result(outcome)
        if isinstance(outcome, NoResponse) and outcome.cause is Cause.SILENT:
            # Each of the requests behind it would wait as long for the same result.
            self._fail(queue, outcome._replace(was_sent=False))
        self._forget_if_unused(queue)

    def fail_all(self, reason: str) -> None:
        for queue in list(self._queues.values()):
            self._fail(queue, NoResponse(Cause.OWN, f"{queue.node.name}: {reason}", was_sent=False))
            self._forget_if_unused(queue)

    def _queue_of(self, request: Exchange) -> _Queue:
        key = request.node, request.timeout
        return self._queues.get(key) or self._queues.setdefault(key, _Queue(*key))

    def _forget_if_unused(self, queue: _Queue) -> None:
        if not (queue.in_flight or queue.waiting):
            del self._queues[queue.node, queue.timeout]

    def _bytes_max(self, node: Node, now: float) -> int:
        bytes_max, until = self._reduced.get(node, (0, 0.0))
        return bytes_max if now < until else BATCH_BYTES_MAX

    def _due_at(self, queue: _Queue, now: float) -> float:
        is_free = not queue.pending and queue.in_flight <= STRAGGLERS_MAX
        if is_free or len(queue.waiting) >= BATCH_REQUESTS_MAX or self._bytes_max(queue.node, now) < BATCH_BYTES_MAX:
            # Of the queues that are due, the one that has waited longest is the first.
            return queue.sent_at
        return queue.sent_at + LINGER * queue.in_flight

    def _take(self, queue: _Queue, now: float) -> list[Entry]:
        entries: list[Entry] = []
        bytes_left = self._bytes_max(queue.node, now)
        while queue.waiting and len(entries) < BATCH_REQUESTS_MAX:
            request, waiter = entry = queue.waiting[0]
            size = len(request.content or b"") + len(self.route.item)
            if entries and size > bytes_left:
                break
            queue.waiting.popleft()
            self.waiting -= 1
            if waiter.done():
                continue
            if now > request.expires_at:
                waiter.set_result(_queue_full(queue.node))
                continue
            entries.append(entry)
            bytes_left -= size
        return entries

    def _start(self, queue: _Queue, exchange: Exchange, entries: list[Entry], now: float) -> Batch:
        self._in_flight += 1
        self._requests_in_flight += len(entries)
        queue.in_flight += 1
        queue.pending += 1
        queue.sent_at = now
        queue.node.waiting_since = queue.node.waiting_since or now
        return Batch(queue, exchange, entries)

    def _send_smaller(self, queue: _Queue, entries: list[Entry], bytes_max: int) -> None:
        """Queues the requests of a refused batch again. If `bytes_max` is 0, each gets a call of its own."""
        now = monotonic()
        self._reduced[queue.node] = min(bytes_max, self._bytes_max(queue.node, now)), now + RETRY_BATCHES_AFTER
        queue.waiting.extendleft(reversed(entries))
        self.waiting += len(entries)

    def _fail(self, queue: _Queue, failure: NoResponse) -> None:
        self.waiting -= len(queue.waiting)
        while queue.waiting:
            waiter = queue.waiting.popleft()[1]
            if not waiter.done():
                waiter.set_result(failure)

    def _exchange_of(self, queue: _Queue, entries: list[Entry]) -> Exchange:
        content = self.route.body_of([request.content or b"" for request, _ in entries])
        exchange = Exchange(queue.node, "POST", self.route.path, content, queue.timeout)
        exchange.is_resent = all(request.is_resent for request, _ in entries)
        return exchange


def _parse(lines: list[bytes]) -> list[Any]:
    try:
        # One call of the parser for all lines costs half as much as one for each.
        parsed: list[Any] = json.loads((b"[%b]" % b",".join(lines)).decode())
    except ValueError:
        return [line for one in lines for line in _parse([one])] if len(lines) > 1 else []
    return parsed


def _queue_full(node: Node) -> NoResponse:
    return NoResponse(Cause.QUEUE_FULL, f"{node.name}: {Cause.QUEUE_FULL.value}", was_sent=False)
