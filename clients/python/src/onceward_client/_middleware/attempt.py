"""The attempt that holds the key of a request while its handler runs, and the ways in which it ends."""

from __future__ import annotations

import sys
from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from .._attempts import RENEW_MAX, Held, Stored
from .._calls import Steps, Unavailable
from .._connections import log
from .._errors import Fenced, Refused
from .._results import plain_json
from ..receipts._receipt import Receipt
from ..receipts._transaction import is_conflict
from .messages import Headers, Reply, Request, problem
from .stored import to_stored

if TYPE_CHECKING:
    from .idempotency import Keeper

# The client repeats its request at another URL, with the same key.
REDIRECTS = (307, 308)

_RAISED = "a handler was rolled back for an exception: return the %d instead, or call keep() before you raise"
_NOT_KEPT = "keep() has no effect on a %d, because that status frees the key: set the option frees to a list without it"
_AGAIN = "send it again with the same Idempotency-Key"
IN_PROGRESS = problem(
    409, "in_progress", "a request is outstanding for this Idempotency-Key: send yours again to get its answer", 1000
)
CONFLICT = problem(409, "in_progress", f"the request met another one, and was rolled back: {_AGAIN}", 1000)
NOT_STORED = problem(504, "outcome_unknown", f"the request was handled, but its answer is not stored yet: {_AGAIN}")
COMMIT_UNKNOWN = problem(504, "outcome_unknown", f"the request may or may not have been committed: {_AGAIN}")
HANDLER_FAILED = problem(500, "handler_failed", "the handler failed while it was running")


class Attempt:
    """The attempt that holds the key of a request."""

    #: The layer that has begun it, and the fingerprint of its key.
    _keeper: Keeper
    _fingerprint: str
    #: Whether a layer further inside has taken the request over, and that layer's attempt once it has one.
    _is_aside = False
    _inner: Attempt | None = None

    def __init__(self, held: Held, lease: float, request: Request | None = None, frees: Collection[int] = ()) -> None:
        self.account = held.account
        self.key = held.key
        #: The fencing token. It is greater than those of all earlier attempts on this key.
        self.token = held.token
        self._held, self._request, self._frees = held, request, (*frees, *REDIRECTS)
        self._messages: list[Any] = []
        #: The response that `_complete` is to store.
        self._stored: Stored | None = None
        self._is_released = self._is_kept = self._has_raised = self._has_raised_response = self._has_ended = False
        self._stop_renewing = held.nodes.start(held.renew(lease, RENEW_MAX))

    def publish(self, event_type: str, payload: Any) -> None:
        """Publishes an event to the account's endpoints, in the same step that stores a response below 500."""
        if self._inner is not None:
            return self._inner.publish(event_type, payload)
        if self._has_ended or self._is_committed():
            raise RuntimeError("the response of this attempt is already stored; publish events before the handler answers")
        self._messages.append({"eventType": event_type, "payload": plain_json(payload)})

    def release(self) -> None:
        """Says that the handler did nothing. Its response is not stored, and a retry runs it again."""
        self._is_released = True
        if self._inner is not None:
            self._inner.release()

    def keep(self) -> None:
        """Says that a 4xx is the outcome, as for a declined card. With a receipt, it is then committed and replayed, too."""
        self._is_kept = True
        if self._inner is not None:
            self._inner.keep()

    def __enter__(self) -> Attempt:
        return self

    def __exit__(self, *_: object) -> None:
        """The lease is renewed no longer. If the attempt has not finished, its key follows `on_lease_expiry`."""
        self._stop_renewing()

    def _step_aside(self) -> Steps[None]:
        """Frees the key for a layer further inside. From now on, this attempt stores nothing."""
        self._has_ended = self._is_aside = True
        self._stop_renewing()
        yield from self._withdraw()

    def _withdraw(self) -> Steps[None]:
        return self._held.abandon()

    def _forward_to(self, inner: Attempt) -> None:
        """Code between the two layers may have used this attempt, and may still hold it."""
        self._inner, inner._messages = inner, self._messages
        self.account, self.token = inner.account, inner.token
        inner._is_released = self._is_released
        if self._is_kept:
            inner.keep()

    def _note_exception(self) -> None:
        error, self._has_raised = sys.exc_info()[1], True
        self._has_raised_response = getattr(getattr(error, "response", error), "status_code", None) in range(400)

    def _is_committed(self) -> bool:
        return False

    def _is_freed_by(self, status: int) -> bool:
        return self._is_released or status in self._frees

    def _end_work(self, status: int = 200, has_tasks: bool = False) -> Steps[bool]:
        """The handler has returned. Returns whether its response should wait for the code that cleans up after it."""
        yield from ()
        return False

    def _wait_with(self, status: int, headers: Headers, body: bytes) -> None:
        """This response waits, as `_end_work` has asked."""

    def _free(self) -> Steps[None]:
        return self._held.abandon()

    def _prepare(self, status: int, headers: Headers, body: bytes) -> Steps[Reply | None]:
        self._has_ended, is_freed = True, self._is_freed_by(status)
        if self._is_kept and status >= 400 and status in self._frees:
            self._keeper.warnings.once(_NOT_KEPT, status)
        if self._messages and (is_freed or status >= 500):
            log.warning("the events of a request that was answered with %d are not published", status)
            self._messages = []
        self._stored = None if is_freed else to_stored(status, headers, body)
        if is_freed:
            self._stop_renewing()
            yield from self._free()
        return None

    def _complete(self) -> Steps[Reply | None]:
        try:
            if self._stored is not None:
                yield from self._held.complete(self._stored, self._messages)
        except Fenced:
            # Another attempt took over, or a person settled the key. That response counts.
            return IN_PROGRESS
        except (Unavailable, Refused) as error:
            log.warning("the response of the idempotency key %r is not stored yet: %s", self.key, error)
            return NOT_STORED
        finally:
            self._stop_renewing()
        return None

    def _fail(self, error: BaseException | None) -> Steps[Reply | None]:
        """Retries get 500. But nobody knows what a handler that was cancelled or killed has done."""
        if not self._has_ended and isinstance(error, Exception | None):
            yield from self._rolled_back()
        return None

    def _rolled_back(self) -> Steps[None]:
        """Stands in the place of `_complete` if the framework has not committed. Any thread may take it."""
        yield from self._prepare(HANDLER_FAILED.status, HANDLER_FAILED.headers, HANDLER_FAILED.body)
        yield from self._complete()


class ReceiptedAttempt(Attempt):
    """An attempt whose handler runs in the transaction of a receipt."""

    def __init__(self, held: Held, lease: float, request: Request, frees: Collection[int], receipt: Receipt) -> None:
        super().__init__(held, lease, request, frees)
        self._receipt, self._route = receipt, f"{request.method} {request.path!r}"

    def _is_committed(self) -> bool:
        return self._receipt.is_committed

    def keep(self) -> None:
        super().keep()
        self._receipt.transaction.keep()

    def _end_work(self, status: int = 200, has_tasks: bool = False) -> Steps[bool]:
        transaction = self._receipt.transaction

        def end() -> bool:
            # The commit raises such an error again.
            with suppress(Exception):
                if has_tasks:
                    transaction.expect_more_work()
                return transaction.end_work(is_final=self._has_raised or status >= 400) and not has_tasks
            return False

        is_over = self._has_ended or self._receipt.is_committed or self._is_freed_by(status)
        return not is_over and bool((yield transaction.step(end)))

    def _wait_with(self, status: int, headers: Headers, body: bytes) -> None:
        self._receipt.commit_with_application(to_stored(status, headers, body), self._messages)

    def _is_freed_by(self, status: int) -> bool:
        # Frameworks turn exceptions into responses, and half of the work may be done by then.
        has_failed = status >= 500 or (not self._is_kept and (status >= 400 or self._has_raised))
        return has_failed or super()._is_freed_by(status)

    def _free(self) -> Steps[None]:
        return self._receipt.discard()

    def _withdraw(self) -> Steps[None]:
        return self._receipt.withdraw()

    def _warn_if_unused(self, status: int) -> None:
        # Most handlers that answer 4xx have refused the request before their first statement.
        if not (400 <= status < 500 or super()._is_freed_by(status)):
            self._receipt.warn_if_unused(self._keeper.warnings, self._route)

    def _prepare(self, status: int, headers: Headers, body: bytes) -> Steps[Reply | None]:
        if self._is_freed_by(status):
            self._warn_if_unused(status)
        yield from super()._prepare(status, headers, body)
        if self._stored is None and status < 400 and not super()._is_freed_by(status):
            log.warning(_RAISED, status)
            # Otherwise the redirect may lead to the page of an error.
            if self._has_raised_response and self._receipt.transaction.has_commits():
                return HANDLER_FAILED
        try:
            if self._stored is not None:
                yield from self._receipt.commit(self._stored, self._messages)
        except Exception as error:
            if is_conflict(error):
                return CONFLICT
            log.error("the commit of the idempotency key %r has failed", self.key, exc_info=error)
            return COMMIT_UNKNOWN if self._receipt.may_be_committed(error) else HANDLER_FAILED
        if self._stored is not None:
            self._warn_if_unused(status)
        return None

    def _complete(self) -> Steps[Reply | None]:
        self._stop_renewing()
        if self._stored is not None:
            yield from self._receipt.complete()
        return None

    def _fail(self, error: BaseException | None) -> Steps[Reply | None]:
        if self._has_ended or isinstance(error, GeneratorExit):
            return None
        self._has_ended = True
        self._warn_if_unused(HANDLER_FAILED.status)
        yield from self._free()
        return CONFLICT if is_conflict(error) else COMMIT_UNKNOWN if self._receipt.may_be_committed(error) else None

    def _rolled_back(self) -> Steps[None]:
        return self._held.abandon()
