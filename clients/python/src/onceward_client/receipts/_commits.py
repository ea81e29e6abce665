"""Notes whether the work of a request without a receipt waits for a commit, as far as SQLAlchemy's events tell."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import closing
from contextvars import ContextVar
from functools import cache
from types import ModuleType
from typing import Any
from weakref import WeakSet

from ._statements import Effect, effect_of, is_write, normalized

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


def has_driver() -> bool:
    """Whether the process has imported asyncpg, or a database driver with the `apilevel` of PEP 249."""
    modules = (module for module in sys.modules.copy().values() if issubclass(type(module), ModuleType))
    # An ordinary access would load a lazy module.
    return "asyncpg" in sys.modules or any("apilevel" in object.__getattribute__(module, "__dict__") for module in modules)


@cache
def _listen() -> None:
    from sqlalchemy import Engine, event
    from sqlalchemy.orm import Session

    event.listen(Session, "after_commit", note_commit)
    event.listen(Session, "after_transaction_create", _note_session)
    event.listen(Engine, "begin", _note_begin)
    event.listen(Engine, "commit", _note_connection_commit)
    event.listen(Engine, "after_cursor_execute", _note_statement)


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


def _note_connection_commit(_connection: object) -> None:
    if commits := _current.get():
        commits.has_committed = True


def _note_statement(connection: Any, _cursor: object, statement: str, _values: object, context: Any, _many: bool) -> None:
    if (commits := _current.get()) is None or connection in commits.writers:
        return
    if (effect := effect_of(words := normalized(statement))) is Effect.UNKNOWN and not is_write(words):
        # The functions of a streamed query run only once its rows are fetched.
        is_streamed = context is not None and context.execution_options.get("stream_results")
        if _has_only_read(connection, may_ask=commits.has_committed and not is_streamed):
            return
    if effect >= Effect.UNKNOWN:
        commits.writers.add(connection)


def _has_only_read(connection: Any, may_ask: bool) -> bool:
    """For a query that may call a function. Asking costs a round trip, and matters little before the request's first commit."""
    if connection.dialect.name == "postgresql" and may_ask:
        # A transaction gets its id with its first write. The driver's cursor calls no listener.
        with closing(connection.connection.cursor()) as cursor:
            cursor.execute("SELECT 1 WHERE txid_current_if_assigned() IS NULL")
            return bool(cursor.fetchall())
    return bool(connection.dialect.name == "sqlite")
