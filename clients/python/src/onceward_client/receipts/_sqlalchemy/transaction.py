"""The transactions of receipts and sweeps on the database of a session."""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Callable, Hashable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from sqlalchemy import Connection, event, text
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool, QueuePool

from ..._calls import Work
from .. import _table
from .._transaction import OtherAttempt, Rows, Transaction
from . import registries
from .binding import Binding
from .connection import Bind, RealTransaction, binds_of

# Transactions that wait for a connection must leave threads to those that have one. The engine's pool bounds the latter.
_waiting, _connected = ThreadPoolExecutor(32, "onceward"), ThreadPoolExecutor(10_000, "onceward")


class OwnTransaction(Transaction):
    """A transaction beside those of the session."""

    #: Whether its connection is closed afterwards, instead of going back to the pool.
    _detaches = False

    def __init__(self, session: Any, is_async: bool, binds: list[Bind] | None = None) -> None:
        self._given, self._is_async = session, is_async
        self._session: Session = getattr(session, "sync_session", session)
        self._run_sync = getattr(session, "run_sync", None)
        if self._run_sync and not is_async:
            raise TypeError(f"an {type(session).__name__} needs an AsyncOnceward")
        self._binds = binds or _databases_of(self._session)
        super().__init__(self._binds[0].dialect.name)
        self._own: RealTransaction | None = None
        # The step of a cancelled caller goes on in its thread.
        self._lock = threading.Lock()

    def step(self, function: Callable[[], Any]) -> Work:
        def in_turn() -> Any:
            with self._lock:
                return function()

        if self._run_sync:
            return Work(partial(self._run_sync, lambda _: function()))
        if not self._is_async:
            return Work(function)
        threads = _connected if self._is_connected() else _waiting
        return Work(lambda: asyncio.get_running_loop().run_in_executor(threads, copy_context().run, in_turn))

    def _is_connected(self) -> bool:
        return False

    def _bind(self) -> Bind:
        """Of several databases, the first that has the table."""
        while len(self._binds) > 1:
            with closing(self._connect(self._binds[0])) as real:
                real.begin({})
                has_table = real.run(_table.DIALECTS[real.bind.dialect.name]["tables"])
            self._binds[:] = self._binds[:1] if has_table else self._binds[1:]
        self.dialect = self._binds[0].dialect.name
        return self._binds[0]

    def _connect(self, bind: Bind) -> RealTransaction:
        real = RealTransaction(bind)
        if self._detaches:
            real.connection.detach()
        return real

    def begin(self) -> None:
        self._own = self._connect(self._bind())
        self._own.begin({})
        self.is_inner = self._own.is_inner

    def run(self, statement: str, values: Mapping[str, Any]) -> Rows:
        assert self._own is not None
        return self._own.run(self._qualified(statement), values)

    def find_schema(self) -> str | None:
        assert self._own is not None
        return self._find_schema(self._own.connection) if self.dialect == "postgresql" else super().find_schema()

    def _find_schema(self, connection: Connection) -> str | None:
        translated = (connection.get_execution_options().get("schema_translate_map") or {}).values()
        schemas = [name for name in (*translated, connection.dialect.default_schema_name, "public") if name]
        found = self.execute(_table.FIND, schemas=schemas) or self.execute("{tables}")
        return found[0][0] if len(found) == 1 else None

    def _qualified(self, statement: str) -> str:
        return _table.in_schema(statement, self.schema.replace(":", r"\:"))

    def commit(self) -> None:
        assert self._own is not None
        self._own.commit()

    def rollback(self) -> None:
        if self._own is not None:
            self._own.close()

    def another(self) -> Transaction:
        other = OwnTransaction(self._given, self._is_async, self._binds)
        other._detaches = self._detaches
        return other

    def listen(self, on_use: Callable[[], None], on_disposal: Callable[[], None]) -> None:
        for bind in self._binds:
            event.listen(bind.engine, "engine_connect", lambda _: on_use())
            event.listen(bind.engine, "engine_disposed", lambda _: on_disposal())

    def for_sweeper(self, is_async: bool, is_early: bool) -> tuple[Hashable, Transaction] | None:
        engines: list[Any] = [bind.engine for bind in self._binds]
        # Other pools share one connection. And a test rolls back the transaction that it has around the receipt.
        if self.is_inner or not all(isinstance(engine.pool, QueuePool | NullPool) for engine in engines):
            return None
        # An application may make an engine for each request, and one with a `creator` has no address.
        names = tuple(engine.url if engine.url.database else engine.pool for engine in engines)
        if not self._run_sync:
            own = OwnTransaction(Session(), is_async, engines)
            own._detaches = is_early
            return names, own
        from sqlalchemy.ext.asyncio import AsyncSession

        return names, OwnTransaction(AsyncSession(), is_async, engines)


class SessionTransaction(OwnTransaction):
    _binding: Binding
    _row: Mapping[str, Any]
    _is_open = False
    _carry_on: Callable[[], None] | None = None

    def __init__(self, session: Any, is_async: bool, is_in_request: bool) -> None:
        super().__init__(session, is_async)
        self.database, self._is_in_request = weakref.ref(self._session), is_in_request

    def _is_connected(self) -> bool:
        return self._is_open or bool(getattr(self._session.get_transaction(), "_connections", None))

    def begin(self) -> None:
        self._binding, self._is_open = Binding(self._session), True
        self._binding.begin(self._bind(), self)
        self.is_inner = self._binding.home.real.is_inner
        if self.dialect == "postgresql":
            self.schema = self._find_schema(self._binding.home.real.connection) or ""

    def run(self, statement: str, values: Mapping[str, Any]) -> Rows:
        with self._binding.home.ours():
            return self._binding.home.real.run(self._qualified(statement), values)

    def start_work(self, row: Mapping[str, Any]) -> None:
        self._row = row
        registries.watch()
        self._binding.start_work()

    def take(self) -> None:
        self.was_interrupted = True
        if not self.execute(_table.TAKE, **self._row):
            raise OtherAttempt

    def give_back(self) -> None:
        self.execute(_table.GIVE_BACK, **self._row)

    def lock(self) -> None:
        self.execute("SELECT {lock}", **self._row)

    def end_work(self, is_final: bool) -> bool:
        return self._binding.end_work(is_final)

    def end_refused_work(self, has_tasks: bool) -> bool:
        return self._binding.end_refused_work(has_tasks)

    def keeps_refusal(self) -> bool:
        return self._binding.keeps_refusal()

    def has_changed_rows(self) -> bool:
        return self._binding.has_committed_rows()

    def was_used(self) -> bool:
        return self._binding.was_used()

    def has_commits(self) -> bool:
        return self._binding.has_own_commits

    def on_commit(self, commit: Callable[[], None]) -> None:
        self._binding.on_commit = commit

    def expect_more_work(self) -> None:
        if not self._binding.home.is_active or self.dialect != "postgresql":
            return
        names = self._binding.home.real.connection.get_execution_options().get("schema_translate_map")
        if (settings := self.execute(_SETTINGS)) or names:
            self._carry_on = partial(_begin_with, self._session, self._binds[0], names, settings)

    def keep_strays_out(self) -> None:
        self._binding.strays.keep_out()

    def prepare_commit(self) -> None:
        self._binding.prepare_commit(commits_rest=not self._is_in_request)

    def commit(self) -> None:
        self._binding.commit()
        self._is_open = False
        if self._carry_on:
            self._carry_on()

    def rollback(self) -> None:
        if self._is_open:
            self._is_open = False
            self._binding.rollback()


# PostgreSQL doesn't list an application's own settings. Its policies and functions name them.
_SETTINGS = r"""
SELECT name, current_setting(name, true) FROM (
    SELECT name FROM pg_settings WHERE source = 'session' AND name NOT LIKE 'transaction%' UNION SELECT 'role'
    UNION SELECT (regexp_matches(code, 'current_setting\(''(\w+\.[\w.]+)', 'gi'))[1] FROM (
        SELECT concat(qual, with_check) FROM pg_policies UNION ALL SELECT prosrc FROM pg_proc WHERE oid >= 16384
    ) AS sources (code)
) AS names WHERE current_setting(name, true) NOT IN ('', 'none') ORDER BY name = 'role'
"""


def _begin_with(session: Session, bind: Bind, names: Any, settings: Rows) -> None:
    """Gives the session's next transaction the schemas and settings of the one that the receipt has ended early."""
    root = session.get_transaction() or session.begin()

    @event.listens_for(session, "after_begin")
    def restore(_: Session, transaction: object, connection: Connection) -> None:
        if transaction is root and connection.engine is bind.engine:
            connection.execution_options(schema_translate_map=names)
            for name, value in settings:
                connection.execute(text("SELECT set_config(:name, :value, true)"), {"name": name, "value": value})


def _databases_of(session: Session) -> list[Bind]:
    """The databases that may have the table."""
    binds = binds_of(session)
    if named := [bind for table, bind in binds.items() if getattr(table, "name", None) == _table.NAME]:
        return named[:1]
    others = list(dict.fromkeys(bind for bind in binds.values() if bind.dialect.name in _table.DIALECTS))
    with suppress(*([UnboundExecutionError] if others else [])):
        return list(dict.fromkeys([session.get_bind(), *others]))
    return others
