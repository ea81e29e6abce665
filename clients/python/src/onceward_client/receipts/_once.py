"""`once` with a `database`: the work runs in a transaction that also commits its receipt."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import httpx

from .._attempts import Held, Stored
from .._calls import Steps, Unavailable
from .._errors import OtherRequest
from .._nodes import Nodes
from .._once import STILL_HELD, Once, Outcome
from ._databases import transaction_of
from ._receipt import Found, Receipt

_MISMATCH = {"code": "fingerprint_mismatch", "detail": "the key was used for another request"}


def once(nodes: Nodes, account: str, key: str, work: Callable[[], Any], database: Any = None, **options: Any) -> Steps[Outcome]:
    """Returns the steps of `once`, with a receipt if there is a database."""
    if database is None:
        return Once(nodes, account, key, work, **options).steps()
    return _ReceiptedOnce(database, nodes, account, key, work, **options).steps()


class _ReceiptedOnce(Once):
    _has_receipt = True

    def __init__(self, database: Any, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._receipt = Receipt(transaction_of(database, self._nodes.is_async), "", self._begin)

    def _attempt(self, held: Held) -> Steps[Outcome]:
        found = yield from self._receipt.open(held)
        if found is Found.RESPONSE:
            return self._replay(self._receipt.response)
        if found is Found.OTHER_REQUEST:
            raise OtherRequest(httpx.Response(422, json=_MISMATCH))
        if found is Found.OTHER_ATTEMPT:
            raise Unavailable(STILL_HELD)
        # After a rollback, the work has done nothing, whatever it has raised.
        result = yield from self._run_work(BaseException, self._discard)
        return (yield from self._store(held, result))

    def _discard(self) -> Steps[None]:
        self._receipt.warn_if_unused(self._nodes.warnings)
        return self._receipt.discard()

    def _complete(self, held: Held, stored: Stored, result: Any) -> Steps[bool]:
        yield from self._receipt.commit(stored, [])
        self._receipt.warn_if_unused(self._nodes.warnings)
        return (yield from self._receipt.complete())
