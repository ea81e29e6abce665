"""Limits and idempotency keys as ASGI middleware, for FastAPI, Starlette and others that run on asyncio."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from ._client import AsyncOnceward, async_client
from ._libraries import is_instance
from ._middleware.admission import ATTEMPT, COST
from ._middleware.asgi_messages import App, Message, Receive, Scope, Send, own_state, read, request_of, send_reply, text
from ._middleware.asgi_responses import attempted, leased, refuse_handshake, to_its_end, with_headers
from ._middleware.asgi_startup import Layer, deferring_errors, is_starlette, mount_path
from ._middleware.buckets import check_middleware, check_resets, limiters_inside
from ._middleware.cors import layers
from ._middleware.fastapi_routes import check_dependencies
from ._middleware.fastapi_yields import watch_yields
from ._middleware.hang_ups import with_late_disconnect
from ._middleware.idempotency import Claim, KeyHandler
from ._middleware.key_settings import IdempotencyOptions
from ._middleware.messages import Reply, Request
from ._middleware.openapi import OF_MIDDLEWARE, extend_document, of_keys, of_limit
from ._middleware.rate_limit import Limiter, LimitOptions
from ._middleware.starlette_hooks import storing_at_shutdown, watch_streams, watch_tasks
from ._middleware.threads import replace_waiting_threads

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["Idempotency", "RateLimit"]


class RateLimit(Layer):
    """Sends 429 to requests and WebSocket handshakes over a limit, and adds the `RateLimit` headers to all responses.

    With `reserve`, the `Cost` of a request is `request.state.onceward_cost`.
    """

    @deferring_errors
    def __init__(
        self, app: App, onceward: AsyncOnceward, limit: str | Sequence[str] = (), **options: Unpack[LimitOptions]
    ) -> None:
        self.app, self._onceward = app, async_client(onceward)
        self._run = onceward._connections.run
        self._limiter = Limiter.of(onceward._nodes, {"limit": limit, **options}, partial(_cors_of, app))
        self._route, self._describe = "", of_limit(options)
        if self._limiter.reserve:
            watch_streams()
        if not self._is_made_late:
            check_resets(self._limiter)
            check_middleware(self._limiter, app)
        extend_document(next(filter(is_starlette, layers(app)), None), self._describe)

    def _start(self, scope: Scope) -> None:
        if not self._belongs_to_app(scope):
            return
        # No setup can refuse the layers of a mounted application, so each has a default scope of its own.
        self._route = (mount := mount_path(scope)) and f"{mount}{len(limiters_inside(self._limiter, self.app))}"
        if not self._route:
            check_resets(self._limiter)
        if scope["type"] == "lifespan":
            check_middleware(self._limiter, self.app)
        extend_document(scope.get("app"), self._describe)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if not self._has_started:
            await self._start_or_fail(scope, receive, send)
        if scope["type"] not in ("http", "websocket"):
            return await self.app(scope, storing_at_shutdown(self._onceward._nodes, receive), send)
        verdict = await self._run(self._limiter.admit(request_of(scope), scope.get(ATTEMPT), self._route))
        if isinstance(verdict, Reply):
            if scope["type"] == "http":
                await send_reply(send, verdict)
            elif (await receive())["type"] == "websocket.connect":
                await refuse_handshake(scope, send, verdict)
            return
        if verdict.cost is not None:
            own_state(scope)[COST] = verdict.cost
        send = with_headers(send, verdict.headers)
        if not verdict.is_open:
            return await self.app(scope, receive, send)
        async with leased(self._onceward._nodes, verdict, scope, send) as send_watched:
            await self.app(scope, with_late_disconnect(receive, verdict), send_watched)


class Idempotency(Layer):
    """Runs the handler once for each `Idempotency-Key` of an account. Its `Attempt` is `request.state.onceward`."""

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
        given = {"account": account, **options}
        self._key_handler = KeyHandler.of(onceward._nodes, given, given, partial(_cors_of, app))
        self._describe, self._inner = of_keys(options), next(filter(is_starlette, layers(app)), None)
        watch_tasks()
        watch_yields()
        check_dependencies()
        extend_document(self._inner, self._describe)

    def _start(self, scope: Scope) -> None:
        if self._belongs_to_app(scope):
            extend_document(scope.get("app"), self._describe)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if not self._has_started:
            await self._start_or_fail(scope, receive, send)
        self._key_handler.start_sweep()
        if scope["type"] != "http":
            return await self.app(scope, storing_at_shutdown(self._onceward._nodes, receive), send)
        if self._key_handler.database is not None:
            replace_waiting_threads()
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
            held.is_of_starlette = self._inner is not None
            await self.app(scope, held.receive, held.send)


OF_MIDDLEWARE.update({RateLimit: of_limit, Idempotency: of_keys})


async def _cors_of(app: App, request: Request, status: int) -> Reply | None:
    """Lets a copy of Starlette's `CORSMiddleware` run around an empty response, if the application has one."""
    found = (layer for layer in layers(app) if is_instance(layer, "starlette.middleware.cors", "CORSMiddleware"))
    cors, sent = copy.copy(next(found, None)), []
    if cors is None or request.raw["type"] != "http":
        return None

    async def record(message: Message) -> None:
        sent.append(message)

    cors.app = lambda _scope, _receive, send: send_reply(send, Reply(status, [], b""))
    await cors(request.raw, None, record)
    return Reply(sent[0]["status"], text(sent[0]["headers"]), b"")
