"""A mistake in the setup of ASGI middleware stops the server with its message."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

import hypercorn.asyncio
import pytest
import uvicorn
from fastapi import Depends, FastAPI
from hypercorn.utils import LifespanFailureError
from starlette.testclient import TestClient

from onceward_client import AsyncOnceward, Onceward, asgi
from onceward_client.fastapi import Routes


def two_layers(app: FastAPI, client: AsyncOnceward) -> None:
    app.add_middleware(asgi.RateLimit, client, "100/minute")
    app.add_middleware(asgi.RateLimit, client, "100/minute", key=str)


def two_dependencies(app: FastAPI, client: AsyncOnceward) -> None:
    routes = Routes(client)
    routes.install(app)
    app.get("/", dependencies=[Depends(routes.limit("5/minute")), Depends(routes.limit("5/minute", key=str))])(lambda: "ok")


MISTAKES: dict[str, Callable[[FastAPI, AsyncOnceward], None]] = {
    "share their buckets": two_layers,
    "a scope of its own": two_dependencies,
    "is no rate": lambda app, client: app.add_middleware(asgi.RateLimit, client, "100/mintue"),
    "needs an AsyncOnceward": lambda app, _: app.add_middleware(asgi.RateLimit, Onceward("http://fake"), "1/s"),
    "argument: 'account'": lambda app, client: app.add_middleware(asgi.Idempotency, client),
    "list of statuses": lambda app, client: app.add_middleware(asgi.Idempotency, client, account=str, frees=429),
}
pytestmark = pytest.mark.parametrize("message", MISTAKES)


@pytest.fixture
def app(message: str, fake_async: AsyncOnceward) -> FastAPI:
    """Sound layers stand around the mistake."""
    app = FastAPI()
    MISTAKES[message](app, fake_async)
    app.add_middleware(asgi.Idempotency, fake_async, account=str)
    app.add_middleware(asgi.RateLimit, fake_async, "7/s")
    return app


def test_uvicorn_does_not_start(app: FastAPI, message: str, caplog: pytest.LogCaptureFixture) -> None:
    server = uvicorn.Server(uvicorn.Config(app, log_config=None, limit_max_requests=0))
    with socket.create_server(("127.0.0.1", 0)) as listener, suppress(SystemExit):
        asyncio.run(server.serve([listener]))
    assert (server.started, message in caplog.text) == (False, True)


def test_hypercorn_does_not_start(app: FastAPI, message: str) -> None:
    config = hypercorn.Config.from_mapping(bind=["127.0.0.1:0"], errorlog=None)
    with pytest.raises(LifespanFailureError, match=message):
        asyncio.run(hypercorn.asyncio.serve(app, config, shutdown_trigger=lambda: asyncio.sleep(0)))


def test_a_test_client_raises_the_error_and_no_request_passes(app: FastAPI, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message), TestClient(app):
        pass
    with pytest.raises((TypeError, ValueError), match=message):
        TestClient(app).get("/")
