"""Timeouts for asyncio that count only the time in which the event loop polls its sockets.

A plain timer also expires if the loop was stalled or busy, while the response lies unread in a socket.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

T = TypeVar("T")

# A timeout is counted in this many ticks. The loop polls its sockets between two of them, and a stall delays only one.
TICKS = 20
# A tick that is very late counts this much, so that a timeout also ends in a loop that is always busy.
LATE_TICK = 0.2


class Timeout:
    """Calls `on_end` after `timeout` seconds of polling without progress."""

    def __init__(self, loop: asyncio.AbstractEventLoop, timeout: float, on_end: Callable[[], object], *, is_direct: bool) -> None:
        """With `is_direct`, one turn of the loop delivers what a socket has. Libraries such as httpx may need many."""
        self._loop, self._tick, self._on_end, self._is_direct = loop, timeout / TICKS, on_end, is_direct
        self._left = float(TICKS)
        self._wait()

    def reset(self) -> None:
        self._left = TICKS

    def cancel(self) -> None:
        self._timer.cancel()

    @property
    def has_ended(self) -> bool:
        return self._left <= 0

    def _wait(self) -> None:
        self._timer = self._loop.call_later(self._tick, self._count, self._loop.time() + self._tick)

    def _count(self, due_at: float) -> None:
        delay = 0.0 if self._is_direct else max(self._loop.time() - due_at, 0.0)
        self._left -= 1 if delay < self._tick / 4 else max(1 - delay / self._tick, LATE_TICK)
        if self._left > 0:
            self._wait()
        else:
            self._on_end()


async def within(timeout: float, work: Callable[[Callable[[], None]], Coroutine[Any, Any, T]], *, is_direct: bool) -> T:
    """Runs `work`, or raises `TimeoutError`. The work gets a function that reports its progress."""
    loop = asyncio.get_running_loop()
    timer = Timeout(loop, timeout, lambda: task.cancel(), is_direct=is_direct)
    task = loop.create_task(work(timer.reset))
    try:
        await asyncio.wait([task])
    finally:
        timer.cancel()
        task.cancel()
    if task.cancelled() and timer.has_ended:
        raise TimeoutError
    return task.result()
