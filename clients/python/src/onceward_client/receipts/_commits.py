"""Notes whether the work of a request without a receipt waits for a commit, as far as SQLAlchemy's events tell."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache
from typing import Any
from weakref import WeakSet

from ._statements import may_write, normalized

_current: ContextVar[Commits | None] = ContextVar("onceward_commits", default=None)


class Commits:
    def __init__(self) -> None:
        self.has_committed = False
        #: It is called after a commit that leaves nothing open, in the thread that commits.
        self.on_last_commit: Callable[[], object] | None = None
        self.sessions: WeakSet[Any] = WeakSet()
        #: The connections whose last transaction may have written.
        self.writers: WeakSet[Any] = WeakSet()

    def is_open(self) -> bool:
        """A transaction that has only read doesn't count, as after `commit()` and `refresh()`."""
        sessions = list(self.sessions)
        has_changes = any(one.new or one.deleted or any(map(one.is_modified, one.dirty)) for one in sessions)
        return has_changes or any(connection.in_transaction() for connection in list(self.writers))


def watch_commits() -> None:
    """This holds for the present task, and for the tasks and threads that it starts."""
    # A layer further outside may be watching already.
    _current.set(current_commits())
    if "sqlalchemy" in sys.modules:
        _listen()


def current_commits() -> Commits:
    return _current.get() or Commits()


@cache
def _listen() -> None:
    from sqlalchemy import Engine, event
    from sqlalchemy.orm import Session

    event.listen(Session, "after_commit", note_commit)
    event.listen(Session, "after_transaction_create", _note_session)
    event.listen(Engine, "begin", _note_begin)
    event.listen(Engine, "before_cursor_execute", _note_statement)


def note_commit(session: Any) -> None:
    if (commits := _current.get()) and not session.in_nested_transaction():
        commits.has_committed = True
        if commits.on_last_commit and not commits.is_open():
            commits.on_last_commit()


def _note_session(session: Any, _transaction: object) -> None:
    if commits := _current.get():
        commits.sessions.add(session)


def _note_begin(connection: object) -> None:
    if commits := _current.get():
        commits.writers.discard(connection)


def _note_statement(connection: object, _cursor: object, statement: str, *_: object) -> None:
    if (commits := _current.get()) and connection not in commits.writers and may_write(normalized(statement)):
        commits.writers.add(connection)
