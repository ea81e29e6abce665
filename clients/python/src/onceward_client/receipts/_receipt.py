"""The receipt of one attempt. The database decides whether the work is done, and the cluster is told afterwards.

A caller calls `open`, does the work, and calls `commit` and `complete`. On every other way out, it calls `discard`.
"""

from __future__ import annotations

import json
import math
import os
import re
import time
from collections.abc import Mapping
from enum import Enum, auto
from functools import partial
from typing import Any

from .._attempts import Held, Stored, not_kept
from .._calls import Steps, Unavailable
from .._clock import monotonic
from .._errors import Refused
from .._log import log
from .._warnings import Warnings
from . import _table
from ._events import insert_events
from ._fence import Fence
from ._sending import send_now
from ._sweeper import sweep_in_background
from ._transaction import OtherAttempt, Transaction, Wake, is_conflict, state_of

_UNUSED = "%s ran no statement in the transaction of its receipt"
_ADVICE = (
    "That is harmless if it wrote nothing. But a retry can repeat the writes of a second session, which can also wait in vain "
    "for a connection or for SQLite's lock: write with the session or the alias that `database` names"
)
#: Paths that differ only in segments with a digit share one warning.
_ID = re.compile(r"(?<=/)[^/\d]*\d[^/]*")
#: The platforms that set these variables may freeze a process after its response.
_SERVERLESS = ("AWS_LAMBDA_FUNCTION_NAME", "VERCEL", "K_SERVICE", "FUNCTIONS_WORKER_RUNTIME")


class Found(Enum):
    NOTHING = auto()
    RESPONSE = auto()
    OTHER_REQUEST = auto()
    OTHER_ATTEMPT = auto()


class Receipt:
    #: The response that is committed, or was found.
    response: Stored
    #: Whether the work has ended with a refusal, which is stored only with rows that it has changed.
    is_refusal = False
    #: Whether the commit includes the receipt.
    is_stored = False
    _held: Held
    _fence: Fence | None = None
    #: It is `None` if nothing runs in the background.
    _wake: Wake | None = None
    _has_events = False

    def __init__(self, transaction: Transaction, scope: str, begin: Mapping[str, Any]) -> None:
        """It must be made before its key is begun, because it counts the age of the lease."""
        self.transaction, self._lease = transaction, begin["lease_ms"] / 1000
        self._names = {"scope": scope, "account": begin["account"], "key": _bare(str(begin["key"]))}
        self._row = self._names | {"fingerprint": begin["fingerprint"], "ttl": math.ceil(begin["ttl_ms"] / 1000)}
        self._made_at = monotonic(), time.time()
        self._is_committing = self.is_committed = False
        self._failure: Exception | None = None

    def open(self, held: Held) -> Steps[Found]:
        """The attempt has ended unless nothing is found. Then the work is to be done, in the open transaction."""
        self._held = held
        try:
            found: Found = yield self.transaction.step(self._take)
            schema = self.transaction.schema if found is Found.NOTHING else self.transaction.schema or None
            wake = sweep_in_background(held.nodes, self.transaction, schema)
            self._wake = wake if self.transaction.bears_other_writers() else None
            # While this process slept, another may have done the work, and its receipt may have been swept.
            if found is Found.NOTHING and (yield from self._is_lost(after=self._lease)):
                found = Found.OTHER_ATTEMPT
        except GeneratorExit:
            raise
        except BaseException as error:
            if not is_conflict(error):
                yield from self.discard()
                raise
            found = Found.OTHER_ATTEMPT
        if found is Found.NOTHING:
            self._fence = Fence(self.transaction.database)
        else:
            yield from self.complete() if found is Found.RESPONSE else self.discard()
        return found

    def _age(self) -> float:
        return max(monotonic() - self._made_at[0], time.time() - self._made_at[1])

    def _is_lost(self, after: float) -> Steps[bool]:
        return self._age() >= after and not (yield from self._held.confirm(self._lease))

    def _take(self) -> Found:
        transaction = self.transaction
        transaction.begin()
        # This response stays only if the work gets a commit past its adapter.
        row = self._row | {"response": json.dumps(not_kept(500))}
        if taken := transaction.execute(_table.TAKE, **row):
            # The work may change the search path.
            transaction.schema = taken[0][0]
            transaction.start_work(row)
            return Found.NOTHING
        rows = transaction.execute(_table.READ, **self._names)
        transaction.rollback()
        if not rows:
            return Found.OTHER_ATTEMPT
        fingerprint, response = rows[0]
        self.response = json.loads(response)
        return Found.RESPONSE if fingerprint == self._row["fingerprint"] else Found.OTHER_REQUEST

    def commit_with_application(self, response: Stored | None, messages: list[Any]) -> None:
        """Lets the application's next commit be the real one, so that the code behind it finds the rows."""

        def commit() -> None:
            try:
                if self._age() < self._row["ttl"]:
                    self.transaction.prepare_commit()
                    self._store(response, messages)
            except Exception as error:
                self._failure = error
                raise

        self.transaction.on_commit(commit)

    def commit(self, response: Stored | None, messages: list[Any]) -> Steps[None]:
        """Without a response, the work is committed without a receipt. If it raises, the attempt has ended."""
        if self.is_committed:
            return
        try:
            if self._failure:
                raise self._failure
            yield self.transaction.step(self.transaction.prepare_commit)
            if self.transaction.was_interrupted and (yield from self._is_lost(after=max(self._lease, self._row["ttl"]))):
                raise OtherAttempt
            yield self.transaction.step(partial(self._store, response, messages))
        except GeneratorExit:
            raise
        except BaseException:
            yield from self.discard()
            raise

    def _store(self, response: Stored | None, messages: list[Any]) -> None:
        if response is None or (self.is_refusal and not self.transaction.has_changed_rows()):
            self.transaction.execute(_table.GIVE_BACK, **self._names)
            # A statement may wait right behind the commit.
            self._close_fence()
        else:
            self.response, self.is_stored, self._has_events = response, True, bool(messages)
            if messages:
                insert_events(self._held.nodes, self.transaction, messages)
            self.transaction.execute(_table.STORE, **self._row, response=json.dumps(response))
        self._is_committing = True
        self.transaction.commit()
        self.is_committed = True
        if self._fence:
            self._fence.is_at_work = False
        if self._wake and self._has_events and not self.transaction.is_inner:
            self._wake(None)

    def may_be_committed(self, error: BaseException | None) -> bool:
        """Whether the database may have committed although `commit` has raised this: the connection was lost or ended."""
        return self._is_committing and not self.is_committed and state_of(self._failure or error)[:2] in ("", "08", "57")

    def discard(self) -> Steps[None]:
        """Rolls back and frees the key. That is always safe, because a retry asks the database."""
        if not self.is_committed:
            self._close_fence()
        try:
            yield self.transaction.step(self.transaction.rollback)
        except Exception as error:
            log.warning("the transaction of the idempotency key %r ended with an error: %s", self._held.key, error)
        yield from self._held.abandon()

    def free(self) -> Steps[None]:
        """Frees the key after a commit without the receipt."""
        self._close_fence()
        yield from self._held.abandon()

    def leave_fence(self) -> None:
        if self._fence:
            self._fence.leave()

    def _close_fence(self) -> None:
        if self._fence:
            self._fence.close()
            self.transaction.keep_strays_out()

    def warn_if_unused(self, warnings: Warnings, route: str | None = None) -> None:
        """It must be called after a commit, or before a rollback."""
        if not self.transaction.was_used():
            # Correct work may fail before its first statement, so a failure must not use up the warning of a success.
            outcome = "succeeded" if self.is_committed else "failed"
            work = f"the handler of {route}" if route else f"the work of the idempotency key {self._held.key!r}"
            warnings.once(f"{_UNUSED}, and {outcome}. {_ADVICE}", work, subject=_ID.sub("", route or ""))

    def complete(self) -> Steps[bool]:
        """Tells the cluster, after the real commit. If that fails, a retry finds the response.

        Returns false if the cluster has refused the response.
        """
        is_inner = self.transaction.is_inner
        if self._wake and self._has_events and is_inner:
            self._wake(None)
        try:
            is_kept = yield from self._held.complete(self.response, [])
        except (Unavailable, Refused) as error:
            log.info("the idempotency key %r has only its receipt so far: %s", self._held.key, error)
            if isinstance(error, Unavailable):
                return True
            is_kept = True
        # The work may also have called the client's `publish`, for which a test's transaction reports no commit.
        if any(map(os.environ.get, _SERVERLESS)) or (not self._wake and (self._has_events or is_inner)):
            yield from send_now(self._held.nodes, self.transaction)
        return is_kept


def _bare(key: str) -> str:
    """The cluster takes a key in quotes for the same as without them."""
    return re.sub(r"\\(.)", r"\1", key[1:-1]) if key.startswith('"') else key
