"""Work that runs once for a key, with the same result for every caller."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import httpx

from ._attempts import NOT_KEPT, Held, Stored, acquire, lease_expiry, not_kept
from ._calls import Steps, Unavailable, Work, problem_of
from ._errors import CompletionPending, OtherRequest, ResultNotKept, refusal
from ._nodes import Nodes, as_name
from ._results import Codec
from .receipts._receipt import Found, Receipt
from .receipts._transaction import transaction_of

STILL_HELD = "another attempt still holds the key"
MISMATCH = {"code": "fingerprint_mismatch", "detail": "the key was used for another request"}

Errors = type[BaseException] | tuple[type[BaseException], ...]
Ending = Callable[[], Steps[None]]


@dataclass(frozen=True)
class Outcome:
    value: Any
    #: Whether an earlier call did the work.
    replayed: bool


def once(
    nodes: Nodes,
    account: str,
    key: str,
    work: Callable[[], Any],
    *,
    fingerprint: str = "-",
    lease: float = 30.0,
    not_done: Errors = (),
    serializer: Any = None,
    deadline: float | None = None,
    ttl: float = 86_400.0,
    on_lease_expiry: str | None = None,
    database: Any = None,
    renew_for: float | None = None,
) -> Steps[Outcome]:
    if not (renew_for is None or (type(renew_for) in (int, float) and renew_for >= 0)):
        raise ValueError("renew_for must be a number of seconds, like 600")
    account, key, fingerprint = as_name(account), as_name(key), as_name(fingerprint)
    codec, deadline = Codec(serializer), nodes.deadline if deadline is None else deadline
    begin: dict[str, Any] = {"account": account, "key": key, "fingerprint": fingerprint, "lease_ms": int(lease * 1000)}
    begin["on_lease_expiry"] = lease_expiry(on_lease_expiry, database is not None)
    begin["ttl_ms"] = int(ttl * 1000)
    receipt = None if database is None else Receipt(transaction_of(database, nodes.is_async), "", begin)
    response = yield from acquire(nodes, begin, deadline + lease, deadline)
    if response.status_code == 200:
        return _replay(codec, response.json()["response"])
    if problem_of(response).get("code") == "in_progress":
        raise Unavailable(STILL_HELD)
    if response.status_code != 201:
        raise refusal(response)

    held = Held(nodes, account, key, response.json()["token"], deadline)
    stop_renewing = nodes.start(held.renew(lease, renew_for))
    try:
        if receipt is None:
            end_lease = held.end_lease if begin["on_lease_expiry"] == "takeover" else None
            result = yield from _work(work, not_done, held.abandon, end_lease)
        elif (found := (yield from receipt.open(held))) is Found.NOTHING:
            result = yield from _work(work, BaseException, partial(_discard, held, receipt))
        elif found is Found.RESPONSE:
            return _replay(codec, receipt.response)
        else:
            raise OtherRequest(httpx.Response(422, json=MISMATCH)) if found is Found.OTHER_REQUEST else Unavailable(STILL_HELD)
        return Outcome((yield from _store(held, receipt, codec, result)), replayed=False)
    finally:
        stop_renewing()


def _replay(codec: Codec, stored: Stored) -> Outcome:
    if NOT_KEPT in stored.get("headers", {}):
        raise ResultNotKept
    return Outcome(codec.read(stored), replayed=True)


def _work(work: Callable[[], Any], not_done: Errors, free: Ending, end_lease: Ending | None = None) -> Steps[Any]:
    try:
        result = yield Work(work)
    except GeneratorExit:
        raise
    except not_done:
        yield from free()
        raise
    except BaseException:
        if end_lease is not None:
            yield from end_lease()
        raise
    if inspect.iscoroutine(result):
        result.close()
        yield from free()
        raise TypeError("the work returned a coroutine, which has not run: use AsyncOnceward, and await it in the work")
    return result


def _discard(held: Held, receipt: Receipt) -> Steps[None]:
    receipt.warn_if_unused(held.nodes.warnings)
    return receipt.discard()


def _store(held: Held, receipt: Receipt | None, codec: Codec, result: Any) -> Steps[Any]:
    """Completes the key whatever the result is. Returns the value as a replay reads it."""
    failure, value = None, None
    try:
        stored = codec.write(result)
        value = codec.read(stored)
    except Exception as error:
        stored, failure = not_kept(200), error
    if receipt is not None:
        yield from receipt.commit(stored, [])
        receipt.warn_if_unused(held.nodes.warnings)
    try:
        is_kept = yield from held.complete(stored, []) if receipt is None else receipt.complete()
    except Unavailable as error:
        raise CompletionPending(result) from error
    if failure is not None or not is_kept:
        raise ResultNotKept(result) from failure
    return value
