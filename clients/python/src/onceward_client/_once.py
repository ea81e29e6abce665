"""Work that runs once for a key, with the same result for every caller."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ._attempts import NOT_KEPT, Held, Stored, acquire, lease_expiry, not_kept
from ._calls import Steps, Unavailable, Work, problem_of
from ._errors import CompletionPending, ResultNotKept, refusal
from ._nodes import Nodes, as_name
from ._results import Codec

STILL_HELD = "another attempt still holds the key"

Errors = type[BaseException] | tuple[type[BaseException], ...]
Ending = Callable[[], Steps[None]]


@dataclass(frozen=True)
class Outcome:
    value: Any
    #: Whether an earlier call did the work.
    replayed: bool


class Once:
    """One call of `once`. A subclass in `receipts` runs the work in a transaction of the caller's database."""

    _has_receipt = False

    def __init__(
        self,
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
        renew_for: float | None = None,
    ) -> None:
        if not (renew_for is None or (type(renew_for) in (int, float) and renew_for >= 0)):
            raise ValueError("renew_for must be a number of seconds, like 600")
        self._nodes, self._work, self._not_done, self._codec = nodes, work, not_done, Codec(serializer)
        self._lease, self._renew_for = lease, renew_for
        self._deadline = nodes.deadline if deadline is None else deadline
        self._begin: dict[str, Any] = {
            "account": as_name(account),
            "key": as_name(key),
            "fingerprint": as_name(fingerprint),
            "lease_ms": int(lease * 1000),
            "on_lease_expiry": lease_expiry(on_lease_expiry, self._has_receipt),
            "ttl_ms": int(ttl * 1000),
        }

    def steps(self) -> Steps[Outcome]:
        nodes, begin, deadline = self._nodes, self._begin, self._deadline
        response = yield from acquire(nodes, begin, deadline + self._lease, deadline)
        if response.status_code == 200:
            return self._replay(response.json()["response"])
        if problem_of(response).get("code") == "in_progress":
            raise Unavailable(STILL_HELD)
        if response.status_code != 201:
            raise refusal(response)

        held = Held(nodes, begin["account"], begin["key"], response.json()["token"], deadline)
        stop_renewing = nodes.start(held.renew(self._lease, self._renew_for))
        try:
            return (yield from self._attempt(held))
        finally:
            stop_renewing()

    def _attempt(self, held: Held) -> Steps[Outcome]:
        end_lease = held.end_lease if self._begin["on_lease_expiry"] == "takeover" else None
        result = yield from self._run_work(self._not_done, held.abandon, end_lease)
        return (yield from self._store(held, result))

    def _replay(self, stored: Stored) -> Outcome:
        if NOT_KEPT in stored.get("headers", {}):
            raise ResultNotKept
        return Outcome(self._codec.read(stored), replayed=True)

    def _run_work(self, not_done: Errors, free: Ending, end_lease: Ending | None = None) -> Steps[Any]:
        try:
            result = yield Work(self._work)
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

    def _store(self, held: Held, result: Any) -> Steps[Outcome]:
        """Completes the key whatever the result is. The outcome has the value as a replay reads it."""
        failure, value = None, None
        try:
            stored = self._codec.write(result)
            value = self._codec.read(stored)
        except Exception as error:
            stored, failure = not_kept(200), error
        is_kept = yield from self._complete(held, stored, result)
        if failure is not None or not is_kept:
            raise ResultNotKept(result) from failure
        return Outcome(value, replayed=False)

    def _complete(self, held: Held, stored: Stored, result: Any) -> Steps[bool]:
        """Returns false if the cluster has refused the result."""
        try:
            return (yield from held.complete(stored, []))
        except Unavailable as error:
            raise CompletionPending(result) from error
