"""Transactions of Django's ORM."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from asgiref.sync import sync_to_async
from django.db import connections
from django.db.transaction import Atomic, atomic

from .._calls import Work
from ._table import in_schema
from ._transaction import Rows, Transaction


class DjangoTransaction(Transaction):
    def __init__(self, alias: str, is_async: bool, is_in_request: bool) -> None:
        if alias not in connections:
            raise ValueError("database must be an alias in the setting DATABASES: " + ", ".join(connections))
        super().__init__(connections[alias].vendor)
        self._alias, self._is_async, self._is_in_request = alias, is_async, is_in_request
        self.database = alias
        self._block: Atomic | None = None
        self._was_used = True

    def step(self, function: Callable[[], Any]) -> Work:
        # The ORM's asynchronous calls of a request run in the same thread, so they share the transaction.
        return Work(sync_to_async(function) if self._is_async else function)

    def begin(self) -> None:
        connection = connections[self._alias]
        if not (connection.in_atomic_block or connection.get_autocommit()):
            raise RuntimeError("a receipt must commit its transaction, so it needs Django's AUTOCOMMIT")
        block = atomic(self._alias, durable=self._is_async or not self._is_in_request)
        block.__enter__()
        self._block, self._connection, self._settings = block, connection, connection.settings_dict
        self.is_inner = len(connection.atomic_blocks) > 1

    def lend(self, row: Mapping[str, Any]) -> None:
        # With a single database, no query can miss the transaction.
        if len(connections.settings) > 1:
            self._was_used = False
            # Django's `execute_wrapper` removes the last of the list.
            self._connection.execute_wrappers.insert(0, self._note_statement)

    def _note_statement(self, execute: Callable[..., Any], statement: str, *more: Any) -> Any:
        self._was_used |= "SAVEPOINT" not in str(statement)
        return execute(statement, *more)

    def _stop_watching(self) -> None:
        with suppress(ValueError):
            self._connection.execute_wrappers.remove(self._note_statement)

    def was_used(self) -> bool:
        return self._was_used

    def keep(self) -> None:
        # With this setting, the handlers of exceptions mark the transaction for a rollback.
        if self._block is not None:
            self._connection.settings_dict = self._settings | {"ATOMIC_REQUESTS": False}

    def take_back(self) -> None:
        self._stop_watching()
        if self._connection.needs_rollback:
            raise RuntimeError(
                "the transaction of the receipt is marked for a rollback: put a statement that may fail, or set_rollback(), "
                "into a `with transaction.atomic():` of its own"
            )

    def run(self, statement: str, values: Mapping[str, Any]) -> Rows:
        with connections[self._alias].cursor() as cursor:
            schema = self.schema.replace("%", "%%") if values else self.schema
            cursor.execute(in_schema(re.sub(r":(\w+)", r"%(\1)s", statement), schema), values or None)
            rows: Rows = cursor.fetchall() if cursor.description else []
            return rows

    def commit(self) -> None:
        self._end(None)

    def rollback(self) -> None:
        self._end(RuntimeError)

    def _end(self, error: type[Exception] | None) -> None:
        block, self._block = self._block, None
        if block is not None:
            self._stop_watching()
            self._connection.settings_dict = self._settings
            block.__exit__(error, None, None)

    def another(self) -> Transaction:
        return DjangoTransaction(self._alias, self._is_async, self._is_in_request)
