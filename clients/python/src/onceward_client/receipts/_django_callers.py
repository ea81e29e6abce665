"""The transaction that the caller of `publish` has in Django's `atomic`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from django.db import connections, transaction

from ._django import DjangoTransaction
from ._django_blocks import is_in_block, is_to_commit
from ._transaction import CallersTransaction, Wake


class CallersBlock(DjangoTransaction, CallersTransaction):
    def __init__(self, alias: str, is_async: bool) -> None:
        super().__init__(alias, is_async, is_in_request=True)

    def join(self) -> None:
        if not is_to_commit(self._alias):
            raise RuntimeError(
                f"publish needs a transaction that can commit: call it inside `with transaction.atomic({self._alias!r}):`"
            )

    def wake_at_commit(self, wake: Wake) -> None:
        transaction.on_commit(lambda: wake(None), self._alias)

    def send_at_commit(self, send: partial[None]) -> None:
        own = DjangoTransaction(self._alias, is_async=False, is_in_request=True)
        own.schema, wrappers = self.schema, connections[self._alias].execute_wrappers
        # `execute_wrapper` removes the last one of this list, so one that stays must be the first.
        if not (wrappers and isinstance(wrappers[0], _InTestCase)):
            wrappers.insert(0, _InTestCase(self._alias))
        in_test_case: Any = wrappers[0]
        # One round sends all events of a client's table.
        in_test_case.sends[send.args, self.schema] = partial(send, own)
        transaction.on_commit(in_test_case.send, self._alias)


class _InTestCase:
    """A `TestCase` never commits. There, the end of the application's outermost block stands for the commit."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        self.sends: dict[object, Callable[[], None]] = {}

    def __call__(self, execute: Callable[..., Any], statement: str, *more: Any) -> Any:
        result = execute(statement, *more)
        is_release = self.sends and str(statement).startswith("RELEASE SAVEPOINT")
        if is_release and is_in_block(self._alias) and not is_to_commit(self._alias):
            self.send()
        return result

    def send(self) -> None:
        # The latest come first, because a rollback may have left functions with the fake of an earlier test.
        sends, self.sends = self.sends, {}
        for send in reversed(sends.values()):
            send()
