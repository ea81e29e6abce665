"""What a Starlette application does between its response and its return: background tasks, then the exits of dependencies."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from traceback import walk_tb
from typing import Any

from .admission import ATTEMPT, COST, HANDLING
from .asgi_messages import App, Message, Receive, Scope, Send
from .callers import variable_of_caller
from .cors import layers
from .hang_ups import Stream, wait_for_failure

# The scope has the route's own response under this name, if middleware has turned that into a stream.
_RESPONSE = "onceward.response"

# The tasks that run background tasks for which a response waits, each with the end of its attempt.
_running: dict[asyncio.Task[Any] | None, asyncio.Event] = {}


class AfterResponse:
    """What follows the message that the application is sending."""

    def __init__(self, scope: Scope, message: Message) -> None:
        responses = [one for one in (scope.get(_RESPONSE), response_of_caller()) if one is not None]
        self._with_tasks = [one for one in responses if getattr(one.background, "tasks", one.background)]
        #: Whether the route's response is at hand. If not, it may have background tasks.
        self.is_known = any(type(one).__name__ != "_StreamingResponse" for one in responses)
        #: Whether tasks or more of the body come first. The client can't wait for those.
        self.is_long = bool(self._with_tasks or message.get("more_body"))
        self._exits: Any = scope.get("fastapi_inner_astack")
        #: Whether a dependency of FastAPI has yet to run the code after its `yield`.
        self.has_dependencies = bool(getattr(self._exits, "_exit_callbacks", None))

    def pass_fence(self, leave: Callable[[], None]) -> None:
        """Lets the response's background tasks and dependencies use the database even if the key is freed."""

        async def run(tasks: Callable[[], Awaitable[None]]) -> None:
            leave()
            await tasks()

        for response in self._with_tasks:
            response.background = partial(run, response.background)
        if self.has_dependencies:
            self._exits.callback(leave)

    def catch_errors(self, errors: list[BaseException], ended: asyncio.Event, has_committed: bool) -> None:
        """Until the handler's work is committed, dependencies get no error of a task: they would roll that work back."""

        async def run(tasks: Callable[[], Awaitable[None]]) -> None:
            _running[task := asyncio.current_task()] = ended
            try:
                await tasks()
            except (Exception, asyncio.CancelledError) as error:
                errors.append(error)
                if has_committed:
                    raise
            finally:
                _running.pop(task, None)

        for response in self._with_tasks:
            response.background = partial(run, response.background)


def storing_at_shutdown(receive: Receive) -> Receive:
    """The `receive` of a lifespan. Uvicorn cancels what outlasts its graceful timeout, but waits only for the lifespan."""

    async def receive_watched() -> Message:
        message = await receive()
        if message["type"] == "lifespan.shutdown":
            loop = asyncio.get_running_loop()
            for ended in [ended for task, ended in _running.copy().items() if task and task.get_loop() is loop and task.cancel()]:
                await ended.wait()
        return message

    return receive_watched


def check_cleanup(scope: Scope) -> None:
    """Drops the events if the present exception has replaced the handler's response, as a failed commit of a dependency does."""
    frames = (frame for frame, _ in walk_tb(sys.exc_info()[2]) if frame.f_globals.get("__name__") == "fastapi.routing")
    if any(frame.f_locals.get("scope") is scope and "response" in frame.f_locals for frame in frames):
        scope[ATTEMPT]._drop_messages("has failed in its clean-up")


def watch_responses(app: Any) -> None:
    """`BaseHTTPMiddleware` hides the background tasks, the generator and the failure of a response, so this looks behind it."""
    for layer in list(layers(app)):
        if any(kind.__name__ == "BaseHTTPMiddleware" for kind in type(layer).__mro__):
            layer.app = layer.app if isinstance(layer.app, _Watched) else _Watched(layer.app)
        elif getattr(layer, "middleware_stack", True) is None:
            layer.build_middleware_stack = partial(_built_and_watched, layer.build_middleware_stack)
        elif any(kind.__module__ == "starlette.routing" and kind.__name__ == "Router" for kind in type(layer).__mro__):
            for mount in layer.routes:
                if hasattr(mount, "routes"):
                    watch_responses(getattr(mount, "app", None))


def _built_and_watched(build: Callable[[], App]) -> App:
    watch_responses(stack := build())
    return stack


class _Watched:
    def __init__(self, app: App) -> None:
        self.app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        has_attempt, has_cost = bool(scope.get(ATTEMPT)), COST in scope
        if not (has_attempt or has_cost):
            return await self.app(scope, receive, send)
        stream: Stream | None = None
        lacks_body = False

        async def send_watched(message: Message) -> None:
            nonlocal stream, lacks_body
            if has_cost and lacks_body:
                await wait_for_failure(message)
            if message["type"] == "http.response.start":
                response, lacks_body = response_of_caller(), True
                stream = Stream(response) if has_cost else None
                if has_attempt and _RESPONSE not in scope:
                    check_cleanup(scope)
                    scope[_RESPONSE] = response
            elif message.get("body") or not message.get("more_body"):
                lacks_body = False
                stream = stream if message.get("more_body") else None
            await send(message)

        try:
            await self.app(scope, receive, send_watched)
        except Exception:
            if has_attempt and _RESPONSE not in scope:
                check_cleanup(scope)
            if lacks_body and (handling := scope.get(HANDLING)):
                handling.has_failed = True
            raise
        finally:
            if stream is not None:
                await stream.close()


def response_of_caller() -> Any:
    return variable_of_caller("starlette.responses", "self") or variable_of_caller("starlette.middleware.base", "self")
