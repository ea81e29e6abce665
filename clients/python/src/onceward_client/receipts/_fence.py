"""Keeps what a handler has left running from the database, once its key is freed.

`asyncio.gather` lets the other tasks go on if one raises. Their later statements would commit without a receipt, and the retry
would repeat them. Tasks inherit the fence with their context. The caller itself, and what it starts afterwards, may go on.
"""

from __future__ import annotations

import asyncio
import threading
from contextvars import ContextVar
from copy import copy

OUTLIVED = (
    "the transaction has ended without a receipt, so a task or thread of its handler can't use the database: "
    "wait for each of them before the handler ends"
)

_fences: ContextVar[tuple[Fence, ...]] = ContextVar("onceward_fences", default=())


class Fence:
    def __init__(self, database: object) -> None:
        """The work runs in the present context."""
        self._database, self._owner = database, _caller()
        self.is_at_work, self._is_closed = True, False
        _fences.set((*(fence for fence in _fences.get() if fence.is_at_work or fence._keeps_caller_out()), self))

    def close(self) -> None:
        self.is_at_work, self._is_closed = False, True
        _fences.set(tuple(fence for fence in _fences.get() if fence is not self))

    def leave(self) -> None:
        """The present task goes on with what follows its handler. It keeps a fence that never closes, for `has_fence`."""
        passed = copy(self)
        passed.is_at_work = passed._is_closed = False
        _fences.set(tuple(passed if fence is self else fence for fence in _fences.get()))

    def _keeps_caller_out(self) -> bool:
        return self._is_closed and _caller() is not self._owner


def check_fences(database: object) -> None:
    if any(fence._database == database and fence._keeps_caller_out() for fence in _fences.get()):
        raise RuntimeError(OUTLIVED)


def has_fence() -> bool:
    """A plain thread has none, because it inherits no context."""
    return bool(_fences.get())


def _caller() -> object:
    try:
        return asyncio.current_task() or threading.current_thread()
    except RuntimeError:
        return threading.current_thread()
