"""The attempt that holds the key of a request while its handler runs, and the ways in which it ends."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any

from .._attempts import RENEW_MAX, Held, Stored
from .._calls import Steps, Unavailable
from .._errors import Fenced, Refused
from .._log import log
from .._messages import add_message, checked_account
from ..receipts._receipt import Receipt
from ..receipts._transaction import is_conflict
from .admission import note_status
from .key_settings import KeySettings
from .messages import Headers, Reply, Request, problem
from .stored import to_stored

# The client repeats its request at another URL, with the same key.
REDIRECTS = (307, 308)

# The default recipient. None is refused, or an event for a missing seller would go to the caller.
_CALLER = object()

_RAISED = "a handler was rolled back for an exception: return the %d instead, or call keep() before you raise"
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

    def __init__(self, held: Held, settings: KeySettings, request: Request) -> None:
        self.account = held.account
        self.key = held.key
        #: The fencing token. It is greater than those of all earlier attempts on this key.
        self.token = held.token
        self._held, self._settings, self._request = held, settings, request
        #: Whether this layer, or one further inside, refuses requests without a key.
        self._requires_key = bool(settings.required)
        self._messages: list[Any] = []
        #: The response that `_complete` is to store.
        self._stored: Stored | None = None
        self._is_released = self._is_kept = self._has_raised = self._has_raised_response = self._has_ended = False
        #: Whether a layer further inside has refused to share it. Unless the handler succeeds anyway, the key is freed.
        self._is_disputed = False
        self._stop_renewing = held.nodes.start(held.renew(settings.lease, RENEW_MAX))

    def publish(self, event_type: str, payload: Any, account: Any = _CALLER) -> None:
        """Publishes an event to the account's endpoints, in the same step that stores a response below 500.

        With the option `database`, `account` may name another recipient than the caller.
        Raises `TypeError` or `ValueError` for an event that the cluster would refuse.
        """
        if self._has_ended or self._is_committed():
            raise RuntimeError("the response of this attempt is already stored; publish events before the handler answers")
        self._add_message(self.account if account is _CALLER else checked_account(account), event_type, payload)

    def _add_message(self, account: str, event_type: str, payload: Any) -> None:
        if account != self.account:
            raise ValueError("an event for another account than the caller's needs the middleware's option `database`")
        add_message(self._messages, event_type, payload)

    def release(self) -> None:
        """Says that the handler did nothing. Its response is not stored, and a retry runs it again."""
        self._is_released = True

    def keep(self) -> None:
        """Says that a 4xx is the outcome, as for a declined card. It is then stored and committed, also if `frees` has it."""
        self._is_kept = True

    def __enter__(self) -> Attempt:
        return self

    def __exit__(self, *_: object) -> None:
        """The lease is renewed no longer. If the attempt has not finished, its key follows `on_lease_expiry`."""
        self._stop_renewing()

    def _note_exception(self) -> None:
        error, self._has_raised = sys.exc_info()[1], True
        self._has_raised_response = getattr(getattr(error, "response", error), "status_code", None) in range(400)

    def _is_committed(self) -> bool:
        return False

    def _is_freed_by(self, status: int) -> bool:
        is_undone = self._is_released or (self._is_disputed and status >= 400)
        return is_undone or status in REDIRECTS or (status in self._settings.frees and not self._is_kept)

    def _end_work(self, status: int = 200, has_tasks: bool = False) -> Steps[bool]:
        """The handler has returned. Returns whether the attempt should wait for the code that cleans up after it."""
        yield from ()
        return status < 500

    def _wait_with(self, status: int, headers: Headers, body: bytes) -> None:
        """Takes the response that waits for the clean-up. It is called if `_end_work` has returned true."""

    def _leave_fence(self) -> None:
        """The present task may use the database even if the key is freed."""

    def _free(self) -> Steps[None]:
        return self._held.abandon()

    def _prepare(self, status: int, headers: Headers, body: bytes) -> Steps[Reply | None]:
        self._has_ended, is_freed = True, self._is_freed_by(status)
        if is_freed or status >= 500:
            self._drop_messages(f"was answered with {status}")
        self._stored = None if is_freed else to_stored(status, headers, body)
        if is_freed:
            self._stop_renewing()
            yield from self._free()
        return None

    def _drop_messages(self, reason: str) -> None:
        if self._messages:
            log.warning("the events of a request that %s are not published", reason)
            self._messages = []

    def _complete(self) -> Steps[Reply | None]:
        try:
            if self._stored is not None:
                yield from self._held.complete(self._stored, self._messages)
        except Fenced:
            # Another attempt took over, or a person settled the key. That response counts.
            return IN_PROGRESS
        except (Unavailable, Refused) as error:
            log.warning("the response of the idempotency key %r is not stored yet: %s", self.key, error)
            if self._stored is not None:
                note_status(self._request, self._stored["status"])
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
        """Replaces `_complete` if the framework has not committed. Any thread may run it."""
        yield from self._prepare(HANDLER_FAILED.status, HANDLER_FAILED.headers, HANDLER_FAILED.body)
        yield from self._complete()


class ReceiptedAttempt(Attempt):
    """An attempt whose handler runs in the transaction of a receipt.

    A success is committed, and a failure is rolled back. A refusal, a 4xx, commits only what the application commits.
    """

    def __init__(self, held: Held, settings: KeySettings, request: Request, receipt: Receipt) -> None:
        super().__init__(held, settings, request)
        self._receipt, self._route = receipt, f"{request.method} {request.path!r}"

    def _is_committed(self) -> bool:
        return self._receipt.is_committed

    def _add_message(self, account: str, event_type: str, payload: Any) -> None:
        add_message(self._messages, event_type, payload)
        self._messages[-1]["account"] = account

    def keep(self) -> None:
        super().keep()
        self._receipt.transaction.keep()

    def _end_work(self, status: int = 200, has_tasks: bool = False) -> Steps[bool]:
        transaction, is_refusal = self._receipt.transaction, self._is_refusal(status)

        def end() -> bool:
            # The commit raises such an error again.
            with suppress(Exception):
                # An exception may yet become a refusal.
                if is_refusal or (self._has_raised and not self._is_kept):
                    return transaction.end_refused_work(has_tasks) and is_refusal and self._may_commit_refusal()
                if has_tasks:
                    transaction.expect_more_work()
                return transaction.end_work(is_final=self._has_raised or status >= 400) and not has_tasks
            return False

        is_over = self._has_ended or self._receipt.is_committed or status >= 500 or self._is_released
        is_over |= not is_refusal and super()._is_freed_by(status)
        return not is_over and bool((yield transaction.step(end)))

    def _wait_with(self, status: int, headers: Headers, body: bytes) -> None:
        self._receipt.commit_with_application(self._outcome(status, headers, body), self._messages)

    def _leave_fence(self) -> None:
        self._receipt.leave_fence()

    def _is_refusal(self, status: int) -> bool:
        return 400 <= status < 500 and not (self._is_kept or self._is_released or self._is_disputed)

    def _may_commit_refusal(self) -> bool:
        """Where no caller can leave the key out, a handler that commits nothing itself can rely on a rollback."""
        return not self._requires_key or self._receipt.transaction.has_commits()

    def _outcome(self, status: int, headers: Headers, body: bytes) -> Stored | None:
        self._receipt.is_refusal = self._is_refusal(status)
        return None if super()._is_freed_by(status) else to_stored(status, headers, body)

    def _is_freed_by(self, status: int) -> bool:
        # Frameworks turn exceptions into responses, and half of the work may be done by then.
        has_failed = status >= 500 or (not self._is_kept and (status >= 400 or self._has_raised))
        return has_failed or super()._is_freed_by(status)

    def _free(self) -> Steps[None]:
        return self._receipt.discard()

    def _warn_if_unused(self, status: int) -> None:
        # Most handlers that respond with 4xx have refused the request before their first statement.
        if not (400 <= status < 500 or super()._is_freed_by(status)):
            self._receipt.warn_if_unused(self._settings.warnings, self._route)

    def _prepare(self, status: int, headers: Headers, body: bytes) -> Steps[Reply | None]:
        receipt = self._receipt
        if self._is_refusal(status) and (receipt.is_committed or (yield receipt.transaction.step(self._has_refusal_to_commit))):
            return (yield from self._commit_refusal(status, headers, body))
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
            return self._failed_commit(error)
        if self._stored is not None:
            self._warn_if_unused(status)
        return None

    def _has_refusal_to_commit(self) -> bool:
        return self._may_commit_refusal() and self._receipt.transaction.keeps_refusal()

    def _commit_refusal(self, status: int, headers: Headers, body: bytes) -> Steps[Reply | None]:
        """A refusal is stored with the rows that it has changed, so that a retry doesn't change them again."""
        self._has_ended = True
        try:
            yield from self._receipt.commit(self._outcome(status, headers, body), self._messages)
        except Exception as error:
            return self._failed_commit(error) if self._receipt.transaction.has_changed_rows() else None
        if self._receipt.is_stored:
            self._stored = self._receipt.response
        else:
            self._drop_messages(f"was answered with {status}")
            self._stop_renewing()
            yield from self._receipt.free()
        return None

    def _failed_commit(self, error: Exception) -> Reply:
        if is_conflict(error):
            return CONFLICT
        log.error("the commit of the idempotency key %r has failed", self.key, exc_info=error)
        return COMMIT_UNKNOWN if self._receipt.may_be_committed(error) else HANDLER_FAILED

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
