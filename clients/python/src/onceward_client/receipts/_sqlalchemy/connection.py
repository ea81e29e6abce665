"""One connection, and its real transaction."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from sqlalchemy import Connection, Engine, text
from sqlalchemy.orm import Session

from .._transaction import Rows

Bind = Engine | Connection
Options = Mapping[str, Any]
#: An entry of `SessionTransaction._connections`: the connection, its transaction, and whether to commit and to close them.
Entry = tuple[Connection, Any, bool, bool]

BUFFERED: Any = {"stream_results": False, "yield_per": None}


def binds_of(session: Session) -> Mapping[Any, Bind]:
    """The attribute is private before SQLAlchemy 2.1."""
    binds: Mapping[Any, Bind] = getattr(session, "_Session__binds" if hasattr(session, "_Session__binds") else "binds")
    return binds


class RealTransaction:
    def __init__(self, bind: Bind, entry: Entry | None = None) -> None:
        self.bind = bind
        self.connection = entry[0] if entry else bind.connect() if isinstance(bind, Engine) else bind
        self._transaction: Any = entry and entry[1]
        self._commits = entry is None or entry[2]
        #: Whether the application has a transaction around it, as tests do.
        self.is_inner = not self._commits or self.connection.get_transaction() is not self._transaction
        self.is_inner &= not isinstance(bind, Engine)

    @property
    def is_autocommit(self) -> bool:
        return getattr(self.driver(), "autocommit", False) is True

    def driver(self) -> Any:
        return getattr(self.connection._dbapi_connection, "dbapi_connection", None)

    def begin(self, options: Options, *, is_twophase: bool = False, owns_outer: bool = False) -> None:
        connection = self.connection.execution_options(**options) if options else self.connection
        if self.is_inner and not owns_outer:
            self.ensure_begun()
            self._transaction = connection.begin_nested()
        else:
            begun = connection.get_nested_transaction() or connection.get_transaction()
            self._transaction = begun or (connection.begin_twophase() if is_twophase else connection.begin())

    def ensure_begun(self) -> None:
        """The drivers of SQLite begin only at a write, and a savepoint outside of a transaction would commit."""
        if self.connection.dialect.name == "sqlite" and not self.is_begun_in_sqlite():
            self.run("BEGIN")

    def is_begun_in_sqlite(self) -> bool:
        return bool(self.connection.dialect.get_driver_connection(self.driver()).in_transaction)

    def run(self, statement: str, values: Options | None = None) -> Rows:
        result = self.connection.execute(text(statement), dict(values or {}), execution_options=BUFFERED)
        return result.all() if result.returns_rows else []

    def prepare(self) -> None:
        if hasattr(self._transaction, "prepare"):
            self._transaction.prepare()

    def commit(self) -> None:
        if self._commits and self._transaction is not None:
            self._transaction.commit()
        self._transaction = None

    def rollback(self) -> None:
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            transaction.close()

    def close(self) -> None:
        try:
            self.rollback()
        finally:
            if isinstance(self.bind, Engine):
                self.connection.close()
