"""Follows the setup of ASGI middleware, and stops the server if that is wrong.

Starlette makes its middleware in the first call, which is that of the lifespan. To a server, an exception there only means that
the application has no lifespan, so it would start and response 500 to everything.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from functools import wraps
from typing import Any, TypeVar, cast

from .asgi_messages import Receive, Scope, Send
from .callers import variable_of_caller
from .cors import layers

F = TypeVar("F", bound=Callable[..., None])


def _first_call() -> Scope:
    """The scope of the call in which Starlette is making its middleware. Otherwise it is empty."""
    return variable_of_caller("starlette.applications", "scope") or {}


def is_in_request() -> bool:
    """Whether a request is making the middleware, as in a mounted application, which has no lifespan."""
    return _first_call().get("type") in ("http", "websocket")


def mount_path() -> str:
    """Where the application that is making its middleware is mounted first, or "". Parameters stay as they are written."""
    scope = _first_call()
    # A function hides the application inside it, but it is the endpoint of its mount.
    return next((path for name in ("app", "endpoint") for path in _mount_paths(scope.get("router"), scope.get(name))), "")


def with_included(routes: Iterable[Any]) -> Iterable[Any]:
    """The routes and those of included routers, with their prefixes. A FastAPI without this function copies them."""
    return getattr(sys.modules.get("fastapi.routing"), "iter_route_contexts", iter)(routes)


def _mount_paths(parent: object, app: object) -> Iterator[str]:
    for mount in with_included(getattr(parent, "routes", ())):
        if hasattr(mount, "routes"):
            path, inner = getattr(mount, "path", None) or getattr(mount, "host", ""), list(layers(getattr(mount, "app", mount)))
            if any(layer is app for layer in inner):
                yield f"{path}/"
            yield from (path + rest for layer in inner for rest in _mount_paths(layer, app))


def deferring_errors(init: F) -> F:
    """Decorates `__init__`. During a lifespan, it keeps its error in `_setup_error`, for `fail_startup`."""

    @wraps(init)
    def deferring(self: Any, *arguments: Any, **named: Any) -> None:
        try:
            init(self, *arguments, **named)
        except Exception as error:
            if _first_call().get("type") != "lifespan":
                raise
            self._setup_error = error

    return cast(F, deferring)


async def fail_startup(error: Exception, scope: Scope, receive: Receive, send: Send) -> None:
    if scope["type"] == "lifespan":
        await receive()
        await send({"type": "lifespan.startup.failed", "message": f"Onceward's middleware can't start: {error}"})
    raise error.with_traceback(None)
