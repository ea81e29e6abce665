"""The package as a user gets it: its installation, its README, and mistakes in the setup of its middleware."""

import json
import os
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from fastapi import FastAPI
from flask import Flask, request
from starlette.testclient import TestClient

from onceward_client import AsyncOnceward, Onceward, asgi, wsgi
from onceward_client.testing import FakeCluster

README = (Path(__file__).parents[3] / "clients/python/README.md").read_text()

# What stands before and behind the lines of the README. It leaves a function `post`.
APPLICATIONS = {
    "FastAPI and Starlette": (
        """
        from fastapi import FastAPI
        app = FastAPI()
        app.post("/")(lambda: next(numbers))
        """,
        """
        import asyncio, httpx
        client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app")
        post = lambda headers: asyncio.run(client.post("/", headers=headers))
        """,
    ),
    "Flask": (
        """
        from flask import Flask
        app = Flask("app")
        app.post("/")(lambda: str(next(numbers)))
        """,
        """
        post = lambda headers: app.test_client().post("/", headers=headers)
        """,
    ),
    "Django": (
        """
        from types import SimpleNamespace
        def authentication(get_response):
            return lambda request: setattr(request, "user", SimpleNamespace(pk=7)) or get_response(request)
        MIDDLEWARE = ["__main__.authentication"]
        """,
        """
        import django
        from django.conf import settings
        from django.http import HttpResponse
        from django.test import Client
        from django.urls import path
        settings.configure(ROOT_URLCONF="__main__", ALLOWED_HOSTS=["*"], **{k: v for k, v in globals().items() if k.isupper()})
        django.setup()
        urlpatterns = [path("", lambda request: HttpResponse(next(numbers)))]
        post = lambda headers: Client().post("/", headers=headers)
        """,
    ),
}
REPORT = """
answers = [post({"x-api-key": "ann", "idempotency-key": key}) for _ in range(2)]
print(json.dumps([[answer.text, answer.headers.get("ratelimit-limit")] for answer in answers]))
"""


def blocks(heading):
    section = README.split(f"# {heading}\n")[1].split("\n##")[0]
    return re.findall(r"```python\n(.*?)```", section, re.DOTALL)


@pytest.mark.parametrize("framework", APPLICATIONS)
def test_three_lines_of_the_readme_set_up_a_limit_or_idempotency(framework, nodes, account):
    before, behind = map(textwrap.dedent, APPLICATIONS[framework])
    expected = [[["1", "100"], ["2", "100"]], [["1", None], ["1", None]]]
    for lines, answers in zip(blocks(framework), expected, strict=True):
        assert len(lines.splitlines()) <= 3
        start = f"import itertools, json\nnumbers, key = itertools.count(1), {account!r}\n"
        code = start + before + re.sub(r'\["http.*?\]', repr(nodes), lines) + behind + REPORT
        assert json.loads(subprocess.check_output([sys.executable, "-c", code])) == answers


# What stands before and behind the README's lines for one route. The user's name is in `authorization`.
ROUTES = {
    "A route of FastAPI": (
        """
        from fastapi import Depends, FastAPI, Header
        from starlette.testclient import TestClient
        app, onceward = FastAPI(), AsyncOnceward(**ONCEWARD)
        def user_id(authorization: str = Header()):
            return authorization
        """,
        "post = TestClient(app).post",
    ),
    "A view of Flask": (
        """
        from flask import Flask, g, request
        app, onceward = Flask("app"), Onceward(**ONCEWARD)
        login_required = lambda view: lambda: setattr(g, "user_id", request.headers["authorization"]) or view()
        """,
        "post = app.test_client().post",
    ),
    "A view of Django": (
        """
        import django, types
        from django.conf import settings
        class ByHeader:
            authenticate = lambda _, request: (types.SimpleNamespace(pk=request.headers["authorization"]), None)
        rest = {"DEFAULT_AUTHENTICATION_CLASSES": ["__main__.ByHeader"]}
        settings.configure(ROOT_URLCONF="__main__", ALLOWED_HOSTS=["*"], ONCEWARD=ONCEWARD, REST_FRAMEWORK=rest)
        django.setup()
        from rest_framework.decorators import api_view
        from rest_framework.response import Response
        """,
        """
        from django.test import Client
        from django.urls import path
        urlpatterns, post = [path("payments", pay)], Client().post
        """,
    ),
}


@pytest.mark.parametrize("heading", ROUTES)
def test_the_readme_gives_one_route_a_limit_and_keys(heading, nodes, account):
    before, behind = map(textwrap.dedent, ROUTES[heading])
    start = f"""
        import itertools, json
        from onceward_client import AsyncOnceward, Onceward
        ONCEWARD, numbers = {{"nodes": {nodes!r}, "deadline": 30}}, itertools.count(1)
        charge = lambda: [next(numbers)]
    """
    report = f"""
        answers = [post("/payments", headers={{"authorization": {account!r} + name, "idempotency-key": "k"}}) for name in "aab"]
        print(json.dumps([[json.loads(answer.text), answer.headers["ratelimit-limit"]] for answer in answers]))
    """
    code = "\n".join([textwrap.dedent(start), before, *blocks(heading), behind, textwrap.dedent(report)])
    assert json.loads(subprocess.check_output([sys.executable, "-c", code])) == [[[1], "5"], [[1], "5"], [[2], "5"]]


def test_the_readme_gives_a_429_its_own_body(fake_async):
    app = FastAPI()
    exec(*blocks("A 429 of your own"), {"app": app, "asgi": asgi, "onceward": fake_async})
    with TestClient(app) as http:
        assert [http.get("/") for _ in range(51)][-1].json() == {"wait": 1.0}


def test_the_package_installs_from_a_git_url_and_needs_no_framework(tmp_path, nodes):
    url = re.search(r'pip install "(git\+.*?)"', README)[1].replace("$REPOSITORY_URL", os.environ["REPOSITORY_URL"])
    options = ["--quiet", "--no-deps", "--no-index", "--no-build-isolation", "--no-cache-dir", "--target", tmp_path]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, url], check=True)
    code = f"""
        import sys
        sys.modules.update(dict.fromkeys(["django", "flask", "starlette", "pydantic"]))
        from onceward_client import Onceward, asgi, wsgi
        assert asgi.__file__.startswith({str(tmp_path)!r}) and Onceward({nodes!r}).check("9/s", "installed").allowed
    """
    subprocess.run([sys.executable, "-c", textwrap.dedent(code)], check=True, env=os.environ | {"PYTHONPATH": str(tmp_path)})


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: asgi.RateLimit(None, Onceward("http://fake"), "1/s"), "AsyncOnceward"),
        (lambda: wsgi.RateLimit(None, AsyncOnceward("http://fake"), "1/s"), "an Onceward"),
        (lambda: wsgi.RateLimit(None, Onceward("http://fake"), 100), "100/minute"),
        (lambda: wsgi.RateLimit(None, Onceward("http://fake"), "1/s", failopen=False), "failopen"),
        (lambda: wsgi.Idempotency(None, Onceward("http://fake"), account="x-user"), "function"),
        (lambda: wsgi.Idempotency(None, Onceward("http://fake"), account=str, lease=30_000), "3600 seconds"),
    ],
)
def test_a_mistake_in_the_setup_is_told_at_once(make, message):
    with pytest.raises((TypeError, ValueError), match=message):
        make()


def test_an_application_can_be_tested_with_the_fake_cluster():
    cluster, app = FakeCluster(), Flask("app")
    app.post("/")(lambda: request.environ["onceward"].publish("order.paid", {"order": 1}) or "paid")
    onceward = Onceward("http://fake", transport=cluster)
    app.wsgi_app = wsgi.Idempotency(app.wsgi_app, onceward, account=lambda _: 7, required=True)
    app.wsgi_app = wsgi.RateLimit(app.wsgi_app, onceward, "4 per minute", cost=2)

    def status(address, **headers):
        return app.test_client().post("/", headers=headers, environ_base={"REMOTE_ADDR": address}).status_code

    keyed = {"idempotency-key": "k"}
    assert [status(f"2001:db8::{number}", **keyed) for number in range(3)] == [200, 200, 429]
    assert [status(address) for address in ("192.0.2.1", "::ffff:192.0.2.1", "192.0.2.1")] == [400, 400, 429]
    assert cluster.messages == {"7": [("order.paid", {"order": 1})]}
