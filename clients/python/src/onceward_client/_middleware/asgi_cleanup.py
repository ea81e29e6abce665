"""What a Starlette application does between its response and its return: background tasks, then the exits of dependencies."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from .admission import ATTEMPT
from .asgi_messages import App, Message, Receive, Scope, Send
from .callers import variable_of_caller
from .cors import layers

# The scope has the route's own response under this name, if middleware has turned that into a stream.
_RESPONSE = "onceward.response"


class Sequel:
    """What follows the message that the application is sending."""

    def __init__(self, scope: Scope, message: Message) -> None:
        responses = [one for one in (scope.get(_RESPONSE), _response_of_caller()) if one is not None]
        self._with_tasks = [one for one in responses if getattr(one.background, "tasks", one.background)]
        #: Whether the route's response is at hand. If not, it may have background tasks.
        self.is_known = any(type(one).__name__ != "_StreamingResponse" for one in responses)
        #: Whether tasks or more of the body come first. The client can't wait for those.
        self.is_long = bool(self._with_tasks or message.get("more_body"))
        #: Whether a dependency of FastAPI has yet to run the code after its `yield`.
        self.has_dependencies = bool(getattr(scope.get("fastapi_inner_astack"), "_exit_callbacks", None))

    def defer_errors(self, errors: list[Exception]) -> None:
        """Keeps the errors of tasks from the dependencies, which would roll back the work of a response that is sent."""

        async def run(tasks: Callable[[], Awaitable[None]]) -> None:
            try:
                await tasks()
            except Exception as error:
                errors.append(error)

        for response in self._with_tasks:
            response.background = partial(run, response.background)


def watch_responses(app: App) -> None:
    """`BaseHTTPMiddleware` passes a response on without its background tasks, so this looks behind each one."""
    for layer in list(layers(app)):
        if any(kind.__name__ == "BaseHTTPMiddleware" for kind in type(layer).__mro__):
            layer.app = _Watched(layer.app)


class _Watched:
    def __init__(self, app: App) -> None:
        self.app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        def send_watched(message: Message) -> Awaitable[None]:
            if message["type"] == "http.response.start" and _RESPONSE not in scope:
                scope[_RESPONSE] = _response_of_caller()
            return send(message)

        await self.app(scope, receive, send_watched if scope.get(ATTEMPT) else send)


def _response_of_caller() -> Any:
    return variable_of_caller("starlette.responses", "self") or variable_of_caller("starlette.middleware.base", "self")
