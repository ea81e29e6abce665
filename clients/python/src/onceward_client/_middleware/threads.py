"""Lets a request whose receipt holds a connection pass the queue for Starlette's threads.

Otherwise, all threads may wait for connections whose requests wait for threads. The pool of connections bounds such requests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from anyio import to_thread

_has_connection: ContextVar[Callable[[], bool]] = ContextVar("has_connection", default=lambda: False)


def pass_queue_while(has_connection: Callable[[], bool]) -> None:
    """This holds for the present task, and for those that it starts."""
    _has_connection.set(has_connection)
    limiter = to_thread.current_default_thread_limiter()
    if not hasattr(limiter, "_passed"):
        limiter.__class__ = _passable(type(limiter))


def _passable(kind: Any) -> Any:
    passed: set[object] = set()

    async def acquire(limiter: object) -> None:
        if _has_connection.get()():
            passed.add(asyncio.current_task())
        else:
            await kind.acquire(limiter)

    def release(limiter: object) -> None:
        if asyncio.current_task() in passed:
            passed.remove(asyncio.current_task())
        else:
            kind.release(limiter)

    return type(kind.__name__, (kind,), {"__slots__": (), "_passed": passed, "acquire": acquire, "release": release})
