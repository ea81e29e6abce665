"""Reports the threads that wait for a connection. A pool has no event before it waits, so this wraps its `connect`."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from functools import cache, wraps
from typing import Any

from sqlalchemy import Pool

#: It gets 1 when a caller in the present context asks for a connection, and -1 when that call ends.
on_waiting: ContextVar[Callable[[int], None] | None] = ContextVar("onceward_waiting", default=None)


@cache
def watch() -> None:
    kind: Any = Pool
    connect = kind.connect

    @wraps(connect)
    def connect_reported(pool: Pool) -> Any:
        if (report := on_waiting.get()) is None:
            return connect(pool)
        report(1)
        try:
            return connect(pool)
        finally:
            report(-1)

    kind.connect = connect_reported
