"""Notes the values that FastAPI's dependencies yield in a request with a key, and whether their exits fail.

A value may have an open transaction, which the exit commits. FastAPI has no hook for that, so this wraps the function that
enters such a dependency, or the one that overrides it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from functools import cache, wraps
from typing import Any

from .._libraries import unsupported
from ..receipts._commits import current_commits, watch_commits, watched_commits
from .asgi_messages import Message
from .fastapi_routes import IS_OURS


def watch_yields() -> None:
    """Raises `RuntimeError` if FastAPI bypasses the wrapper. It does nothing unless FastAPI is imported."""
    if "fastapi" in sys.modules:
        _wrap()
        _check()


@cache
def _wrap() -> None:
    module = sys.modules.get("fastapi.dependencies.utils")
    # An older FastAPI has the second name.
    name = "_solve_generator" if hasattr(module, "_solve_generator") else "solve_generator"
    if (solve := getattr(module, name, None)) is None:
        return

    @wraps(solve)
    async def solve_noted(*arguments: Any, **named: Any) -> Any:
        call, commits = getattr(named.get("dependant"), "call", named.get("call")), watched_commits()
        if commits is None or hasattr(call, IS_OURS) or (stack := named.get("stack")) is None:
            return await solve(*arguments, **named)
        use, has_succeeded = object(), False

        def before_exit(_kind: object, error: BaseException | None, _traceback: object) -> None:
            nonlocal has_succeeded
            has_succeeded = error is None
            del commits.yielded[use]

        def after_exit(_kind: object, error: BaseException | None, _traceback: object) -> None:
            commits.has_failed_exit |= has_succeeded and error is not None

        stack.push(after_exit)
        value = commits.yielded[use] = await solve(*arguments, **named)
        stack.push(before_exit)
        return value

    setattr(module, name, solve_noted)


@cache
def _check() -> None:
    # The present thread may be running an event loop.
    with ThreadPoolExecutor(1) as pool, suppress(Exception):
        if pool.submit(Context().run, asyncio.run, _sees_a_value()).result():
            return
    raise unsupported("FastAPI", "see what a dependency yields")


async def _sees_a_value() -> bool:
    from fastapi import Depends, FastAPI

    watch_commits()
    # An older FastAPI has no telemetry, and ignores the option.
    app = FastAPI(openapi_url=None, telemetry={"tracing": False, "metrics": False, "logs": False})
    value, yielded = object(), current_commits().yielded
    seen: list[object] = []

    async def dependency() -> AsyncIterator[object]:
        yield value

    async def handler() -> None:
        seen.extend(yielded.values())

    async def receive() -> Message:
        return {"type": "http.request"}

    async def send(_message: Message) -> None:
        pass

    app.get("/", dependencies=[Depends(dependency)], response_model=None)(handler)
    await app({"type": "http", "method": "GET", "path": "/", "query_string": b"", "headers": []}, receive, send)
    return seen == [value] and not yielded
