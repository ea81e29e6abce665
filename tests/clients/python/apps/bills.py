"""The metered application of tests/clients/README.md, with only the required options. `NAME` chooses the framework."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any
from urllib.request import ProxyHandler, build_opener

from onceward_client import AsyncOnceward, Cost, Onceward, asgi, wsgi

NAME, NODES = os.environ["NAME"], os.environ["ONCEWARD_NODES"].split()


def team(request: Any) -> str | None:
    return request.headers.get("x-team")


#: The outermost comes first.
LIMITS: list[dict[str, Any]] = [
    {"limit": "calls", "key": team},
    {"limit": "requests", "key": team, "reserve": {"tokens": 4000}},
    {"limit": "users", "key": lambda request: request.headers.get("x-user")},
]


def events() -> Iterator[bytes]:
    yield b"data: [DONE]\n\n"
    for _ in range(10):
        time.sleep(0.05)
        yield b":\n\n"


async def events_async() -> AsyncIterator[bytes]:
    chunks = events()
    while chunk := await asyncio.to_thread(next, chunks, None):
        yield chunk


def chat(query: Mapping[str, str], cost: Cost) -> int | None:
    """Returns the status, or `None` for a stream."""
    build_opener(ProxyHandler({})).open(f"{os.environ['BANK']}/{query['team']}:{query.get('cost', 0)}").close()
    if "cost" in query:
        cost.set(int(query["cost"]))
    if query["then"] == "crash":
        raise RuntimeError("the handler crashes")
    return None if query["then"] == "stream" else int(query["then"])


if NAME == "fastapi":
    from fastapi import FastAPI, Request
    from fastapi.responses import Response, StreamingResponse

    app, onceward = FastAPI(), AsyncOnceward(NODES)
    app.add_middleware(asgi.RateLimit, onceward, "orders", key=team)
    app.add_middleware(asgi.Idempotency, onceward, account=team)
    for options in reversed(LIMITS):
        app.add_middleware(asgi.RateLimit, onceward, **options)

    @app.post("/chat")
    def in_fastapi(request: Request) -> Response:
        status = chat(request.query_params, request.state.onceward_cost)
        return Response("{}", status) if status else StreamingResponse(events_async(), media_type="text/event-stream")

elif NAME == "flask":
    import flask

    app, onceward = flask.Flask(__name__), Onceward(NODES)
    app.wsgi_app = wsgi.RateLimit(app.wsgi_app, onceward, "orders", key=team)
    app.wsgi_app = wsgi.Idempotency(app.wsgi_app, onceward, account=team)
    for options in reversed(LIMITS):
        app.wsgi_app = wsgi.RateLimit(app.wsgi_app, onceward, **options)

    @app.post("/chat")
    def in_flask() -> flask.Response:
        status = chat(flask.request.args, flask.request.environ["onceward.cost"])
        return flask.Response("{}", status) if status else flask.Response(events(), mimetype="text/event-stream")

else:
    from django.conf import settings
    from django.core.asgi import get_asgi_application
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
    from django.urls import path

    from onceward_client.django import limit

    settings.configure(
        ALLOWED_HOSTS=["127.0.0.1"],
        ROOT_URLCONF=__name__,
        SECRET_KEY="only for tests",
        MIDDLEWARE=["onceward_client.django.RateLimit", "onceward_client.django.Idempotency"],
        ONCEWARD={"nodes": NODES},
        ONCEWARD_LIMITS=LIMITS,
        ONCEWARD_IDEMPOTENCY={"account": team},
    )

    @limit("orders", key=team)
    def in_django(request: HttpRequest) -> HttpResponseBase:
        if status := chat(request.GET, request.onceward_cost):
            return HttpResponse("{}", status=status)
        return StreamingHttpResponse(events() if NAME == "django" else events_async(), content_type="text/event-stream")

    urlpatterns = [path("chat", in_django)]
    app = get_wsgi_application() if NAME == "django" else get_asgi_application()
