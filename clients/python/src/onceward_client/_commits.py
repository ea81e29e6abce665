"""Notes whether the sessions of SQLAlchemy in the context of a request have committed its work."""

from __future__ import annotations

import sys
from contextvars import ContextVar
from typing import Any
from weakref import WeakSet

_current: ContextVar[Commits] = ContextVar("onceward_commits")


class Commits:
    def __init__(self) -> None:
        self.has_committed = False
        self.sessions: WeakSet[Any] = WeakSet()

    def watch(self) -> None:
        _current.set(self)
        if kind := getattr(sys.modules.get("sqlalchemy.orm"), "Session", None):
            from sqlalchemy import event

            for name, listener in ("after_commit", note_commit), ("after_transaction_create", _note_session):
                if not event.contains(kind, name, listener):
                    event.listen(kind, name, listener)

    def are_complete(self) -> bool:
        """An earlier commit, as of the authentication, doesn't count while a session has begun further work."""
        return self.has_committed and not any(session.in_transaction() for session in list(self.sessions))


def note_commit(session: Any) -> None:
    if (commits := _current.get(None)) and not session.in_nested_transaction():
        commits.has_committed = True


def _note_session(session: Any, _transaction: Any) -> None:
    if commits := _current.get(None):
        commits.sessions.add(session)
