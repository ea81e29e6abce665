"""Stops the server if ASGI middleware is set up wrongly.

Starlette makes its middleware in the first call, which is that of the lifespan. To a server, an exception there only means that
the application has no lifespan, so it would start and answer 500 to everything.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar, cast

from .asgi_messages import Receive, Scope, Send
from .callers import variable_of_caller

F = TypeVar("F", bound=Callable[..., None])


def deferring_errors(init: F) -> F:
    """Decorates `__init__`. During a lifespan, it keeps its error in `_setup_error`, for `fail_startup`."""

    @wraps(init)
    def deferring(self: Any, *arguments: Any, **named: Any) -> None:
        try:
            init(self, *arguments, **named)
        except Exception as error:
            if (variable_of_caller("starlette.applications", "scope") or {}).get("type") != "lifespan":
                raise
            self._setup_error = error

    return cast(F, deferring)


async def fail_startup(error: Exception, scope: Scope, receive: Receive, send: Send) -> None:
    if scope["type"] == "lifespan":
        await receive()
        await send({"type": "lifespan.startup.failed", "message": f"Onceward's middleware can't start: {error}"})
    raise error.with_traceback(None)
