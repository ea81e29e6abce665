"""Applies the fence of a receipt to its session."""

from __future__ import annotations

import threading
import weakref
from functools import partial

from sqlalchemy import event
from sqlalchemy.orm import Session

from .._fence import OUTLIVED, check_fences, has_fence

_USES = ("before_attach", "before_flush", "before_commit", "do_orm_execute", "after_begin")

# The sessions that have the listeners, each with the plain threads that its last receipt keeps out.
_kept_out: weakref.WeakKeyDictionary[Session, set[threading.Thread]] = weakref.WeakKeyDictionary()


class Strays:
    """The threads that use a session during its receipt, and have no fence in their context."""

    def __init__(self, session: Session) -> None:
        self._session, self._owner = session, threading.current_thread()
        self._threads: set[threading.Thread] = set()
        _kept_out.get(session, set()).clear()

    def note_caller(self) -> None:
        if not has_fence() and threading.current_thread() is not self._owner:
            self._threads.add(threading.current_thread())

    def keep_out(self) -> None:
        """The key is freed."""
        if self._session not in _kept_out:
            for name in _USES:
                event.listen(self._session, name, partial(_check, weakref.ref(self._session)))
        _kept_out[self._session] = self._threads


def _check(reference: weakref.ref[Session], *_: object) -> None:
    check_fences(reference)
    if (session := reference()) is not None and threading.current_thread() in _kept_out[session]:
        raise RuntimeError(OUTLIVED)
