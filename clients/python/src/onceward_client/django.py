"""Limits and idempotency keys for Django, Django REST framework and Django Ninja, under WSGI and ASGI.

The setting `ONCEWARD` has the arguments of the client. The middleware also needs `ONCEWARD_LIMITS` (a list of the options of each
limit) or `ONCEWARD_IDEMPOTENCY`. The decorators take the same options for one view. The functions in the options get the request.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import lru_cache, partial, wraps
from typing import TYPE_CHECKING, Any, TypeVar, cast

from asgiref.sync import iscoroutinefunction, markcoroutinefunction, sync_to_async
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import request_finished
from django.http import HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
from django.http.request import HttpHeaders
from django.utils import translation
from django.utils.module_loading import import_string

from ._calls import Steps, Work
from ._client import AsyncOnceward, Onceward
from ._libraries import is_instance
from ._middleware.admission import ATTEMPT, note_exception, state_of
from ._middleware.attempt import ReceiptedAttempt
from ._middleware.buckets import buckets_of, check_resets, check_route, keep_apart, stacked
from ._middleware.cors import Layer, lowered
from ._middleware.django_commits import OuterTransactions
from ._middleware.django_messages import body_of, capture, capture_async, django_request, request_of, response_of, watch
from ._middleware.django_ninja import Operation, pause
from ._middleware.django_views import has_raised, in_mode, raise_in_block, respond
from ._middleware.idempotency import Claim, KeyHandler
from ._middleware.key_settings import IdempotencyOptions
from ._middleware.limit_headers import NAMES, merged
from ._middleware.messages import Reply, Request
from ._middleware.options import adapted
from ._middleware.rate_limit import Limiter, LimitOptions
from .receipts._django import DjangoTransaction
from .receipts._django_blocks import check_blocks
from .receipts._sweeper import stop_sweeping, sweep_in_background

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["Idempotency", "RateLimit", "client_address", "idempotent", "limit"]

T = TypeVar("T")
Client = Onceward | AsyncOnceward
View = Callable[..., Any]
V = TypeVar("V", bound=View)
#: The steps that give the response of all that stands further inside.
Inner = Callable[[], Steps[HttpResponseBase]]

# By mode, the client and the setting that it was made from.
_clients: dict[bool, tuple[Any, Client]] = {}
# The aliases of the databases with receipts.
_aliases: set[str] = set()


class _Middleware:
    """Takes the same steps with the client that fits Django's mode."""

    sync_capable = True
    async_capable = True

    def __init__(self, get_response: Callable[[HttpRequest], Any]) -> None:
        self.get_response = get_response
        is_async = iscoroutinefunction(get_response)
        if is_async:
            markcoroutinefunction(self)
        self._onceward = _client(is_async)
        self._layer = _cors_layer(type(self), is_async)

    def __call__(self, request: HttpRequest) -> HttpResponseBase | Awaitable[HttpResponseBase]:
        return self._onceward._connections.run(self._steps(request_of(request), partial(_work, self.get_response, request)))

    def _steps(self, head: Request, inner: Inner) -> Steps[HttpResponseBase]:
        raise NotImplementedError


class RateLimit(_Middleware):
    """Sends 429 to requests over a limit, and adds the `RateLimit` headers to all responses.

    With `reserve`, the `Cost` of a request is `request.onceward_cost`.
    """

    def __init__(self, get_response: Callable[[HttpRequest], Any]) -> None:
        super().__init__(get_response)
        limits = _setting("ONCEWARD_LIMITS")
        if not isinstance(limits, list | tuple) or not all(isinstance(limit, dict) for limit in limits):
            raise ImproperlyConfigured('ONCEWARD_LIMITS must be a list like [{"limit": "100/minute"}]')
        self._limiters = [Limiter.of(self._onceward._nodes, _adapted(self._onceward, limit), self._layer) for limit in limits]
        keep_apart(self._limiters)
        for limiter in self._limiters:
            check_resets(limiter)
            # The decorators are checked with the blocking client in both modes.
            buckets_of(_client(is_async=False)._nodes).claim(limiter, "", "the settings")

    def _steps(self, head: Request, inner: Inner) -> Steps[HttpResponseBase]:
        # Each limit stands around those that follow it.
        for limiter in reversed(self._limiters):
            inner = partial(_limited, self._onceward, limiter, head, inner)
        return inner()


class Idempotency(_Middleware):
    """Runs the view once for each `Idempotency-Key` of an account. Its `Attempt` is `request.onceward`."""

    def __init__(self, get_response: Callable[[HttpRequest], Any]) -> None:
        super().__init__(get_response)
        options = _setting("ONCEWARD_IDEMPOTENCY")
        if not isinstance(options, Mapping):
            raise ImproperlyConfigured('ONCEWARD_IDEMPOTENCY must be a dict like {"account": lambda request: request.user.pk}')
        self._key_handler = _key_handler(self._onceward, options, self._layer)
        # A server may yet fork, and its workers must not inherit the connections of a pool.
        if not any(database.get("OPTIONS", {}).get("pool") for database in settings.DATABASES.values()):
            _start_sweeps()

    def _steps(self, head: Request, inner: Inner) -> Steps[HttpResponseBase]:
        return _keyed(self._onceward, self._key_handler, head, inner)

    def process_exception(self, request: HttpRequest, _: Exception) -> None:
        note_exception(vars(request))


def limit(limit: str | Sequence[str] = (), **options: Unpack[LimitOptions]) -> Callable[[V], V]:
    """Limits a view, or a method of one. Its rates have buckets of their own, unless `scope` names shared ones."""
    limiter_of = _per_client(lambda onceward: Limiter.of(onceward._nodes, _adapted(onceward, {"limit": limit, **options})))
    limiter = limiter_of(_client(is_async=False))
    check_route(limiter)

    def steps(onceward: Client, head: Request, inner: Inner, view: View) -> Steps[HttpResponseBase]:
        match = getattr(head.raw, "resolver_match", None)
        route = f"{getattr(match, 'view_name', view.__module__)}.{getattr(view, '__name__', '')}"
        # Two URLs may have the same name, and one login must not clear the other.
        if match is not None and (limiter.resets or not match.url_name) and match.tried:
            route += _pattern_of(*match.tried[-1])
        return _limited(onceward, limiter_of(onceward), head, inner, route)

    return lambda view: stacked(limiter, _decorated(steps, view))


@lru_cache(maxsize=1024)
def _pattern_of(*urls: Any) -> str:
    """A URL's pattern without translation. Otherwise each language of `i18n_patterns` would have buckets of its own."""
    with translation.override(None):
        return " " + "".join(str(url.pattern) for url in urls)


def idempotent(*, account: Callable[[Any], Any], **options: Unpack[IdempotencyOptions]) -> Callable[[V], V]:
    """Runs a view, or a method of one, once for each `Idempotency-Key` of an account. Its `Attempt` is `request.onceward`."""
    key_handler_of = _per_client(lambda onceward: _key_handler(onceward, {"account": account, **options}))
    key_header = key_handler_of(_client(is_async=False)).key_header

    def steps(onceward: Client, head: Request, inner: Inner, _: View) -> Steps[HttpResponseBase]:
        return _keyed(onceward, key_handler_of(onceward), head, inner)

    return lambda view: _decorated(steps, view, key_header)


def client_address(request: Any) -> str:
    """Returns the key that a limit uses by default: the client's address, as `proxies` in the setting `ONCEWARD` resolves it.

    Raises `UnknownAddress`, for which the limit responds with 503.
    """
    return _client(is_async=False).client_address(request)


def _key_handler(onceward: Client, options: Mapping[str, Any], layer: Layer | None = None) -> KeyHandler:
    key_handler = KeyHandler.of(onceward._nodes, options, _adapted(onceward, options), layer)
    if isinstance(key_handler.database, str):
        check_blocks()
        sweep_after_requests(key_handler.database)
        if isinstance(onceward, AsyncOnceward):
            onceward._nodes.swept_by = _client(is_async=False)._nodes
    return key_handler


def sweep_after_requests(alias: str) -> None:
    """Commands load the apps and import the views, too. A server may import them only during its first request."""
    _aliases.add(alias)
    request_finished.connect(_start_sweeps)


def _start_sweeps(**_: object) -> None:
    """The blocking client sweeps, because an event loop may end with its request."""
    if hasattr(settings, "ONCEWARD"):
        for alias in list(_aliases):
            sweep_in_background(_client(is_async=False)._nodes, DjangoTransaction(alias, is_async=False, is_in_request=False))


def _decorated(steps: Callable[[Client, Request, Inner, View], Steps[HttpResponseBase]], view: V, key_header: str = "") -> V:
    if isinstance(view, type):
        raise TypeError("decorate a method of this class, or the result of its as_view()")
    is_async = iscoroutinefunction(view)

    def run_operation(request: HttpRequest, around: Steps[Any]) -> Any:
        onceward = _client(is_async)
        return onceward._connections.run(_to_its_end(onceward, around) if key_header in request.headers else around)

    operation = Operation(run_operation, is_async)

    def run(*arguments: Any, **named: Any) -> Any:
        # A method gets its view first.
        request = next(one for one in arguments if _is_request(one))
        onceward, head, call = _client(is_async), request_of(request), partial(view, *arguments, **named)
        if operation.is_running(request):
            return onceward._connections.run(operation.begin(request, steps(onceward, head, pause, view), call))
        response = onceward._connections.run(steps(onceward, head, partial(respond, onceward._nodes, request, call), view))
        raise_in_block(request)
        return response

    async def run_async(*arguments: Any, **named: Any) -> Any:
        return await run(*arguments, **named)

    wrapper = wraps(view)(run_async if is_async else run)
    operation.attach(view, wrapper)
    return cast(V, wrapper)


def _is_request(argument: object) -> bool:
    return isinstance(argument, HttpRequest) or is_instance(argument, "rest_framework.request", "Request")


def _limited(onceward: Client, limiter: Limiter, head: Request, inner: Inner, route: str = "") -> Steps[HttpResponseBase]:
    verdict = yield from limiter.admit(head, state_of(head).get(ATTEMPT), route)
    if isinstance(verdict, Reply):
        return response_of(verdict)
    try:
        response = yield from inner()
        headers = merged(response.status_code, list(response.items()), verdict.headers)
        for name in NAMES:
            del response[name]
        for name, value in headers:
            response[name] = value
    except GeneratorExit:
        raise
    except BaseException as error:
        yield from verdict.fail() if isinstance(error, Exception) else verdict.end()
        raise
    verdict.start(head.method, response.status_code, list(response.items()))
    if isinstance(response, StreamingHttpResponse) and verdict.is_open and not verdict.is_completed_by(b""):
        watch(onceward._nodes, response, verdict)
    else:
        yield from verdict.end()
    return response


def _keyed(onceward: Client, key_handler: KeyHandler, head: Request, inner: Inner) -> Steps[HttpResponseBase]:
    state_of(head).setdefault(ATTEMPT, None)
    claim = yield from key_handler.claim(head)
    if claim is None:
        return (yield from inner())
    if isinstance(claim, Reply):
        return response_of(claim)
    once = _once(onceward, key_handler, claim, inner)
    # Steps that pause run in a task of their own already.
    return (yield from once if inner is pause else _to_its_end(onceward, once))


def _once(onceward: Client, key_handler: KeyHandler, claim: Claim, inner: Inner) -> Steps[HttpResponseBase]:
    request = claim.request.raw
    outer = OuterTransactions(key_handler) if isinstance(onceward, Onceward) else None
    attempt = yield from key_handler.begin(claim, body_of(request, key_handler.max_body_bytes))
    if isinstance(attempt, Reply):
        return response_of(attempt)
    state_of(claim.request)[ATTEMPT] = attempt
    # A retry may come from a client that reads no compressed responses.
    request.META["HTTP_ACCEPT_ENCODING"] = "identity"
    django_request(request).headers = HttpHeaders(request.META)
    with attempt:
        try:
            response: Any = yield from inner()
            if not getattr(response, "is_rendered", True):
                response = yield Work(in_mode(onceward._nodes, response.render))
            body = yield Work(partial(capture_async if isinstance(onceward, AsyncOnceward) else capture, response))
        except BaseException as error:
            if reply := (yield from key_handler.fail(attempt, error)):
                return response_of(reply)
            raise
        reply = yield from key_handler.prepare(attempt, response.status_code, list(response.items()), body)
        # Without a receipt, the response for an exception stands although that exception rolls the transaction back.
        may_wait = isinstance(attempt, ReceiptedAttempt) or not has_raised(request)
        if reply is None and not (outer and may_wait and outer.complete_on_commit(attempt, response)):
            reply = yield from key_handler.complete(attempt)
    sent: HttpResponseBase = response if reply is None else response_of(reply)
    return sent


def _to_its_end(onceward: Client, steps: Steps[HttpResponseBase]) -> Steps[HttpResponseBase]:
    """Django cancels a request whose client hangs up, and then closes its database connections. Both must wait."""
    if isinstance(onceward, AsyncOnceward):
        steps = _work(_shielded, asyncio.ensure_future(onceward._connections.run(steps)))
    return (yield from steps)


async def _shielded(task: asyncio.Future[HttpResponseBase]) -> HttpResponseBase:
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        raise


def _work(function: Callable[[Any], Any], argument: Any) -> Steps[HttpResponseBase]:
    response: HttpResponseBase = yield Work(partial(function, argument))
    return response


def _setting(name: str) -> Any:
    if not hasattr(settings, name):
        raise ImproperlyConfigured(f"Onceward's middleware needs the setting {name}")
    return getattr(settings, name)


def _client(is_async: bool) -> Client:
    """All middleware and views of a mode share a client. A test that overrides the setting gets a new one."""
    arguments = _setting("ONCEWARD")
    if is_async not in _clients or _clients[is_async][0] is not arguments:
        if is_async in _clients:
            stop_sweeping(_clients[is_async][1]._nodes)
        options = dict(arguments)
        if alias := options.pop("database", None):
            sweep_after_requests(alias)
        _clients[is_async] = arguments, (AsyncOnceward if is_async else Onceward)(**options)
    return _clients[is_async][1]


def _per_client(make: Callable[[Client], T]) -> Callable[[Client], T]:
    """Calls `make` at once, so that a mistake in the options shows when the view is imported."""
    cached = lru_cache(maxsize=2)(make)
    cached(_client(is_async=False))
    return cached


def _adapted(onceward: Client, options: Mapping[str, Any]) -> dict[str, Any]:
    def adapt(function: Callable[..., Any]) -> Callable[..., Any]:
        fitting = in_mode(onceward._nodes, function)
        return lambda head, *more: fitting(head.raw, *more)

    return adapted(options, adapt)


def _cors_layer(own: type, is_async: bool) -> Layer | None:
    """The middleware of django-cors-headers, if it stands further inside."""
    kinds = [import_string(name) for name in settings.MIDDLEWARE or ()]
    middleware = getattr(sys.modules.get("corsheaders.middleware"), "CorsMiddleware", None)
    if middleware is None or own not in kinds or middleware not in kinds[kinds.index(own) :]:
        return None

    def cors_of(head: Request, status: int) -> Reply:
        response = middleware(lambda _: HttpResponse(status=status))(head.raw)
        return Reply(response.status_code, lowered(list(response.items())), b"")

    return sync_to_async(cors_of) if is_async else cors_of
