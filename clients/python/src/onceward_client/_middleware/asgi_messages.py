"""The core's requests and replies in the terms of ASGI, for the middleware and for FastAPI's dependencies."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from typing import Any

from .messages import Headers, Reply, Request

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]

# With these extensions, a part of the response would bypass the middleware.
_BYPASSES = ("http.response.pathsend", "http.response.zerocopysend", "http.response.trailers")


class _State(dict[str, Any]):
    """The `state` of one request. Some servers give all requests of a connection the same one, also at the same time.

    Middleware further outside may hold the original, so each change reaches that, too.
    """

    def __init__(self, original: MutableMapping[str, Any]) -> None:
        super().__init__(original)
        self._original = original

    def __missing__(self, name: str) -> Any:
        return self._original[name]

    def __setitem__(self, name: str, value: Any) -> None:
        super().__setitem__(name, value)
        self._original[name] = value

    def __delitem__(self, name: str) -> None:
        super().__delitem__(name)
        self._original.pop(name, None)

    def setdefault(self, name: str, default: Any = None) -> Any:
        self[name] = self.get(name, default)
        return self[name]

    def update(self, *arguments: Any, **named: Any) -> None:
        for name, value in dict(*arguments, **named).items():
            self[name] = value

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)


def own_state(scope: Scope) -> MutableMapping[str, Any]:
    """The dictionary behind `request.state`, which no other request reads."""
    if "state" not in scope:
        scope["state"] = {}
    state: MutableMapping[str, Any] = scope["state"]
    if not isinstance(state, _State):
        state = scope["state"] = _State(state)
    return state


def request_of(scope: Scope) -> Request:
    headers: dict[str, str] = {}
    for raw_name, raw_value in scope["headers"]:
        name, value = raw_name.decode("latin-1").lower(), raw_value.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    client = scope.get("client")
    query = scope.get("query_string", b"").decode("latin-1")
    # The handshake of a WebSocket is a GET.
    return Request(scope.get("method", "GET"), scope["path"], query, headers, client[0] if client else None, scope)


def remove_bypasses(scope: Scope) -> None:
    scope["extensions"] = {name: value for name, value in (scope.get("extensions") or {}).items() if name not in _BYPASSES}


async def read(receive: Receive, bytes_max: int) -> bytes | None:
    """Stops reading once the body is too large. Returns `None` if the client has left."""
    body = bytearray()
    while True:
        message = await receive()
        if message["type"] == "http.disconnect":
            return None
        body += message.get("body", b"")
        if not message.get("more_body") or len(body) > bytes_max:
            return bytes(body)


async def send_reply(send: Send, reply: Reply, kind: str = "http") -> None:
    await send({"type": f"{kind}.response.start", "status": reply.status, "headers": raw(reply.sized_headers())})
    await send({"type": f"{kind}.response.body", "body": reply.body})


def text(headers: Iterable[tuple[bytes, bytes]]) -> Headers:
    return [(name.decode("latin-1").lower(), value.decode("latin-1")) for name, value in headers]


def raw(headers: Headers) -> list[tuple[bytes, bytes]]:
    return [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]
