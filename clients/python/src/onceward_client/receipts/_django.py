"""Transactions of Django's ORM."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Hashable, Mapping
from contextlib import suppress
from typing import Any

from asgiref.sync import sync_to_async
from django.db import connections
from django.db.backends.signals import connection_created
from django.db.transaction import Atomic, atomic

from .._calls import Work
from ._fence import check_fences
from ._statements import is_write, normalized, savepoint_in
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
        self._has_changed_rows = self._has_commits = False
        #: Those two at each savepoint of the work, by name. A rollback to the savepoint restores them.
        self._at_savepoint: dict[str, tuple[bool, bool]] = {}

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
        self._depth = len(connection.atomic_blocks)
        self.is_inner = self._depth > 1

    def lend(self, row: Mapping[str, Any]) -> None:
        # With a single database, no query can miss the transaction.
        self._was_used = len(connections.settings) == 1
        # Django's `execute_wrapper` removes the last of the list.
        self._connection.execute_wrappers.insert(0, self._note_statement)
        _add_fence(self._connection)
        # A task that outlives its request gets a new connection.
        connection_created.connect(_add_fence)

    def _note_statement(self, execute: Callable[..., Any], statement: str, values: Any, many: bool, context: Any) -> Any:
        words = normalized(str(statement)).replace('"', "")
        self._was_used |= "SAVEPOINT" not in words
        result, cursor = execute(statement, values, many, context), context["cursor"]
        if name := savepoint_in(words, "SAVEPOINT"):
            self._at_savepoint[name] = self._has_changed_rows, self._has_commits
        elif (name := savepoint_in(words, "ROLLBACK TO")) and name in self._at_savepoint:
            self._has_changed_rows, self._has_commits = self._at_savepoint[name]
        # SQLite counts the rows of a RETURNING only once they are fetched.
        elif is_write(words) and (cursor.rowcount != 0 or (self.dialect == "sqlite" and cursor.description)):
            self._has_changed_rows = True
            self._has_commits |= self._is_in_own_block()
        return result

    def _is_in_own_block(self) -> bool:
        """Whether the work is in an `atomic()` that would commit. Django's own blocks, as in `get_or_create`, name an alias."""
        blocks = self._connection.atomic_blocks[self._depth :]
        return bool(blocks) and blocks[0].using is None and not (self.is_inner and self._settings["ATOMIC_REQUESTS"])

    def has_commits(self) -> bool:
        return self._has_commits

    def has_changed_rows(self) -> bool:
        return self._has_changed_rows

    def keeps_refusal(self) -> bool:
        if not self._connection.needs_rollback:
            return True
        # Without a receipt, the mark would be on the enclosing block.
        if self.is_inner or not self._has_changed_rows:
            return False
        # The handlers of exceptions take this transaction for that of the setting, from which the view is exempt.
        if self._settings["ATOMIC_REQUESTS"]:
            self._connection.set_rollback(False)
        return True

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

    def for_sweeper(self) -> tuple[Hashable, Transaction] | None:
        # Test runners add this outbox. Their databases come and go.
        is_in_test = hasattr(sys.modules.get("django.core.mail"), "outbox")
        is_in_memory = getattr(connections[self._alias], "is_in_memory_db", bool)()
        return None if is_in_test or is_in_memory else (self._alias, _Sweeping(self._alias, self._is_async, False))


class _Sweeping(DjangoTransaction):
    """It runs outside of the threads of requests, where nothing else would close its connection."""

    def step(self, function: Callable[[], Any]) -> Work:
        def run() -> Any:
            try:
                return function()
            finally:
                connections[self._alias].close()

        return Work(sync_to_async(run, thread_sensitive=False) if self._is_async else run)

    def another(self) -> Transaction:
        return _Sweeping(self._alias, self._is_async, False)


def _add_fence(connection: Any, **_: object) -> None:
    if _fenced not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _fenced)


def _fenced(execute: Callable[..., Any], statement: str, values: Any, many: bool, context: Any) -> Any:
    check_fences(context["connection"].alias)
    return execute(statement, values, many, context)
