"""Sends the requests of a queue. A lone request is sent by its caller.

Batches are sent by threads or tasks of their own, so a caller that is cancelled or returns early delays no other.
"""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from .batches import Batch, Batcher
from .exchange import Exchange, Outcome
from .routes import BatchRoute

# A thread that has had nothing to send for this long ends.
THREAD_IDLE_MAX = 2.0


class _Waiter:
    """A future for one thread, which costs far less than those of `concurrent.futures`."""

    def __init__(self) -> None:
        self._result: Outcome | BaseException | None = None
        self._is_done = False
        self._lock = threading.Lock()
        self._lock.acquire()

    def done(self) -> bool:
        return self._is_done

    def set_result(self, result: Outcome | BaseException) -> None:
        self._result, self._is_done = result, True
        self._lock.release()

    def result(self) -> Outcome:
        try:
            self._lock.acquire()
        finally:
            self._is_done = True
        assert self._result is not None
        return _raised(self._result)


class ThreadSender:
    def __init__(self, route: BatchRoute, send: Callable[[Exchange], Outcome]) -> None:
        self._send, self._batcher = send, Batcher(route)
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._threads = 0
        # The threads that have no call to make. One of them watches the queue.
        self._free = 0

    def send(self, request: Exchange) -> Outcome:
        with self._lock:
            batch = self._batcher.alone(request, may_overtake=True)
            if batch is None:
                waiter = _Waiter()
                if self._batcher.add(request, waiter):
                    self._wake()
        if batch is None:
            return waiter.result()
        outcome = None
        try:
            outcome = self._send(request)
            return outcome
        finally:
            with self._lock:
                self._batcher.finish(batch, outcome)
                self._wake()

    def _wake(self) -> None:
        """Makes sure that a thread looks at the queue. The caller holds the lock."""
        if not self._batcher.waiting:
            return
        if self._free:
            self._changed.notify()
        elif self._threads < self._batcher.route.in_flight_max:
            self._threads, self._free = self._threads + 1, 1
            try:
                threading.Thread(target=self._work, name="onceward", daemon=True).start()
            except RuntimeError as error:
                self._threads, self._free = self._threads - 1, 0
                if not self._threads:
                    self._batcher.fail_all(repr(error))

    def _work(self) -> None:
        while batch := self._next():
            batch.exchange.on_begun = partial(self._begun, batch)
            outcome: Outcome | BaseException
            try:
                outcome = self._send(batch.exchange)
            except BaseException as error:
                outcome = error
            with self._lock:
                self._batcher.finish(batch, outcome)
                self._free += 1

    def _next(self) -> Batch | None:
        with self._lock:
            while not isinstance(due := self._batcher.next(), Batch):
                if not self._changed.wait(min(due, THREAD_IDLE_MAX)) and not self._batcher.waiting and due == math.inf:
                    self._threads, self._free = self._threads - 1, self._free - 1
                    return None
            self._free -= 1
            self._wake()
            return due

    def _begun(self, batch: Batch) -> None:
        with self._lock:
            if not batch.has_begun:
                self._batcher.begun(batch)
                self._wake()


class TaskSender:
    def __init__(
        self, route: BatchRoute, send: Callable[[Exchange], Coroutine[Any, Any, Outcome]], loop: asyncio.AbstractEventLoop
    ) -> None:
        self._send, self._loop, self._batcher = send, loop, Batcher(route)
        self._timer: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def send(self, request: Exchange) -> Outcome:
        # In a long turn of the loop, a call only seems late. The requests of that turn share the next one.
        batch = self._batcher.alone(request, may_overtake=False)
        if batch is None:
            waiter: asyncio.Future[Outcome | BaseException] = self._loop.create_future()
            if self._batcher.add(request, waiter):
                self._loop.call_soon(self._send_due)
            return _raised(await waiter)
        outcome = None
        try:
            outcome = await self._send(request)
            return outcome
        finally:
            self._finish(batch, outcome)

    def _send_due(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._batcher.waiting or self._loop.is_closed():
            return
        while isinstance(due := self._batcher.next(), Batch):
            task = self._loop.create_task(self._send_batch(due))
            self._tasks.add(task)
            task.add_done_callback(partial(self._ended, due))
        if due != math.inf and self._timer is None:
            # The timers of uvloop count whole milliseconds.
            self._timer = self._loop.call_later(max(due, 0.001), self._send_due)

    async def _send_batch(self, batch: Batch) -> None:
        batch.exchange.on_begun = partial(self._begun, batch)
        outcome: Outcome | BaseException
        try:
            outcome = await self._send(batch.exchange)
        except Exception as error:
            outcome = error
        self._finish(batch, outcome)

    def _ended(self, batch: Batch, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not batch.is_finished:
            self._finish(batch, None)

    def _begun(self, batch: Batch) -> None:
        if not batch.has_begun:
            self._batcher.begun(batch)
            self._send_due()

    def _finish(self, batch: Batch, outcome: Outcome | BaseException | None) -> None:
        self._batcher.finish(batch, outcome)
        self._send_due()


def _raised(result: Outcome | BaseException) -> Outcome:
    if isinstance(result, BaseException):
        raise result
    return result
