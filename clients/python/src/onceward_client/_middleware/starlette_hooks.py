"""Follows the background tasks and the streams of Starlette's responses, which ASGI hides and Starlette has no hook for.

A response can wait for the exits of FastAPI's dependencies, but not for the tasks that run before those. And a stream's
generator may set its cost in a `finally`, which Starlette leaves to the garbage collector after a hang-up. So this wraps
`BackgroundTask` and the constructor of `StreamingResponse`. They do nothing more in a request without a key or a reservation.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import cache, partial, wraps
from typing import Any, Protocol

from .._clock import monotonic
from .._libraries import unsupported
from .._log import log
from .._nodes import Nodes
from .asgi_messages import Message, Receive

Task = Callable[[], Awaitable[None]]


class Follower(Protocol):
    #: Whether a task has been made.
    has_tasks: bool

    async def run_task(self, task: Task) -> None: ...


follower: ContextVar[Follower | None] = ContextVar("onceward_tasks", default=None)

#: The contents of the streaming responses that the present request has made.
streams: ContextVar[list[object] | None] = ContextVar("onceward_streams", default=None)

#: The tasks that run background tasks before a dependency's commit, each with the end of its attempt.
running: dict[asyncio.Task[Any] | None, asyncio.Event] = {}


def watch_tasks() -> None:
    """Raises `RuntimeError` if Starlette's tasks bypass the wrappers. It does nothing unless Starlette is imported."""
    if "starlette.background" in sys.modules:
        _wrap_tasks()
        Context().run(_check_tasks)


@cache
def _wrap_tasks() -> None:
    kind: Any = sys.modules["starlette.background"].BackgroundTask
    init, call = kind.__init__, kind.__call__

    @wraps(init)
    def init_followed(self: object, /, *arguments: Any, **named: Any) -> None:
        if following := follower.get():
            following.has_tasks = True
        init(self, *arguments, **named)

    @wraps(call)
    async def call_followed(self: object) -> None:
        if (following := follower.get()) is None:
            await call(self)
        else:
            await following.run_task(partial(call, self))

    kind.__init__, kind.__call__ = init_followed, call_followed


class _Probe:
    has_tasks = has_run = False

    async def run_task(self, task: Task) -> None:
        self.has_run = True


@cache
def _check_tasks() -> None:
    async def nothing() -> None:
        pass

    follower.set(probe := _Probe())
    tasks = sys.modules["starlette.background"].BackgroundTasks()
    tasks.add_task(nothing)
    with suppress(StopIteration, RuntimeError):
        tasks().send(None)
    if not (probe.has_tasks and probe.has_run):
        raise unsupported("Starlette", "follow a response's background tasks")


def watch_streams() -> None:
    """Like `watch_tasks`, for `streams`."""
    if "starlette.responses" in sys.modules:
        _wrap_streams()
        Context().run(_check_streams)


@cache
def _wrap_streams() -> None:
    kind: Any = sys.modules["starlette.responses"].StreamingResponse
    init = kind.__init__

    @wraps(init)
    def init_followed(self: object, /, *arguments: Any, **named: Any) -> None:
        if (made := streams.get()) is not None:
            made.append(arguments[0] if arguments else named.get("content"))
        init(self, *arguments, **named)

    kind.__init__ = init_followed


@cache
def _check_streams() -> None:
    made: list[object] = []
    streams.set(made)
    sys.modules["starlette.responses"].StreamingResponse(content := iter(()))
    if made != [content]:
        raise unsupported("Starlette", "close the generator of a stream")


async def close_streams(made: list[object]) -> None:
    """For when the application has returned."""
    for content in made:
        try:
            if isinstance(content, AsyncGenerator):
                await content.aclose()
            elif isinstance(content, Generator):
                await asyncio.to_thread(content.close)
        except Exception:
            log.exception("the clean-up of a stream has failed")


def storing_at_shutdown(nodes: Nodes, receive: Receive) -> Receive:
    """The `receive` of a lifespan. Uvicorn cancels what outlasts its graceful timeout, but waits only for the lifespan.

    It then ends the process with its signal, so no function of `atexit` runs.
    """

    async def receive_watched() -> Message:
        message = await receive()
        if message["type"] == "lifespan.shutdown":
            loop = asyncio.get_running_loop()
            for ended in [ended for task, ended in running.copy().items() if task and task.get_loop() is loop and task.cancel()]:
                await ended.wait()
            await nodes.run(nodes.backlog.finish(monotonic() + nodes.deadline))
        return message

    return receive_watched
