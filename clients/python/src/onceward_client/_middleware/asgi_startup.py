"""Follows the setup of ASGI middleware, and stops the server if that is wrong.

Starlette makes its middleware in the first call, which is that of the lifespan. To a server, an exception there only means that
the application has no lifespan, so it would start and respond with 500 to everything.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from functools import wraps
from itertools import takewhile
from typing import Any, TypeVar, cast

from .._libraries import is_instance
from .asgi_messages import Receive, Scope, Send
from .cors import layers
from .fastapi_routes import with_included

F = TypeVar("F", bound=Callable[..., None])


class Layer:
    """Middleware whose setup ends in its first call. Its `__init__` has the decorator `deferring_errors`."""

    #: Whether Starlette is making it, in the first call of the application.
    _is_made_late = False
    _has_started = False
    _setup_error: Exception | None = None

    def _start(self, scope: Scope) -> None:
        """Ends the setup. The scope is that of a lifespan, or of a request if the application has none, as when it is mounted."""

    def _belongs_to_app(self, scope: Scope) -> bool:
        """Whether `add_middleware` has added it to the application that is being called."""
        return self._is_made_late or any(layer is self for layer in layers(scope.get("app")))

    async def _start_or_fail(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            if self._setup_error is None:
                self._start(scope)
                self._has_started = True
                return
        except Exception as error:
            self._setup_error = error
        if scope["type"] == "lifespan":
            await receive()
            await send({"type": "lifespan.startup.failed", "message": f"Onceward's middleware can't start: {self._setup_error}"})
        raise self._setup_error.with_traceback(None)


def deferring_errors(init: F) -> F:
    @wraps(init)
    def deferring(self: Layer, app: object, *arguments: Any, **named: Any) -> None:
        self._is_made_late = _is_being_built(app)
        try:
            init(self, app, *arguments, **named)
        except Exception as error:
            if not self._is_made_late:
                raise
            self._setup_error = error

    return cast(F, deferring)


def _is_being_built(app: object) -> bool:
    """Starlette puts its `ExceptionMiddleware` inside the middleware of an application."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    own = takewhile(lambda layer: not is_starlette(layer), layers(app))
    return any(is_instance(layer, "starlette.middleware.exceptions", "ExceptionMiddleware") for layer in own)


def is_starlette(app: object) -> bool:
    return is_instance(app, "starlette.applications", "Starlette")


def mount_path(scope: Scope) -> str:
    """Where the application that is being called is mounted first, or "". Parameters stay as they are written."""
    # A function hides the application inside it, but it is the endpoint of its mount.
    return next((path for name in ("app", "endpoint") for path in _mount_paths(scope.get("router"), scope.get(name))), "")


def _mount_paths(parent: object, app: object) -> Iterator[str]:
    for mount in with_included(getattr(parent, "routes", ())):
        if hasattr(mount, "routes"):
            path, inner = getattr(mount, "path", None) or getattr(mount, "host", ""), list(layers(getattr(mount, "app", mount)))
            if any(layer is app for layer in inner):
                yield f"{path}/"
            yield from (path + rest for layer in inner for rest in _mount_paths(layer, app))
