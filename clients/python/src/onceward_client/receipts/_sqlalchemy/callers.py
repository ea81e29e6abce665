"""The transaction that the caller of `publish` has in a session or on a connection."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from typing import Any
from weakref import WeakSet, ref

from sqlalchemy import Connection, Pool
from sqlalchemy.orm import Session

from .._transaction import CallersTransaction, Rows, Transaction, Wake
from . import hooks
from .connection import RealTransaction
from .transaction import OwnTransaction

_AUTOCOMMIT = "publish needs a transaction, so its session or connection must not have the isolation level AUTOCOMMIT"
_SEVERAL = "this session has several databases: pass the connection that your write uses, or name the receipts' table in `binds`"

# The pools whose connections have had the table in their search path, so that it needs no further search.
_in_path: WeakSet[Pool] = WeakSet()


class CallersConnection(OwnTransaction, CallersTransaction):
    _connection: Connection

    def __init__(self, given: Any, is_async: bool, is_fake: bool) -> None:
        connection = getattr(given, "sync_connection", given)
        if connection is None:
            raise RuntimeError("this AsyncConnection is not open: use it in its `async with` block")
        super().__init__(given, is_async, [connection] if isinstance(connection, Connection) else None)
        if len(self._binds) > 1:
            raise ValueError(_SEVERAL)
        if self._binds[0].dialect.is_async and not self._run_sync:
            raise TypeError("an asynchronous engine needs an AsyncOnceward, and its AsyncSession or AsyncConnection")
        # An application may also bind a session to a connection that it commits later, so that alone shows no test.
        is_in_test = is_fake or ("pytest" in sys.modules and "PYTEST_CURRENT_TEST" in os.environ)
        self.is_inner = is_in_test and isinstance(self._session, Session) and isinstance(self._binds[0], Connection)

    def _is_connected(self) -> bool:
        return bool(self._session.in_transaction())

    def join(self) -> None:
        given: Any = self._session if isinstance(self._session, Session) else self._binds[0]
        connection = self._connection = given.connection({"bind": self._binds[0]}) if isinstance(given, Session) else given
        if not connection.in_transaction():
            connection.begin()
        # A receipt has checked that, and would take a look at the driver for a write.
        if not _is_in_receipt(connection) and _is_autocommit(connection):
            raise RuntimeError(_AUTOCOMMIT)
        if not (_is_in_receipt(connection) or isinstance(self._binds[0], Connection)):
            hooks.warn_if_dropped(given, connection)
        pool, is_translated = connection.engine.pool, connection.get_execution_options().get("schema_translate_map")
        if self.dialect == "postgresql" and (is_translated or pool not in _in_path):
            if self.execute("{visible}"):
                _in_path.add(pool)
            else:
                self.schema = self._find_schema(connection) or ""

    def run(self, statement: str, values: Mapping[str, Any]) -> Rows:
        return RealTransaction(self._connection).run(self._qualified(statement), values)

    def wake_at_commit(self, wake: Wake) -> None:
        # Only weak references may lead back to the transaction, or a rollback would not free the function.
        weak: Any = ref(self._connection.get_transaction())
        hooks.before_commit(self._connection, lambda: wake(lambda: not getattr(weak(), "is_active", False)))

    def send_at_commit(self, send: Callable[[Transaction], None]) -> None:
        weak: Any = ref(self._connection)
        schema = self.schema

        def send_on_connection() -> None:
            transaction = OwnTransaction(Session(), False, [weak()])
            transaction.schema = schema
            send(transaction)

        def commit_and_send() -> None:
            # The COMMIT may fail, so it comes first. That of SQLAlchemy then ends the transaction of the round.
            real = RealTransaction(weak())
            if real.connection.dialect.name == "postgresql":
                real.run("COMMIT AND CHAIN")
            elif real.is_begun_in_sqlite():
                real.run("COMMIT")
            send_on_connection()

        def send_in_test() -> None:
            if weak().in_transaction() and not _is_in_receipt(weak()):
                send_on_connection()

        hooks.before_commit(self._connection, commit_and_send)
        if self.is_inner:
            hooks.after_commit(self._session, send_in_test)


def _is_in_receipt(connection: Connection) -> bool:
    return "_held" in vars(connection)


def _is_autocommit(connection: Connection) -> bool:
    pooled = connection.connection
    if connection.dialect.name != "sqlite":
        return getattr(pooled.dbapi_connection, "autocommit", False) is True
    driver: Any = pooled.driver_connection
    # An application may turn the driver's BEGIN off, and send its own.
    return not driver.in_transaction and (driver.isolation_level is None or getattr(driver, "autocommit", False) is True)
