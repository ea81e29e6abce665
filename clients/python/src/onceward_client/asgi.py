"""Limits and idempotency keys as ASGI middleware, for FastAPI, Starlette and others that run on asyncio."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from ._client import AsyncOnceward, async_client
from ._internals import check_internals
from ._middleware.admission import ATTEMPT, COST
from ._middleware.asgi_cleanup import storing_at_shutdown, watch_responses
from ._middleware.asgi_messages import App, Message, Receive, Scope, Send, own_state, read, request_of, send_reply, text
from ._middleware.asgi_responses import attempted, leased, to_its_end, with_headers
from ._middleware.asgi_startup import deferring_errors, fail_startup, is_in_request, mount_path
from ._middleware.buckets import check_middleware, check_resets, limiters_inside
from ._middleware.cors import layers
from ._middleware.hang_ups import with_late_disconnect
from ._middleware.idempotency import Claim, KeyHandler
from ._middleware.key_settings import IdempotencyOptions
from ._middleware.messages import Reply, Request
from ._middleware.rate_limit import Limiter, LimitOptions
from ._middleware.threads import pass_queue_with_connections

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["Idempotency", "RateLimit"]


class RateLimit:
    """Sends 429 to requests and WebSocket handshakes over a limit, and adds the `RateLimit` headers to all responses.

    With `reserve`, the `Cost` of a request is `request.state.onceward_cost`.
    """

    _setup_error: Exception | None = None

    @deferring_errors
    def __init__(
        self, app: App, onceward: AsyncOnceward, limit: str | Sequence[str] = (), **options: Unpack[LimitOptions]
    ) -> None:
        self.app, self._onceward = app, async_client(onceward)
        self._run = onceward._connections.run
        check_internals("starlette")
        self._limiter = Limiter.of(onceward._nodes, {"limit": limit, **options}, partial(_cors_of, app))
        # No setup can refuse the layers of a mounted application, so each has a default scope of its own.
        self._route = (mount := mount_path()) and f"{mount}{len(limiters_inside(self._limiter, app))}"
        if not self._route:
            check_resets(self._limiter)
        if not is_in_request():
            check_middleware(self._limiter, app)
        if self._limiter.has_leases:
            watch_responses(app)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._setup_error is not None:
            return await fail_startup(self._setup_error, scope, receive, send)
        if scope["type"] not in ("http", "websocket"):
            return await self.app(scope, receive, send)
        verdict = await self._run(self._limiter.admit(request_of(scope), scope.get(ATTEMPT), self._route))
        if isinstance(verdict, Reply):
            return await (send_reply(send, verdict) if scope["type"] == "http" else _refuse(scope, receive, send, verdict))
        if verdict.cost is not None:
            own_state(scope)[COST] = verdict.cost
        send = with_headers(send, verdict.headers)
        if not verdict.is_open:
            return await self.app(scope, receive, send)
        async with leased(self._onceward._nodes, verdict, scope, send) as send_watched:
            await self.app(scope, with_late_disconnect(receive, verdict), send_watched)


class Idempotency:
    """Runs the handler once for each `Idempotency-Key` of an account. Its `Attempt` is `request.state.onceward`."""

    _setup_error: Exception | None = None

    @deferring_errors
    def __init__(
        self,
        app: App,
        onceward: AsyncOnceward,
        *,
        account: Callable[[Request], Any],
        **options: Unpack[IdempotencyOptions],
    ) -> None:
        self.app, self._onceward = app, async_client(onceward)
        self._run = onceward._connections.run
        check_internals("starlette", "fastapi", "contextlib")
        given = {"account": account, **options}
        self._key_handler = KeyHandler.of(onceward._nodes, given, given, partial(_cors_of, app))
        watch_responses(app)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._setup_error is not None:
            return await fail_startup(self._setup_error, scope, receive, send)
        self._key_handler.start_sweep()
        if scope["type"] != "http":
            return await self.app(scope, storing_at_shutdown(receive), send)
        if self._key_handler.database is not None:
            pass_queue_with_connections()
        own_state(scope)[ATTEMPT] = scope.get(ATTEMPT)
        claim = await self._run(self._key_handler.claim(request_of(scope)))
        if claim is None:
            return await self.app(scope, receive, send)
        if isinstance(claim, Reply):
            return await send_reply(send, claim)
        body = await read(receive, self._key_handler.max_body_bytes)
        if body is not None:
            await to_its_end(self._once(claim, body, receive, send), scope)

    async def _once(self, claim: Claim, body: bytes, receive: Receive, send: Send) -> None:
        scope, attempt = claim.request.raw, await self._run(self._key_handler.begin(claim, body))
        if isinstance(attempt, Reply):
            return await send_reply(send, attempt)
        async with attempted(self._key_handler, attempt, scope, body, receive, send) as held:
            await self.app(scope, held.receive, held.send)


async def _refuse(scope: Scope, receive: Receive, send: Send, reply: Reply) -> None:
    """Refuses the handshake of a WebSocket. A server that can't send a response to it sends 403."""
    if (await receive())["type"] != "websocket.connect":
        return
    if "websocket.http.response" in (scope.get("extensions") or ()):
        await send_reply(send, reply, "websocket.http")
    else:
        await send({"type": "websocket.close", "code": 1013})


async def _cors_of(app: App, request: Request, status: int) -> Reply | None:
    """Lets a copy of Starlette's `CORSMiddleware` run around an empty response, if the application has one."""
    found = (layer for layer in layers(app) if any(kind.__name__ == "CORSMiddleware" for kind in type(layer).__mro__))
    cors, sent = copy.copy(next(found, None)), []
    if cors is None or request.raw["type"] != "http":
        return None

    async def record(message: Message) -> None:
        sent.append(message)

    cors.app = lambda _scope, _receive, send: send_reply(send, Reply(status, [], b""))
    await cors(request.raw, None, record)
    return Reply(sent[0]["status"], text(sent[0]["headers"]), b"")
