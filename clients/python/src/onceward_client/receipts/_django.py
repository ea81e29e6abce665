"""Transactions of Django's ORM."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Hashable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cache, partial
from typing import Any

from asgiref.sync import sync_to_async
from django.core.signals import request_finished
from django.db import connections, transaction
from django.db.backends.signals import connection_created
from django.db.transaction import Atomic, atomic

from .._calls import Steps, Work
from ._django_blocks import check_blocks, is_in_block, is_in_own_block, watch_blocks
from ._fence import check_fences
from ._statements import is_write, may_have_written, normalized, savepoint_in
from ._table import in_schema
from ._transaction import Rows, Transaction, state_of

# The methods of a cursor that may write, and that no execute wrapper sees.
_UNSEEN = ("callproc", "copy", "copy_expert", "copy_from")
# A connection has the transaction whose work is running under this name.
_AT_WORK = "_onceward_at_work"


class DjangoTransaction(Transaction):
    _connection: Any

    def __init__(self, alias: str, is_async: bool, is_in_request: bool) -> None:
        if alias not in connections:
            raise ValueError("database must be an alias in the setting DATABASES: " + ", ".join(connections))
        check_blocks()
        super().__init__(connections[alias].vendor)
        self._alias, self._is_async, self._is_in_request = alias, is_async, is_in_request
        self.database = alias
        self._block: Atomic | None = None
        self._was_used = True
        self._has_changed_rows = self._has_commits = self._is_undone = False
        #: Whether PostgreSQL refuses all statements, because one has failed.
        self._is_aborted = False
        self._watching = ExitStack()
        #: The statements that have reported no changed row, each with whether it was in a block of the work's own.
        self._unsure: list[tuple[str, bool]] = []
        #: What was known at each open savepoint of the work, by name. A rollback to the savepoint restores it.
        self._at_savepoint: dict[str, tuple[bool, bool, int]] = {}

    def step(self, function: Callable[[], Any]) -> Work:
        # The ORM's asynchronous calls of a request run in the same thread, so they share the transaction.
        return Work(sync_to_async(function) if self._is_async else function)

    def begin(self) -> None:
        connection = connections[self._alias]
        self.is_inner = is_in_block(self._alias)
        if not (self.is_inner or connection.get_autocommit()):
            raise RuntimeError("a receipt must commit its transaction, so it needs Django's AUTOCOMMIT")
        block = atomic(self._alias, durable=self._is_async or not self._is_in_request)
        block.__enter__()
        self._block, self._connection, self._settings = block, connection, connection.settings_dict

    def start_work(self, row: Mapping[str, Any]) -> None:
        # With a single database, no query can miss the transaction.
        self._was_used = len(connections.settings) == 1
        self._watching.enter_context(self._connection.execute_wrapper(self._note_statement))
        self._watching.callback(setattr, self._connection, _AT_WORK, getattr(self._connection, _AT_WORK, None))
        self._depth = watch_blocks(self._connection)
        _watch_cursors(self._connection)
        setattr(self._connection, _AT_WORK, self)
        # A task that outlives its request gets a new connection.
        connection_created.connect(_watch_connection)

    def _note_statement(self, execute: Callable[..., Any], statement: str, values: Any, many: bool, context: Any) -> Any:
        words = normalized(str(statement)).replace('"', "")
        self._was_used |= "SAVEPOINT" not in words
        result, cursor = self._noting_errors(partial(execute, statement, values, many, context)), context["cursor"]
        if name := savepoint_in(words, "SAVEPOINT"):
            self._at_savepoint[name] = self._has_changed_rows, self._has_commits, len(self._unsure)
        elif (name := savepoint_in(words, "ROLLBACK TO")) and name in self._at_savepoint:
            self._has_changed_rows, self._has_commits, count = self._at_savepoint[name]
            del self._unsure[count:]
        elif name:
            # A block that began before the receipt's has taken the work with it.
            self._is_undone = True
        elif name := savepoint_in(words, "RELEASE"):
            self._at_savepoint.pop(name, None)
        # SQLite counts the rows of a RETURNING only once they are fetched.
        elif is_write(words) and (cursor.rowcount != 0 or (self.dialect == "sqlite" and cursor.description)):
            self._note_write()
        elif self.dialect == "postgresql" and not self._has_commits:
            self._unsure.append((words, self._is_in_own_block()))
        return result

    def _may_have_written(self, statements: Iterable[str]) -> bool:
        def run(statement: str) -> Rows:
            # Django refuses statements once the transaction is marked for a rollback.
            with self._connection.connection.cursor() as cursor:
                cursor.execute(statement)
                return list(cursor.fetchall())

        try:
            return may_have_written(statements, run)
        except self._connection.Database.Error:
            # The transaction is broken, so its commit fails.
            return True

    def _noting_errors(self, run: Callable[[], Any]) -> Any:
        try:
            result = run()
        except Exception as error:
            self._is_aborted |= self.dialect == "postgresql" and bool(state_of(error))
            raise
        self._is_aborted = False
        return result

    def watch(self, cursor: Any) -> None:
        def call(method: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
            result = self._noting_errors(partial(method, *arguments, **named))
            self._note_write()
            return result

        vars(cursor).update({name: partial(call, getattr(cursor, name)) for name in _UNSEEN if hasattr(cursor, name)})

    def _note_write(self) -> None:
        self._has_changed_rows = True
        self._has_commits |= self._is_in_own_block()

    def _is_in_own_block(self) -> bool:
        """Whether the work is in an `atomic` block of its own that would commit."""
        return is_in_own_block(self._connection, self._depth) and not (self.is_inner and self._settings["ATOMIC_REQUESTS"])

    def has_commits(self) -> bool:
        own = [words for words, is_own_block in self._unsure if is_own_block]
        # Once the transaction has ended, nothing can tell.
        return self._has_commits or (self._may_have_written(own) if self._block else any("(" in words for words in own))

    def has_changed_rows(self) -> bool:
        return self._has_changed_rows

    def keeps_refusal(self) -> bool:
        if not (self._has_changed_rows or self._is_aborted):
            self._has_changed_rows = self._may_have_written(words for words, _ in self._unsure)
        # The handlers of exceptions take this transaction for that of the setting, from which the view is exempt.
        if self._settings["ATOMIC_REQUESTS"] and self._has_changed_rows and not (self.is_inner or self._is_aborted):
            transaction.set_rollback(False, self._alias)
        return not (self._is_aborted or self._is_lost())

    def _is_lost(self) -> bool:
        return self._is_undone or (self._block is not None and transaction.get_rollback(self._alias))

    def was_used(self) -> bool:
        return self._was_used

    def keep(self) -> None:
        # With this setting, the handlers of exceptions mark the transaction for a rollback.
        if self._block is not None:
            self._connection.settings_dict = self._settings | {"ATOMIC_REQUESTS": False}

    def prepare_commit(self) -> None:
        self._watching.close()
        if self._is_lost():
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
            self._watching.close()
            self._connection.settings_dict = self._settings
            block.__exit__(error, None, None)

    def another(self) -> Transaction:
        return DjangoTransaction(self._alias, self._is_async, self._is_in_request)

    def for_sweeper(self, is_async: bool, is_early: bool) -> tuple[Hashable, Transaction] | None:
        is_in_memory = getattr(connections[self._alias], "is_in_memory_db", bool)()
        return None if _is_in_test() or is_in_memory else (self._alias, _Sweeping(self._alias, is_async, is_early))

    def bears_other_writers(self) -> bool:
        # By default, a block that has read can't wait for SQLite's write lock, and fails at once.
        mode = connections[self._alias].settings_dict["OPTIONS"].get("transaction_mode") or ""
        return self.dialect != "sqlite" or mode.upper() in ("IMMEDIATE", "EXCLUSIVE")


class _Sweeping(DjangoTransaction):
    """It runs outside of the threads of requests, where nothing else would close its connection."""

    #: The process that has served a request, and so forks no workers.
    serving_process = 0

    def __init__(self, alias: str, is_async: bool, is_early: bool) -> None:
        super().__init__(alias, is_async, is_in_request=False)
        self._is_early = is_early
        if is_early:
            request_finished.connect(_note_request)

    def may_sweep(self) -> bool:
        has_pool = connections.settings[self._alias].get("OPTIONS", {}).get("pool")
        return not (_is_in_test() or (self._is_early and has_pool and self.serving_process != os.getpid()))

    def step(self, function: Callable[[], Any]) -> Work:
        def run() -> Any:
            try:
                return function()
            except Exception:
                connections[self._alias].close()
                raise

        return Work(sync_to_async(run, thread_sensitive=False, executor=_thread_of(os.getpid())) if self._is_async else run)

    def rest(self) -> Steps[None]:
        yield self.step(lambda: connections[self._alias].close())

    def another(self) -> Transaction:
        return _Sweeping(self._alias, self._is_async, self._is_early)


def _note_request(**_: object) -> None:
    _Sweeping.serving_process = os.getpid()


@cache
def _thread_of(_process: int) -> ThreadPoolExecutor:
    """Each thread has a connection of its own, so all statements of asynchronous sweepers run in one."""
    return ThreadPoolExecutor(1, "onceward")


def _is_in_test() -> bool:
    """Test runners add this outbox. Their databases come and go."""
    return hasattr(sys.modules.get("django.core.mail"), "outbox")


def is_only_in_receipt(alias: str) -> bool:
    """Whether the only open `atomic` block is that of a receipt."""
    own: DjangoTransaction | None = getattr(connections[alias], _AT_WORK, None)
    return own is not None and not (own.is_inner or own._at_savepoint)


def _watch_connection(connection: Any, **_: object) -> None:
    _watch_cursors(connection)
    check_fences(connection.alias)


def _watch_cursors(connection: Any) -> None:
    """This lasts as long as the connection, unlike an execute wrapper."""
    if hasattr(connection, _AT_WORK):
        return
    make = connection.cursor

    def cursor() -> Any:
        check_fences(connection.alias)
        made = make()
        if at_work := getattr(connection, _AT_WORK):
            at_work.watch(made)
        return made

    vars(connection).update({"cursor": cursor, _AT_WORK: None})
