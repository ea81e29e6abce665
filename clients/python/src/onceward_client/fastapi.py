"""Limits and idempotency keys for one route of FastAPI, as dependencies.

An option that takes a function also takes `Depends(…)`, so it can use the user whom another dependency has authenticated. A plain
function gets FastAPI's request.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any

from fastapi import FastAPI, Request, Response, WebSocket, params
from starlette.middleware import Middleware
from starlette.requests import ClientDisconnect, HTTPConnection
from starlette.websockets import WebSocketState

from ._client import AsyncOnceward, async_client
from ._middleware.admission import ATTEMPT, COST, note_exception
from ._middleware.asgi_messages import App, Message, Receive, Scope, Send, own_state, raw, read, request_of
from ._middleware.asgi_responses import attempted, leased, refuse_handshake, to_its_end, with_headers
from ._middleware.asgi_startup import Layer, deferring_errors, mount_path
from ._middleware.attempt import Attempt
from ._middleware.buckets import Buckets, check_route
from ._middleware.client_address import UnknownAddress
from ._middleware.fastapi_routes import IS_OURS, check_dependencies, dependencies_of, route_of, with_included
from ._middleware.fastapi_yields import watch_yields
from ._middleware.fingerprint import BODY_IS_GONE
from ._middleware.hang_ups import with_late_disconnect
from ._middleware.idempotency import KeyHandler
from ._middleware.key_settings import IdempotencyOptions
from ._middleware.messages import Reply
from ._middleware.openapi import DESCRIBE, Describe, extend_document, of_keys, of_limit
from ._middleware.options import adapted
from ._middleware.rate_limit import Limiter, LimitOptions, unknown_address
from ._middleware.starlette_hooks import storing_at_shutdown, watch_streams, watch_tasks
from ._middleware.threads import replace_waiting_threads
from ._multipart import Body, form_parts
from ._nodes import Nodes

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["Routes", "extend_openapi"]

# The scope has the request's `_Hooks` under this name.
_HOOKS = "onceward.hooks"
# The dependency of a limit has its `Limiter` under this name.
_LIMITER = "_onceward_limiter"


class Routes:
    """Makes the dependencies. `install` prepares each application that uses them."""

    def __init__(self, onceward: AsyncOnceward) -> None:
        check_dependencies()
        self._onceward = async_client(onceward)
        self._run = onceward._connections.run
        #: The headers in which a dependency looks for an idempotency key.
        self._key_headers = {b"idempotency-key"}
        self._with_receipts: list[KeyHandler] = []

    def install(self, app: FastAPI) -> None:
        """A dependency sees no response, so this adds middleware for that. It stays inside of all other middleware."""
        if app.middleware_stack is not None:
            raise RuntimeError("install must be called before the application starts")
        hooked = Middleware(
            _Hooked,
            nodes=self._onceward._nodes,
            routes=app.routes,
            key_headers=self._key_headers,
            with_receipts=self._with_receipts,
        )
        app.user_middleware.append(hooked)
        app.add_exception_handler(_EarlyResponse, self._respond)
        # A dependency in the option `key` raises it outside of the limiter.
        app.add_exception_handler(UnknownAddress, self._respond)
        extend_document(app)

    def limit(self, limit: str | Sequence[str] = (), **options: Unpack[LimitOptions]) -> Callable[..., Awaitable[Any]]:
        """A dependency with the options of `asgi.RateLimit`. Its value is the request's `Cost`, if it has leases.

        Its rates have buckets of their own for each route, unless `scope` names shared ones.
        """
        resolved, dependencies = _resolved({"limit": limit, **options})
        limiter = Limiter.of(self._onceward._nodes, resolved)
        check_route(limiter)
        if limiter.reserve:
            watch_streams()

        async def depend(hooks: _Hooks, scope: Scope) -> Any:
            route = _scope_of(scope.get("endpoint"), scope.get("route"))
            # The routes of a factory differ only in their prefixes, and one login must not clear the other.
            if limiter.resets:
                route += f" {hooks.mount}{getattr(route_of(scope), 'path', '')}"
            verdict = await self._run(limiter.admit(request_of(scope), scope.get(ATTEMPT), route))
            if isinstance(verdict, Reply):
                raise _EarlyResponse(verdict)
            hooks.next_send = with_headers(hooks.next_send, verdict.headers)
            if verdict.cost is not None:
                hooks.expose(scope, COST, verdict.cost)
            if verdict.is_open:
                hooks.next_receive = with_late_disconnect(hooks.next_receive, verdict)
                watching = leased(limiter.nodes, verdict, scope, hooks.next_send)
                hooks.next_send = await hooks.stack.enter_async_context(watching)
            return verdict.cost

        dependency = _dependency(depend, dependencies, of_limit(options))
        vars(dependency)[_LIMITER] = limiter
        return dependency

    def idempotent(
        self, *, account: Callable[[Any], Any], **options: Unpack[IdempotencyOptions]
    ) -> Callable[..., Awaitable[Any]]:
        """A dependency with the options of `asgi.Idempotency`. Its value is the `Attempt`, or `None` without a key."""
        database, given = options.get("database"), {"account": account, **options}
        resolved, dependencies = _resolved(given)
        key_handler = KeyHandler.of(self._onceward._nodes, given, resolved)
        self._key_headers.add(key_handler.key_header.lower().encode())
        watch_tasks()
        watch_yields()
        if key_handler.database is not None:
            self._with_receipts.append(key_handler)
        # It ends just before a session's dependency with the default scope, and sees the errors of those that end earlier.
        dependencies["onceward_request"] = params.Depends(self._watch_handler, use_cache=False)
        if getattr(database, "scope", None) == "function":
            dependencies["onceward_function"] = params.Depends(self._watch_handler, use_cache=False, scope="function")

        async def depend(hooks: _Hooks, scope: Scope) -> Attempt | None:
            if isinstance(database, params.Depends):
                _check_one_session(scope.get("route"), database)
            outer: Attempt | None = scope.get(ATTEMPT)
            hooks.expose(scope, ATTEMPT, outer)
            claim = await self._run(key_handler.claim(request_of(scope)))
            if claim is None:
                return outer
            if isinstance(claim, Reply):
                raise _EarlyResponse(claim)
            attempt = await self._run(key_handler.begin(claim, await hooks.body(key_handler.max_body_bytes)))
            if isinstance(attempt, Reply):
                raise _EarlyResponse(attempt)
            holding = attempted(key_handler, attempt, scope, None, hooks.next_receive, hooks.next_send)
            held = await hooks.stack.enter_async_context(holding)
            hooks.next_receive, hooks.next_send = held.receive, held.send
            hooks.expose(scope, ATTEMPT, attempt)
            return attempt

        return _dependency(depend, dependencies, of_keys(options))

    async def _watch_handler(self, connection: HTTPConnection) -> AsyncIterator[None]:
        try:
            yield
        except BaseException:
            note_exception(connection.scope)
            raise
        finally:
            if attempt := connection.scope.get(ATTEMPT):
                await self._run(attempt._end_work())

    vars(_watch_handler)[IS_OURS] = True

    async def _respond(self, connection: HTTPConnection, error: Exception) -> Any:
        assert isinstance(error, _EarlyResponse | UnknownAddress)
        reply = error.reply if isinstance(error, _EarlyResponse) else unknown_address(self._onceward._nodes, error)
        if not isinstance(connection, WebSocket):
            response = Response(reply.body, reply.status)
            response.raw_headers = raw(reply.sized_headers())
            return response
        # An earlier dependency may have accepted it.
        is_open = connection.application_state is WebSocketState.CONNECTED
        return await (connection.close(1013) if is_open else refuse_handshake(connection.scope, connection.send, reply))


def extend_openapi(app: FastAPI) -> None:
    """Lets `app.openapi()` show Onceward's header and responses at once. `Routes.install` and the app's startup do this too."""
    if not isinstance(app, FastAPI):
        raise TypeError(f"extend_openapi needs a FastAPI application, not a {type(app).__name__}")
    extend_document(app)


def _scope_of(endpoint: object, route: object) -> str:
    return f"{getattr(endpoint, '__module__', '')}.{getattr(endpoint, '__name__', '')} {getattr(route, 'path', '')}"


def _check_buckets(routes: Sequence[Any]) -> None:
    buckets = Buckets()
    for route in with_included(routes):
        for used in dependencies_of(route):
            if isinstance(limiter := getattr(used.call, _LIMITER, None), Limiter):
                buckets.claim(limiter, _scope_of(route.endpoint, route), limiter)


def _check_one_session(route: object, database: params.Depends) -> None:
    """FastAPI calls a dependency once for each scope. The writes of a second session would have no receipt."""
    for used in dependencies_of(route):
        scopes = {getattr(one, "scope", None) or "request" for one in (used, database)}
        if used.call is database.dependency and (len(scopes) > 1 or not used.use_cache):
            raise RuntimeError("database and the route must share one session: give both Depends the same scope, with a cache")


class _Hooks:
    """The `receive` and `send` of one request. Its dependencies put their own before them."""

    request: Request

    def __init__(self, receive: Receive, send: Send, mount: str) -> None:
        self.next_receive, self.next_send, self.mount = receive, send, mount
        #: It is unwound when the application has returned.
        self.stack = AsyncExitStack()
        #: The values of the dependencies in the options.
        self.values: dict[str, Any] = {}
        self._is_read = self._has_bytes = False
        #: A body that a dependency has read, and the route has yet to receive.
        self._unread: bytes | None = None

    async def receive(self) -> Message:
        self._is_read, body, self._unread = True, self._unread, None
        message = await self.next_receive() if body is None else {"type": "http.request", "body": body, "more_body": False}
        self._has_bytes |= bool(message.get("body"))
        return message

    def send(self, message: Message) -> Awaitable[None]:
        return self.next_send(message)

    def expose(self, scope: Scope, name: str, value: object) -> None:
        own_state(scope)[name] = value
        # Another dependency may have bound `request.state` before.
        setattr(self.request.state, name, value)

    async def body(self, bytes_max: int) -> Body:
        if not self._is_read:
            self._unread = await read(self.next_receive, bytes_max)
            if self._unread is None:
                raise ClientDisconnect
            return self._unread
        try:
            return await self.request.body()
        except RuntimeError:
            # FastAPI parses a form before it calls a dependency, and keeps none of its bytes.
            fields = (await self.request.form()).multi_items()
            if self._has_bytes and not fields and "multipart/form-data" not in self.request.headers.get("content-type", ""):
                raise RuntimeError(BODY_IS_GONE) from None
            return form_parts(fields, lambda file: (file.filename, file.content_type, file.file)) or b""


class _Hooked(Layer):
    @deferring_errors
    def __init__(
        self, app: App, nodes: Nodes, routes: Sequence[Any], key_headers: set[bytes], with_receipts: list[KeyHandler]
    ) -> None:
        self._nodes = nodes
        self.app, self._routes, self._key_headers, self._with_receipts = app, routes, key_headers, with_receipts
        if not self._is_made_late:
            _check_buckets(routes)

    def _start(self, scope: Scope) -> None:
        if scope["type"] == "lifespan":
            _check_buckets(self._routes)
        self._mount = mount_path(scope).removesuffix("/")
        extend_document(scope.get("app"))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if not self._has_started:
            await self._start_or_fail(scope, receive, send)
        for key_handler in self._with_receipts:
            key_handler.start_sweep()
        if scope["type"] not in ("http", "websocket"):
            await self.app(scope, storing_at_shutdown(self._nodes, receive), send)
        elif scope["type"] == "http" and any(name in self._key_headers for name, _ in scope["headers"]):
            await to_its_end(self._handle(scope, receive, send), scope)
        else:
            await self._handle(scope, receive, send)

    async def _handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        hooks = scope[_HOOKS] = _Hooks(receive, send, self._mount)
        own_state(scope)
        if self._with_receipts:
            replace_waiting_threads()
        async with hooks.stack:
            await self.app(scope, hooks.receive, hooks.send)


class _EarlyResponse(Exception):
    """Raised by a dependency that responds instead of the route."""

    def __init__(self, reply: Reply) -> None:
        super().__init__("this application needs Routes.install(app) of its own")
        self.reply = reply


def _resolved(options: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, params.Depends]]:
    """Returns the options as the core takes them, and their dependencies by the names of their values."""
    dependencies: dict[str, params.Depends] = {}

    def resolve(name: str, option: Any) -> Any:
        if isinstance(option, Mapping):
            return {policy: resolve(name, value) for policy, value in option.items()}
        if not isinstance(option, params.Depends) or name == "refusal":
            return option
        value = f"onceward_{name}_{len(dependencies)}"
        dependencies[value] = option
        return lambda head, *_: head.raw[_HOOKS].values[value]

    plain = adapted(options, lambda function: lambda head, *more: function(head.raw[_HOOKS].request, *more))
    return {name: resolve(name, option) for name, option in plain.items()}, dependencies


def _dependency(
    depend: Callable[[_Hooks, Scope], Awaitable[Any]], dependencies: dict[str, params.Depends], describe: Describe
) -> Callable[..., Awaitable[Any]]:
    async def dependency(connection: HTTPConnection, **values: Any) -> Any:
        scope = connection.scope
        if (hooks := scope.get(_HOOKS)) is None:
            raise RuntimeError("this dependency needs Routes.install(app)")
        # The functions in the options get the handshake of a WebSocket as the GET that it is.
        hooks.request = connection if isinstance(connection, Request) else Request({**scope, "type": "http", "method": "GET"})
        hooks.values = values
        return await depend(hooks, scope)

    # FastAPI finds the dependencies of a function in its signature.
    keyword = inspect.Parameter.KEYWORD_ONLY
    parameters = [inspect.Parameter(name, keyword, default=option) for name, option in dependencies.items()]
    parameters.append(inspect.Parameter("connection", keyword, annotation=HTTPConnection))
    vars(dependency).update({"__signature__": inspect.Signature(parameters), DESCRIBE: describe})
    return dependency
