"""The routes of tests/clients/conformance, with the adapter that `NAME` chooses."""

import asyncio
import base64
import json
import os
from urllib.request import ProxyHandler, build_opener

from onceward_client import AsyncOnceward, Onceward, asgi, wsgi

NAME, NODES = os.environ["NAME"], os.environ["ONCEWARD_NODES"].split()
SETUPS = json.loads(os.environ["SETUPS"])
METHODS = ["GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE"]


def user(request):
    return request.headers.get("x-user")


FUNCTIONS = {
    "cost": lambda request: int(request.headers["x-cost"]),
    "plan": lambda request: request.headers.get("x-plan"),
    "refusal": lambda request, decision: {"wait": True},
    "fingerprint": lambda request, body: body[:4] if len(body) >= 4 else None,
}


def layers_of(setup, client_address, is_app_wide):
    """Yields, from the innermost layer on, whether it is a limit, and its options."""
    for layer in reversed(SETUPS[setup]):
        options = {name: FUNCTIONS.get(name, value) for name, value in layer.get("keys", layer).items()}
        if is_app_wide:
            options["when"] = lambda request: request.path.startswith(f"/{setup}/")
        if "keys" in layer:
            yield False, options | {"account": user}
            continue
        if "key" in layer:
            options["key"] = user if layer["key"] == "user" else lambda request: f"{user(request)} {client_address(request)}"
        yield True, options | {"timeout": 30}


def handle(headers, body, attempt, cost):
    """Does what the header x-handler says, and returns the body, the status and the headers."""
    script = json.loads(base64.b64decode(headers["x-handler"]))
    with build_opener(ProxyHandler({})).open(f"{os.environ['BANK']}/{headers['x-order']}") as response:
        result = {"run": int(response.read()), "length": len(body), "encoding": headers.get("accept-encoding")}
    if "event" in script:
        attempt.publish(script["event"], result)
    if "cost" in script:
        cost.set(script["cost"])
    if "release" in script:
        attempt.release()
    if "crash" in script:
        raise RuntimeError("the handler crashes")
    if "padding" in script:
        script["headers"].append(("x-padding", "x" * script["padding"]))
    content = b"\xff" * script["size"] if "size" in script else json.dumps(result).encode()
    return content, script["status"], {"content-type": "application/json", **dict(script["headers"])}


def fastapi_app():
    from fastapi import Depends, FastAPI, Request, Response

    from onceward_client.fastapi import Routes

    async def view(request: Request):
        attempt, cost = (getattr(request.state, name, None) for name in ("onceward", "onceward_cost"))
        return Response(*await asyncio.to_thread(handle, request.headers, await request.body(), attempt, cost))

    app, onceward = FastAPI(), AsyncOnceward(NODES)
    routes = Routes(onceward)
    if NAME == "fastapi":
        routes.install(app)
    for setup in SETUPS:
        dependencies = []
        for is_limit, options in layers_of(setup, onceward.client_address, NAME == "asgi"):
            if NAME == "asgi":
                app.add_middleware(asgi.RateLimit if is_limit else asgi.Idempotency, onceward, **options)
            else:
                dependencies.insert(0, Depends((routes.limit if is_limit else routes.idempotent)(**options)))
        app.add_api_route(f"/{setup}/{{rest}}", view, methods=METHODS, dependencies=dependencies)
    return app


def flask_app():
    from flask import Flask, request

    from onceward_client.flask import idempotent, limit

    app, onceward = Flask(__name__), Onceward(NODES)
    for setup in SETUPS:

        def view(rest):
            attempt, cost = (request.environ.get(name) for name in ("onceward.attempt", "onceward.cost"))
            return handle(request.headers, request.get_data(), attempt, cost)

        for is_limit, options in layers_of(setup, onceward.client_address, NAME == "wsgi"):
            if NAME == "wsgi":
                app.wsgi_app = (wsgi.RateLimit if is_limit else wsgi.Idempotency)(app.wsgi_app, onceward, **options)
            else:
                view = (limit if is_limit else idempotent)(onceward, **options)(view)
        app.add_url_rule(f"/{setup}/<rest>", setup, view, methods=METHODS)
    return app


def django_app():
    from django.conf import settings
    from django.core.asgi import get_asgi_application
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpResponse
    from django.test import override_settings
    from django.urls import path

    from onceward_client import django

    def middleware(is_limit, options):
        """Returns the name of a middleware class with settings of its own."""

        class Layer(django.RateLimit if is_limit else django.Idempotency):
            def __init__(self, get_response):
                with override_settings(ONCEWARD_LIMITS=[options], ONCEWARD_IDEMPOTENCY=options):
                    super().__init__(get_response)

        globals()[name := f"Layer{len(settings.MIDDLEWARE)}"] = Layer
        return f"{__name__}.{name}"

    settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, SECRET_KEY="test", MIDDLEWARE=[], ONCEWARD={"nodes": NODES})
    for setup in SETUPS:

        def view(request, rest):
            attempt, cost = (getattr(request, name, None) for name in ("onceward", "onceward_cost"))
            content, status, headers = handle(request.headers, request.body, attempt, cost)
            return HttpResponse(content, status=status, headers=headers)

        for is_limit, options in layers_of(setup, django.client_address, NAME != "django-views"):
            if NAME == "django-views":
                view = (django.limit if is_limit else django.idempotent)(**options)(view)
            else:
                settings.MIDDLEWARE.insert(0, middleware(is_limit, options))
        urlpatterns.append(path(f"{setup}/<rest>", view))
    return get_asgi_application() if NAME == "django-asgi" else get_wsgi_application()


urlpatterns = []
app = fastapi_app() if NAME in ("asgi", "fastapi") else flask_app() if NAME in ("wsgi", "flask") else django_app()
