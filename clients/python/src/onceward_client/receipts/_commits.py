"""Notes whether the work of a request without a receipt waits for a commit, in SQLAlchemy or in what a dependency has yielded."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache
from typing import Any
from weakref import WeakSet

from ._drivers import has_only_read, has_transaction, has_written, is_driver_loaded
from ._statements import Effect, effect_of, is_write, normalized

_current: ContextVar[Commits | None] = ContextVar("onceward_commits", default=None)


class Commits:
    def __init__(self) -> None:
        self.has_committed = False
        #: Whether SQLAlchemy has run a statement that may write.
        self.has_written = False
        #: It is called after a commit that leaves nothing open, in the thread that commits.
        self.on_last_commit: Callable[[], object] | None = None
        self.sessions: WeakSet[Any] = WeakSet()
        self.connections: WeakSet[Any] = WeakSet()
        #: The connections whose last transaction may have written, by its statements or by the answer of `ask`.
        self.writers: WeakSet[Any] = WeakSet()
        #: The values of FastAPI's dependencies that have yet to exit.
        self.yielded: dict[object, object] = {}
        #: Those of the values whose transaction has only read, by the answer of `ask`.
        self._readers: list[object] = []
        #: Whether one of those dependencies has raised an error of its own in its exit, as when its commit fails.
        self.has_failed_exit = False

    async def ask(self) -> None:
        """Lets PostgreSQL say which transactions have written. Nothing else should be using their connections."""
        for connection in list(self.connections):
            if connection.dialect.name == "postgresql" and connection.in_transaction():
                (self.writers.add if await _has_written(connection) else self.writers.discard)(connection)
        self._readers = [value for value in list(self.yielded.values()) if has_transaction(value) and await has_only_read(value)]

    def has_writes(self) -> bool:
        """Whether SQLAlchemy has an uncommitted write. A transaction that has only read doesn't count."""
        sessions = list(self.sessions)
        has_changes = any(one.new or one.deleted or any(map(one.is_modified, one.dirty)) for one in sessions)
        return has_changes or any(map(_is_in_transaction, list(self.writers)))

    def is_open(self) -> bool:
        """Whether something may yet be committed."""
        return self.has_writes() or any(map(self._may_commit, list(self.yielded.values())))

    def _may_commit(self, value: object) -> bool:
        """Whether the exit of the dependency that has yielded this value may have something to commit."""
        if (answer := has_transaction(value)) is not None:
            return answer and not any(value is reader for reader in self._readers)
        # A plain value can only hide the transaction of a library that finds its own connection.
        may_hide = not isinstance(value, str | int | dict | None) or is_driver_loaded()
        return may_hide and not self.has_written


def watch_commits() -> None:
    """This holds for the present task, and for the tasks and threads that it starts."""
    # A layer further outside may be watching already.
    _current.set(current_commits())
    if "sqlalchemy" in sys.modules:
        _listen()


def current_commits() -> Commits:
    return _current.get() or Commits()


def watched_commits() -> Commits | None:
    return _current.get()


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
        commits.connections.add(connection)
        commits.writers.discard(connection)


def _note_connection_commit(_connection: object) -> None:
    if commits := _current.get():
        commits.has_committed = True


def _note_statement(connection: Any, _cursor: object, statement: str, *_: object) -> None:
    if (commits := _current.get()) is None or connection in commits.writers:
        return
    commits.connections.add(connection)
    # No function of SQLite writes.
    least = Effect.WRITES if connection.dialect.name == "sqlite" else Effect.UNKNOWN
    if effect_of(words := normalized(statement)) >= least or is_write(words):
        commits.writers.add(connection)
        commits.has_written = True


def _is_in_transaction(connection: Any) -> bool:
    """Under autocommit, only the driver knows that there is none."""
    if not connection.in_transaction():
        return False
    return bool(connection.invalidated) or has_transaction(connection.connection.driver_connection) is not False


async def _has_written(connection: Any) -> bool:
    def ask(_session: object = None) -> bool:
        # The driver's cursor calls no listener.
        return has_written(connection.connection)

    try:
        if not connection.dialect.is_async:
            return await asyncio.to_thread(ask)
        from sqlalchemy.ext.asyncio import AsyncSession

        # Any session's `run_sync` lets blocking code use an asynchronous driver.
        return await AsyncSession().run_sync(ask)
    except Exception:
        # The transaction or its connection has failed, so the response must wait for what the dependency makes of that.
        return True
