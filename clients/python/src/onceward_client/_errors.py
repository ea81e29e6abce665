"""The errors for calls that the cluster refuses, and for work that is done without a stored result."""

from __future__ import annotations

from typing import Any

import httpx

from ._calls import Unavailable, problem_of
from ._transport.exchange import Response


class Refused(Exception):
    """Onceward refuses the call. Its text says what is allowed."""

    def __init__(self, answer: httpx.Response | Response) -> None:
        problem = problem_of(answer)
        super().__init__(f"{answer.status_code} {problem.get('code')}: {problem.get('detail')}")
        self.status: int = answer.status_code
        self.code: str | None = problem.get("code")

    def __reduce__(self) -> tuple[Any, ...]:
        # By default, pickle would call the constructor with the text.
        return _unpickled, (type(self), self.args), self.__dict__


def _unpickled(kind: type[Refused], arguments: tuple[Any, ...]) -> Refused:
    return kind.__new__(kind, *arguments)


class Fenced(Refused):
    """Another attempt has taken the key over. The result of this one doesn't count."""


class Indeterminate(Refused):
    """An earlier attempt ended without an outcome. A person must say what became of it."""


class OtherRequest(Refused):
    """The key was used for another request."""


class ResultNotKept(Refused):
    """The work is done and never runs again, but its result could not be stored."""

    def __init__(self, result: Any = None) -> None:
        detail = "the work is done, but its result was not kept: it must be serializable, and at most 256 KiB"
        super().__init__(httpx.Response(409, json={"code": "answer_not_kept", "detail": detail}))
        #: What the work returned. Only the call that ran it knows that.
        self.result = result


class CompletionPending(Unavailable):
    """The work is done, but no node has confirmed its result. The client keeps trying until it is closed."""

    def __init__(self, result: Any = None) -> None:
        super().__init__("the work is done, but no node has confirmed its result yet")
        #: What the work returned.
        self.result = result


def refusal(response: Response) -> Refused:
    kinds: dict[str, type[Refused]] = {
        "fenced": Fenced,
        "already_completed": Fenced,
        "indeterminate": Indeterminate,
        "fingerprint_mismatch": OtherRequest,
    }
    return kinds.get(problem_of(response).get("code", ""), Refused)(response)
