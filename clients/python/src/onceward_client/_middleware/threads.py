"""Lets a request that holds a connection of SQLAlchemy pass the queue for Starlette's threads.

Otherwise, all threads may wait for connections whose requests wait for threads. FastAPI needs one more thread to check the
response of a `def` handler, while its session is still open. A receipt holds its connection for long, so the pool runs out
sooner, and requests without a key get stuck in this way too. One thread passes for each connection, so the pool bounds them.
"""

from __future__ import annotations

import asyncio
import sys
from contextvars import ContextVar
from functools import cache
from typing import Any

from anyio import to_thread

# The pool's records of the connections that the present request holds.
_held: ContextVar[set[object] | None] = ContextVar("onceward_connections", default=None)


def pass_queue_with_connections() -> None:
    """This holds for the present request: its task, and the tasks and threads that it starts."""
    if "sqlalchemy" not in sys.modules:
        return
    _watch_pools()
    # A layer further outside may have a receipt already.
    _held.set(_held.get() or set())
    limiter = to_thread.current_default_thread_limiter()
    if not hasattr(limiter, "_passed"):
        limiter.__class__ = _passable(type(limiter))


@cache
def _watch_pools() -> None:
    from sqlalchemy import Pool, event

    @event.listens_for(Pool, "checkout")
    def take(_: object, record: Any, __: object) -> None:
        if (held := _held.get()) is not None:
            held.add(record)
            record.record_info["onceward"] = held

    @event.listens_for(Pool, "checkin")
    def give_back(_: object, record: Any) -> None:
        record.record_info.pop("onceward", set()).discard(record)


def _passable(kind: Any) -> Any:
    # The tasks that have passed, each with the connections of its request.
    passed: dict[object, set[object]] = {}

    async def acquire(limiter: object) -> None:
        if (held := _held.get()) and sum(other is held for other in list(passed.values())) < len(held):
            passed[asyncio.current_task()] = held
        else:
            await kind.acquire(limiter)

    def release(limiter: object) -> None:
        if asyncio.current_task() in passed:
            del passed[asyncio.current_task()]
        else:
            kind.release(limiter)

    return type(kind.__name__, (kind,), {"__slots__": (), "_passed": passed, "acquire": acquire, "release": release})
