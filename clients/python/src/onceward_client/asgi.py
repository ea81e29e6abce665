"""Limits and idempotency keys as ASGI middleware, for FastAPI, Starlette and others that run on asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, MutableMapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from ._attempts import BODY_BYTES_MAX
from ._client import AsyncOnceward
from ._connections import log
from ._middleware.admission import COST, Admission
from ._middleware.idempotency import Attempt, Claim, IdempotencyOptions, Keeper
from ._middleware.messages import Headers, Reply, Request
from ._middleware.rate_limit import Limiter, LimitOptions, with_limit_headers

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["Idempotency", "RateLimit"]

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]

# With these extensions, a part of the response would bypass the middleware.
_BYPASSES = ("http.response.pathsend", "http.response.zerocopysend", "http.response.trailers")


class RateLimit:
    """Answers 429 to requests over a limit, and adds the `RateLimit` headers to all responses.

    With `reserve`, the `Cost` of a request is `request.state.onceward_cost`.
    """

    def __init__(
        self, app: App, onceward: AsyncOnceward, limit: str | Sequence[str] = (), **options: Unpack[LimitOptions]
    ) -> None:
        self.app = app
        self._run = _checked(onceward)._connections.run
        self._limiter = Limiter(onceward._nodes, limit, **options)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return await self.app(scope, receive, send)
        verdict = await self._run(self._limiter.admit(_request(scope), scope.get("state", {}).get("onceward")))
        if isinstance(verdict, Reply):
            return await _send_reply(send, verdict)
        if verdict.lease is None:
            return await self.app(scope, receive, self._sender(scope, send, verdict))
        try:
            await self.app(_without_bypasses(scope), receive, self._sender(scope, send, verdict))
        except Exception:
            await self._run(verdict.fail())
            raise
        finally:
            if (task := verdict.cost._task) is not None and not task.done():
                task.add_done_callback(lambda _: self._limiter.nodes.start(verdict.end(is_whole=False)))
            else:
                await self._run(verdict.end(is_whole=False))

    def _sender(self, scope: Scope, send: Send, admission: Admission) -> Send:
        async def send_watched(message: Message) -> None:
            is_last = False
            if message["type"] == "http.response.start":
                headers = with_limit_headers(_text(message.get("headers", ())), admission.headers)
                message = {**message, "headers": _raw(headers)}
                admission.start(scope["method"], message["status"], headers)
                is_last = admission.is_completed_by(b"")
            elif message["type"] == "http.response.body":
                is_last = not message.get("more_body") or admission.is_completed_by(message.get("body", b""))
            if is_last and admission.lease is not None:
                await self._run(admission.end(is_whole=True))
            await send(message)

        return send_watched


class Idempotency:
    """Runs the handler once for each `Idempotency-Key` of an account. Its `Attempt` is `request.state.onceward`."""

    def __init__(
        self,
        app: App,
        onceward: AsyncOnceward,
        *,
        account: Callable[[Request], Any],
        **options: Unpack[IdempotencyOptions],
    ) -> None:
        self.app = app
        self._run = _checked(onceward)._connections.run
        self._keeper = Keeper(onceward._nodes, account, **options)
        self._tasks: set[asyncio.Task[None]] = set()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or scope.setdefault("state", {}).setdefault("onceward", None):
            return await self.app(scope, receive, send)
        claim = await self._run(self._keeper.claim(_request(scope)))
        if claim is None:
            return await self.app(scope, receive, send)
        if isinstance(claim, Reply):
            return await _send_reply(send, claim)
        body = await _read(receive, self._keeper.max_body_bytes)
        if body is None:
            return
        # Some servers cancel the application when the client hangs up. The task goes on.
        task = asyncio.create_task(self._once(claim, body, receive, send))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError:
            task.add_done_callback(_log_failure)
            if cost := scope["state"].get(COST):
                cost._task = task
            raise

    async def _once(self, claim: Claim, body: bytes, receive: Receive, send: Send) -> None:
        attempt = await self._run(self._keeper.begin(claim, body))
        if isinstance(attempt, Reply):
            return await _send_reply(send, attempt)

        async def finish(status: int, headers: Headers, response: bytes) -> Reply | None:
            return await self._run(self._keeper.finish(attempt, status, headers, response))

        exchange = _Exchange(body, receive, send, finish)
        with attempt:
            try:
                await self.app(_with_attempt(claim.request.raw, attempt), exchange.receive, exchange.send)
            except Exception:
                await self._run(self._keeper.fail(attempt))
                raise
            # An application that returns without a response has failed, too.
            await self._run(self._keeper.fail(attempt))


class _Exchange:
    """Holds a response back until it is stored. Until then, the application does not learn that the client has left."""

    def __init__(
        self, body: bytes, receive: Receive, send: Send, finish: Callable[[int, Headers, bytes], Awaitable[Reply | None]]
    ) -> None:
        self._request_body: bytes | None = body
        self._receive, self._send, self._finish = receive, send, finish
        self._start: Message = {}
        self._body = bytearray()
        self._finished = asyncio.Event()
        self._is_replaced = False

    async def receive(self) -> Message:
        body, self._request_body = self._request_body, None
        if body is not None:
            return {"type": "http.request", "body": body, "more_body": False}
        await self._finished.wait()
        return await self._receive()

    async def send(self, message: Message) -> None:
        if self._is_replaced:
            return
        if self._finished.is_set() or message["type"] not in ("http.response.start", "http.response.body"):
            return await self._send(message)
        if message["type"] == "http.response.start":
            self._start = {**message, "headers": list(message.get("headers", ()))}
            return
        self._body += message.get("body", b"")
        if message.get("more_body") and len(self._body) <= BODY_BYTES_MAX:
            return
        body = bytes(self._body)
        reply = await self._finish(self._start["status"], _text(self._start["headers"]), body)
        self._is_replaced = reply is not None
        # Sending to a client that has left must not stop the handler's background tasks.
        with suppress(OSError):
            if reply is not None:
                await _send_reply(self._send, reply)
            else:
                await self._send(self._start)
                await self._send({**message, "body": body})
        self._finished.set()


def _checked(onceward: AsyncOnceward) -> AsyncOnceward:
    if not isinstance(onceward, AsyncOnceward):
        raise TypeError("ASGI middleware needs an AsyncOnceward")
    return onceward


def _request(scope: Scope) -> Request:
    headers: dict[str, str] = {}
    for name, value in _text(scope["headers"]):
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    client = scope.get("client")
    query = scope.get("query_string", b"").decode("latin-1")
    return Request(scope["method"], scope["path"], query, headers, client[0] if client else None, scope)


def _with_attempt(scope: Scope, attempt: Attempt) -> Scope:
    scope["state"] = {**scope["state"], "onceward": attempt}
    # A retry may come from a client that reads no compressed responses.
    others = [header for header in scope["headers"] if header[0] != b"accept-encoding"]
    scope["headers"] = [*others, (b"accept-encoding", b"identity")]
    return _without_bypasses(scope)


def _without_bypasses(scope: Scope) -> Scope:
    scope["extensions"] = {name: value for name, value in (scope.get("extensions") or {}).items() if name not in _BYPASSES}
    return scope


async def _read(receive: Receive, bytes_max: int) -> bytes | None:
    """Stops reading once the body is too large. Returns `None` if the client has left."""
    body = bytearray()
    while True:
        message = await receive()
        if message["type"] == "http.disconnect":
            return None
        body += message.get("body", b"")
        if not message.get("more_body") or len(body) > bytes_max:
            return bytes(body)


async def _send_reply(send: Send, reply: Reply) -> None:
    await send({"type": "http.response.start", "status": reply.status, "headers": _raw(reply.sized_headers())})
    await send({"type": "http.response.body", "body": reply.body})


def _log_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()):
        log.error("a handler failed after its client had left", exc_info=error)


def _text(headers: Iterable[tuple[bytes, bytes]]) -> Headers:
    return [(name.decode("latin-1").lower(), value.decode("latin-1")) for name, value in headers]


def _raw(headers: Headers) -> list[tuple[bytes, bytes]]:
    return [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]
