"""The parts of `testing.FakeCluster`."""

from typing import Any

Json = dict[str, Any]
#: A status and a body.
Reply = tuple[int, Json]


def problem(status: int, code: str, detail: str) -> Reply:
    return status, {"status": status, "code": code, "detail": detail}
