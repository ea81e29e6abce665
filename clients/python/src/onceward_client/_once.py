"""Work that runs once for a key, with the same result for everybody who asks."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ._attempts import NOT_KEPT, Held, acquire, not_kept
from ._calls import Steps, Unavailable, Work, problem_of
from ._errors import CompletionPending, ResultNotKept, refusal
from ._nodes import Nodes
from ._results import Codec

Errors = type[BaseException] | tuple[type[BaseException], ...]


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
    _terms: dict[str, Any] | None = None,
) -> Steps[Outcome]:
    codec, deadline = Codec(serializer), nodes.deadline if deadline is None else deadline
    terms = {"fingerprint": fingerprint, "lease_ms": int(lease * 1000), "on_lease_expiry": "hold"} | (_terms or {})
    answer = yield from acquire(nodes, {"account": account, "key": key} | terms, deadline + lease, deadline)
    if answer.status_code == 200:
        stored = answer.json()["response"]
        if NOT_KEPT in stored.get("headers", {}):
            raise ResultNotKept
        return Outcome(codec.read(stored), replayed=True)
    if problem_of(answer).get("code") == "in_progress":
        raise Unavailable("another attempt still holds the key")
    if answer.status_code != 201:
        raise refusal(answer)

    held = Held(nodes, account, key, answer.json()["token"], deadline)
    try:
        result = yield Work(work)
    except GeneratorExit:
        raise
    except not_done:
        yield from held.abandon()
        raise
    if inspect.iscoroutine(result):
        result.close()
        yield from held.abandon()
        raise TypeError("the work returned a coroutine, which has not run: use AsyncOnceward, and await it in the work")
    return Outcome((yield from _store(held, codec, result)), replayed=False)


def _store(held: Held, codec: Codec, result: Any) -> Steps[Any]:
    """Completes the key whatever the result is. Returns the value as a replay reads it."""
    failure, value = None, None
    try:
        stored = codec.write(result)
        value = codec.read(stored)
    except Exception as error:
        stored, failure = not_kept(200), error
    try:
        is_kept = yield from held.complete(stored, [])
    except Unavailable as error:
        raise CompletionPending(result) from error
    if failure is not None or not is_kept:
        raise ResultNotKept(result) from failure
    return value
