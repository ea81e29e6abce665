"""An API keeps its contract: its own header for the key, and fields that differ between retries."""

import asyncio
import json
from itertools import count

import flask
import httpx
import pytest
from fastapi import Depends, FastAPI, Form

from onceward_client import AsyncOnceward, Onceward, asgi, wsgi
from onceward_client.fastapi import Routes
from onceward_client.flask import idempotent
from onceward_client.testing import FakeCluster

METHODS = ["POST", "PUT"]


def blocking(app):
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://app").request


def awaiting(app):
    client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app")
    return lambda *arguments, **named: asyncio.run(client.request(*arguments, **named))


def in_flask(is_decorated=True, **options):
    app, runs, onceward = flask.Flask("shop"), count(1), Onceward("http://fake", transport=FakeCluster())
    # A check of a CSRF token parses the form first.
    app.before_request(lambda: flask.request.form.get("missing"))
    decorate = idempotent(onceward, account=lambda _: "ann", **options) if is_decorated else lambda view: view
    app.add_url_rule("/<path>", "pay", decorate(lambda path: str(next(runs))), methods=METHODS)
    app.testing = True
    return blocking(app if is_decorated else wsgi.Idempotency(app, onceward, account=lambda _: "ann", **options))


def in_wsgi(**options):
    return in_flask(is_decorated=False, **options)


def in_fastapi(is_dependency=True, **options):
    app, runs, onceward = FastAPI(), count(1), AsyncOnceward("http://fake", transport=FakeCluster())
    routes, options = Routes(onceward), options | {"account": lambda _: "ann"}
    routes.install(app)
    dependencies = [Depends(routes.idempotent(**options))] if is_dependency else []
    app.add_api_route("/{path}", lambda: next(runs), methods=METHODS, dependencies=dependencies)
    return awaiting(app if is_dependency else asgi.Idempotency(app, onceward, **options))


def in_asgi(**options):
    return in_fastapi(is_dependency=False, **options)


@pytest.mark.parametrize("make", [in_flask, in_wsgi, in_fastapi, in_asgi])
def test_the_key_has_its_own_header_and_a_function_says_what_a_retry_must_repeat(make, caplog):
    send = make(key_header="X-Request-Key", required=True, fingerprint=lambda _, body: json.loads(body)["order"])
    for header, key, method, target, body, status, told in [
        ("x-request-key", "k", "POST", "/pay?trace=1", {"order": {"a": 1, "b": 2}, "trace": 1}, 200, "1"),
        ("x-request-key", "k", "POST", "/pay?trace=2", {"order": {"b": 2, "a": 1}, "trace": 2}, 200, "1"),
        ("x-request-key", "k", "POST", "/pay", {"order": {"a": 2, "b": 2}}, 422, "fingerprint_mismatch"),
        ("x-request-key", "k", "POST", "/refund", {"order": {"a": 1, "b": 2}}, 422, "fingerprint_mismatch"),
        ("x-request-key", "k", "PUT", "/pay", {"order": {"a": 1, "b": 2}}, 422, "fingerprint_mismatch"),
        ("x-request-key", "other", "POST", "/pay", {"trace": 1}, 200, "2"),
        ("x-request-key", "other", "POST", "/pay", {"trace": 2}, 422, "fingerprint_mismatch"),
        ("idempotency-key", "k", "POST", "/pay", {}, 400, "X-Request-Key is missing"),
    ]:
        response = send(method, target, headers={header: key}, json=body)
        assert (response.status_code, told in response.text) == (status, True), (method, target, body)
    assert caplog.text.count("fingerprint has raised KeyError") == 1


def statuses(send, *forms):
    return [send("POST", "/pay", headers={"idempotency-key": "k"}, data=form).status_code for form in forms]


@pytest.mark.parametrize("fingerprint", [lambda request, _: request.form, lambda _, body: body])
def test_each_value_of_a_parsed_form_counts(fingerprint):
    forms = [{"item": ["a", "b"]}, {"item": ["a", "b"]}, {"item": ["a", "c"]}]
    assert statuses(in_flask(fingerprint=fingerprint), *forms) == [200, 200, 422]


def test_the_fingerprint_may_be_a_dependency():
    send = in_fastapi(fingerprint=Depends(lambda amount=Form(): amount))  # noqa: B008
    assert statuses(send, {"amount": 1, "trace": 1}, {"amount": 1, "trace": 2}, {"amount": 2}) == [200, 200, 422]


def test_a_wrong_header_or_a_fingerprint_that_would_not_tell_requests_apart_is_an_error():
    for key_header in "", "X-Key:", "X_KEY", ["a"]:
        with pytest.raises(ValueError, match="letters, digits and hyphens"):
            in_wsgi(key_header=key_header)
    with pytest.raises(TypeError, match="lambda request, body"):
        in_flask(fingerprint=lambda request: request.json)
    with pytest.raises(TypeError, match="fingerprint must return"):
        statuses(in_flask(fingerprint=lambda request, _: [request]), {})
