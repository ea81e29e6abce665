"""Lets web pages read the middleware's own responses (https://fetch.spec.whatwg.org/#http-cors-protocol).

These responses never pass a CORS layer that stands further inside. So an adapter shows them to that layer, without the handler.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from typing import Any

from .._calls import Steps, Work
from .messages import Headers, Reply, Request

#: Returns the status and the headers that the layers inside give to an empty response with this status. `None` if there are none.
Layer = Callable[[Request, int], Reply | Awaitable[Reply | None] | None]

LAYERS_MAX = 100
_INNER = ("middleware_stack", "app", "application")
PREFIX = "access-control-"
ALLOW_ORIGIN, EXPOSE = "access-control-allow-origin", "access-control-expose-headers"
EXPOSED = "Retry-After, RateLimit, RateLimit-Policy, RateLimit-Limit, RateLimit-Remaining, RateLimit-Reset, Idempotent-Replayed"


def preflight(request: Request, layer: Layer | None) -> Steps[Reply | None]:
    """The response to a preflight that the layer allows. It costs no token: after a 429 a browser would send no request."""
    if layer is None or "origin" not in request.headers or "access-control-request-method" not in request.headers:
        return None
    reply: Reply | None = yield Work(lambda: layer(request, 200))
    if reply is None or reply.status >= 300 or not {ALLOW_ORIGIN, f"{PREFIX}allow-methods"} <= dict(reply.headers).keys():
        return None
    return replace(reply, headers=[header for header in reply.headers if header[0] != "content-length"])


def readable(reply: Reply, request: Request, layer: Layer | None) -> Steps[Reply]:
    """Gives a response the layer's CORS headers. Without them, a replay keeps its own if it is for the same origin."""
    origin = request.headers.get("origin")
    own = [header for header in reply.headers if header[0].startswith(PREFIX)]
    headers = [header for header in reply.headers if not header[0].startswith(PREFIX)]
    if origin is None:
        return replace(reply, headers=headers) if own else reply
    shown: Reply | None = None if layer is None else (yield Work(lambda: layer(request, reply.status)))
    cors: Headers = [header for header in shown.headers if header[0].startswith(PREFIX)] if shown else []
    if not cors and dict(own).get(ALLOW_ORIGIN) in ("*", origin):
        cors = own
    if cors and not any(name == "vary" and "origin" in value.lower() for name, value in headers):
        headers.append(("vary", "Origin"))
    exposed = [value for name, value in cors if name == EXPOSE and value != EXPOSED]
    cors = [header for header in cors if header[0] != EXPOSE]
    return replace(reply, headers=[*headers, *cors, (EXPOSE, ", ".join([*exposed, EXPOSED]))])


def layers(app: Any) -> Iterator[Any]:
    """An application and those inside it, as far as they use the usual names for the next one."""
    seen: set[int] = set()
    while (app := getattr(app, "__self__", app)) is not None and id(app) not in seen and len(seen) < LAYERS_MAX:
        seen.add(id(app))
        yield app
        app = next((inner for name in _INNER if (inner := getattr(app, name, None)) is not None), None)


def lowered(headers: Headers) -> Headers:
    return [(name.lower(), value) for name, value in headers]
