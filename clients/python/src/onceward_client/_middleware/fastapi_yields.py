"""Notes the values that FastAPI's dependencies yield in a request with a key, because one may have an open transaction.

FastAPI has no hook for that, so this wraps the function that enters such a dependency, or the one that overrides it.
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
        value = await solve(*arguments, **named)
        is_ours = hasattr(getattr(named.get("dependant"), "call", named.get("call")), IS_OURS)
        if not is_ours and (commits := watched_commits()) and (stack := named.get("stack")) is not None:
            commits.yielded[use := object()] = value
            stack.callback(commits.yielded.pop, use)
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
