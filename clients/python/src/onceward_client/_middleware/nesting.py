"""An idempotency layer inside another one, such as a route's inside the app's.

The outer layer has begun the key by then. An inner layer that brings a receipt takes the request over: it abandons the outer
attempt and begins its own. Any other inner layer leaves the request to the outer one, and warns of options that are ignored.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from .._calls import Steps, Work
from .._nodes import Nodes
from .attempt import Attempt, ReceiptedAttempt
from .messages import Request, name_of

if TYPE_CHECKING:
    from .idempotency import Keeper

_REMEDY = "give the outer layer a `when` that leaves this route out"
TAKEN_OVER = (
    "%s %r has a receipt inside another idempotency layer. That layer still stores errors from between the two, which can "
    f"hide a committed receipt from retries, and applies its own key_header, fingerprint and max_body_bytes: {_REMEDY}"
)
IGNORED = f"%s %r is inside another idempotency layer, so these of its options are ignored: %s. To apply them, {_REMEDY}"
# `when` and `required` decide before there is an attempt, and `account` is compared by its result.
_COMPARED = ("scope", "key_header", "fingerprint", "lease", "ttl", "wait", "on_lease_expiry", "frees", "max_body_bytes")


def take_over(inner: Keeper, outer: Attempt, request: Request) -> Steps[bool]:
    """Returns whether the outer attempt was abandoned."""
    if not outer._has_ended and (yield from _brings_receipt(inner, outer, request)):
        inner.warnings.once(TAKEN_OVER, request.method, request.path)
        yield _with_own_client(outer._held.nodes, outer._step_aside(), inner.nodes.is_async)
        return True
    if IGNORED not in inner.warnings and (names := (yield from _ignored(inner, outer, request))):
        inner.warnings.once(IGNORED, request.method, request.path, ", ".join(names))
    return False


def _brings_receipt(inner: Keeper, outer: Attempt, request: Request) -> Steps[bool]:
    """An outer receipt in the same transaction covers the handler already, and also the writes between the two layers."""
    if not isinstance(outer, ReceiptedAttempt):
        return inner.database is not None
    transaction = yield from inner.transaction(request)
    return transaction is not None and transaction.database != outer._receipt.transaction.database


def _ignored(inner: Keeper, outer: Attempt, request: Request) -> Steps[list[str]]:
    def value(keeper: Keeper, name: str) -> Any:
        return set(keeper.frees) if name == "frees" else getattr(keeper, name)

    account = None
    # The request doesn't need this account, so it must not fail for it.
    with suppress(Exception):
        account = name_of((yield Work(partial(inner.account, request))), "account")
    others = [name for name in _COMPARED if name in inner.given and value(inner, name) != value(outer._keeper, name)]
    return others if account == outer.account else ["account", *others]


def _with_own_client(nodes: Nodes, steps: Steps[None], is_async: bool) -> Work:
    """Only the client that made steps can take them. In Django, it may be asynchronous while the view blocks, or the reverse."""
    if nodes.is_async == is_async:
        return Work(partial(nodes.run, steps))
    from asgiref.sync import async_to_sync, sync_to_async

    async def run_async() -> None:
        await nodes.run(steps)

    return Work(async_to_sync(run_async) if nodes.is_async else partial(sync_to_async(nodes.run), steps))
