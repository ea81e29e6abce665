"""One handler behind the same layers in each adapter."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any

import django_settings  # noqa: F401
import flask
import httpx
from anyio.from_thread import start_blocking_portal
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.http import HttpResponse, StreamingHttpResponse
from django.test import override_settings
from django.urls import path
from django.utils.decorators import sync_and_async_middleware
from fastapi import Depends, FastAPI, Request
from starlette.responses import Response, StreamingResponse

from onceward_client import AsyncOnceward, Onceward, asgi, django, wsgi
from onceward_client import flask as flask_views
from onceward_client.fastapi import Routes

MIDDLEWARE = ["asgi", "wsgi", "django-asgi", "django-wsgi"]
OF_ROUTES = ["fastapi", "flask", "django-async-view", "django-view"]
ASYNC = ["asgi", "fastapi", "django-asgi", "django-async-view"]

#: The options of a limit, or with `account` those of idempotency keys.
Layer = dict[str, Any]
#: Gets the query and the cost, and returns the status and the body.
Handler = Callable[[Any, Any], tuple[int, bytes | Iterator[bytes] | AsyncIterator[bytes]]]


def application(kind: str, client: dict[str, Any], routes: dict[str, list[Layer]], handler: Handler, ending: ExitStack) -> Any:
    """`routes` has the layers of each path, the outermost first. Middleware takes those of all paths."""
    around = [layer for layers in routes.values() for layer in layers] if kind in MIDDLEWARE else []
    own = {name: [] if kind in MIDDLEWARE else layers for name, layers in routes.items()}
    if kind.startswith("django"):
        ending.enter_context(override_settings(ONCEWARD=client))
        return _django(kind in ASYNC, around, own, handler, ending)
    if kind in ASYNC:
        return _fastapi(AsyncOnceward(**client), around, own, handler)
    return _flask(Onceward(**client), around, own, handler)


def _fastapi(onceward: AsyncOnceward, around: list[Layer], routes: dict[str, list[Layer]], handler: Handler) -> FastAPI:
    async def view(request: Request) -> Response:
        status, body = handler(request.query_params, getattr(request.state, "onceward_cost", None))
        return (Response if isinstance(body, bytes) else StreamingResponse)(body, status)

    app, made = FastAPI(), Routes(onceward)
    made.install(app)
    for name, layers in routes.items():
        dependencies = [Depends((made.idempotent if "account" in layer else made.limit)(**layer)) for layer in layers]
        app.post(f"/{name}", dependencies=dependencies)(view)
    for layer in reversed(around):
        app.add_middleware(asgi.Idempotency if "account" in layer else asgi.RateLimit, onceward, **layer)
    app.middleware_stack = app.build_middleware_stack()
    return app


def _flask(onceward: Onceward, around: list[Layer], routes: dict[str, list[Layer]], handler: Handler) -> flask.Flask:
    app = flask.Flask("app")
    for name, layers in routes.items():

        def view(**_: str) -> Any:
            status, body = handler(flask.request.args, flask.request.environ.get("onceward.cost"))
            return body, status

        for layer in reversed(layers):
            view = (flask_views.idempotent if "account" in layer else flask_views.limit)(onceward, **layer)(view)
        app.post(f"/{name}", endpoint=name or "root")(view)
    for layer in reversed(around):
        app.wsgi_app = (wsgi.Idempotency if "account" in layer else wsgi.RateLimit)(app.wsgi_app, onceward, **layer)
    return app


def _django(is_async: bool, around: list[Layer], routes: dict[str, list[Layer]], handler: Handler, ending: ExitStack) -> Any:
    def respond(request: Any) -> Any:
        status, body = handler(request.GET, getattr(request, "onceward_cost", None))
        return (HttpResponse if isinstance(body, bytes) else StreamingHttpResponse)(body, status=status)

    async def respond_async(request: Any) -> Any:
        return respond(request)

    patterns = []
    for name, layers in routes.items():
        view = respond_async if is_async else respond
        for layer in reversed(layers):
            view = (django.idempotent if "account" in layer else django.limit)(**layer)(view)
        patterns.append(path(name, view, name=name))
    urls = type("Urls", (), {"urlpatterns": patterns})
    ending.enter_context(override_settings(ROOT_URLCONF=urls, MIDDLEWARE=["sites.django_layers"], LAYERS=around))
    return ASGIHandler() if is_async else WSGIHandler()


@sync_and_async_middleware
def django_layers(inner: Any) -> Any:
    """Neighbouring limits share one middleware, as they do in the settings."""
    layers = list(django.settings.LAYERS)
    while layers:
        limits = []
        while layers and "account" not in layers[-1]:
            limits.insert(0, layers.pop())
        with override_settings(ONCEWARD_LIMITS=limits, ONCEWARD_IDEMPOTENCY=None if limits else layers.pop()):
            inner = (django.RateLimit if limits else django.Idempotency)(inner)
    return inner


def caller(kind: str, app: Any, ending: ExitStack) -> Callable[..., httpx.Response]:
    """Returns a function that posts to the application. Tasks in the background go on between two requests."""
    if kind not in ASYNC:
        return httpx.Client(transport=httpx.WSGITransport(app, raise_app_exceptions=False), base_url="http://app").post
    portal = ending.enter_context(start_blocking_portal())
    http = httpx.AsyncClient(transport=httpx.ASGITransport(app, raise_app_exceptions=False), base_url="http://app")
    return lambda *arguments, **options: portal.call(lambda: http.post(*arguments, **options))


class Wire(httpx.BaseTransport, httpx.AsyncBaseTransport):
    """Records the calls on their way to a node or a fake, and loses what the test says."""

    def __init__(self, inner: httpx.BaseTransport) -> None:
        self._inner = inner
        self.calls: list[SimpleNamespace] = []
        #: So many checks reach the node, and their responses are lost.
        self.losses = 0
        #: Whether no call gets a connection, unless it is one of the losses.
        self.is_down = False

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        call = SimpleNamespace(operation=request.url.path.split("/")[-1], body=json.loads(request.content or "{}"), status=None)
        is_lost = self.losses > 0 and call.operation == "check" and "mode" not in call.body
        if self.is_down and not is_lost:
            raise httpx.ConnectError("down")
        response = self._inner.handle_request(request)
        call.status, body = response.status_code, response.read()
        self.calls.append(call)
        if is_lost:
            self.losses -= 1
            raise httpx.ReadError("lost")
        return httpx.Response(response.status_code, headers=response.headers, content=body)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        # An asynchronous trace doesn't fit the blocking transport.
        request.extensions = {}
        return await asyncio.to_thread(self.handle_request, request)

    def count(self, operation: str) -> int:
        return sum(call.operation == operation for call in self.calls)
