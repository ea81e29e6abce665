"""A request that reaches a handler has passed that handler's limits, and its key is honoured. Each app's own log judges."""

import http.client
import os
import shutil
import socket
import subprocess
import sys
import time
import uuid
from contextlib import closing, suppress
from itertools import cycle
from pathlib import Path

import pytest
from spellings import FORM, Request, fields, long_bodies, methods, paths, usual

COMMANDS = {
    "rails": "puma -e production -b tcp://127.0.0.1:{}",
    "php": "php -S 127.0.0.1:{}",
    "django": sys.executable + " shop.py {}",
    "express": "node shop.mjs {}",
}
GATES = cycle(url.removeprefix("http://") for url in os.environ["GATES"].split())
BY_CLIENT = {"policy": "open", "key": "{client}"}


def routes(policy, framework):
    def limited(method, path, key):
        return {"path": path, "methods": [method], "limits": [{"policy": policy, "key": key}, BY_CLIENT]}

    return [
        limited("POST", "/login", "{body.email|trim|nfkc}"),
        limited("POST", "/search", "{query.email|trim|nfkc}"),
        limited("DELETE", "/items/{email}", "{path.email|stem}" if framework == "rails" else "{path.email}"),
        {"path": "/payments", "idempotency": {"on_lease_expiry": "hold", "required": True}},
        {"path": "/**", "limits": [BY_CLIENT]},
    ]


class App:
    def __init__(self, name, address, log):
        self.name, self.address, self.log = name, address, log

    def send(self, request, gate=None):
        """Returns the status, and what the app has logged."""
        self.log.write_text("")
        headers = {"host": f"{gate}.{self.name}", "x-api-key": "key", **dict(request.headers)}
        headers |= {"content-type": request.kind} if request.kind else {}
        body = request.body.encode() if isinstance(request.body, str) else request.body
        with closing(http.client.HTTPConnection(next(GATES) if gate else self.address, timeout=100)) as connection:
            status = None
            with suppress(ConnectionError):
                connection.request(request.method, request.target, body, headers)
                status = connection.getresponse().status
        return status, self.log.read_text(errors="replace").strip(" \n")


@pytest.fixture(scope="module", params=COMMANDS)
def app(request, node, tmp_path_factory):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    folder = shutil.copytree(Path(__file__).parent / "apps", tmp_path_factory.mktemp("shop") / "apps")
    app = App(request.param, f"127.0.0.1:{port}", folder / "handlers.log")
    options = {"cwd": folder, "env": os.environ | {"LOG": str(app.log)}}
    with subprocess.Popen(COMMANDS[app.name].format(port).split(), **options) as server:
        try:
            for policy, overrides in {"open": {}, "closed": {"ann": "deny"}}.items():
                terms = {"rate": "100000/s", "overrides": overrides, "timeout_ms": 2000}
                node.put(f"/v1/policies/{policy}", json=terms).raise_for_status()
                gate = {"upstream": f"http://{app.address}", "account": "{header.x-api-key|hash}"}
                gate["routes"] = routes(policy, app.name)
                node.put(f"/v1/gates/{policy}.{app.name}", json=gate | {"hosts": [f"{policy}.{app.name}"]}).raise_for_status()
            while app.send(Request("/"))[0] is None:
                assert server.poll() is None
                time.sleep(0.2)
            yield app
        finally:
            server.kill()


CASES = {
    "login ann": [*fields("/login", "email", "ann", "bob"), *(Request(path, FORM, "email=ann") for path in paths("/login"))],
    "search ann": [*fields("/search", "email", "ann", "bob")],
    "destroy ann": [*methods("/items/ann", "DELETE"), *(Request(path, method="DELETE") for path in paths("/items/ann"))],
}


@pytest.mark.parametrize("line", CASES)
def test_no_spelling_gets_around_a_limit(app, line):
    understood = [request for request in CASES[line] if app.send(request)[1] == line]
    assert len(understood) >= 4
    assert [request for request in understood if app.send(request, "closed") not in ((400, ""), (429, ""))] == []
    assert [request for request in understood if app.send(request, "open") not in ((400, ""), (200, line))] == []


def test_every_spelling_of_a_path_honours_a_key(app):
    understood = [path for path in paths("/payments") if app.send(Request(path))[1] == "pay"]
    assert len(understood) >= 3
    for path in understood:
        request = Request(path, headers=(("idempotency-key", str(uuid.uuid4())),))
        assert [app.send(request, "open") for _ in range(2)] == [(200, "pay"), (200, "")], path


def test_usual_requests_do_the_same_as_without_a_gate(app):
    requests = [*usual("/login", "email", "bob"), *usual("/search.json", "email", "bob"), Request("/payments.csv")]
    for request in *requests, *usual("/items/bob", "_method", "delete"), *usual("/items/ann", "method", "delete"):
        assert app.send(request, "closed") == app.send(request), request


@pytest.mark.parametrize("app", ["rails", "php"], indirect=True)
@pytest.mark.parametrize("size", [100_000, 1_500_000])
def test_a_field_at_the_end_of_a_long_body_counts(app, size):
    cases = [("/items/ann", "_method", "delete"), ("/items/bob", "_method", "delete"), ("/items/ann", "method", "delete")]
    for case in *cases, ("/search", "email", "ann"), ("/search", "email", "bob"):
        for request in long_bodies(*case, size):
            alone, body = app.send(request), request.body.encode()
            if alone[1] == "create ann" and case == cases[0]:
                continue
            for framed in body, iter([body[:9], body[9:]]):
                outcome = app.send(request._replace(body=framed), "closed")
                assert outcome == ((429, "") if alone[1] in CASES else alone), (case, request.kind)


@pytest.mark.parametrize("app", ["express"], indirect=True)
def test_other_readings_lock_nobody_out_and_clear_nothing(app, node):
    node.put("/v1/policies/two", json={"rate": "2/day", "timeout_ms": 2000}).raise_for_status()
    limits = {"/login": {"key": "{body.email|lower}", "resets": [200]}, "/items/{id}": {"key": "{path.id}"}}
    own = [{"path": path, "limits": [limit | {"policy": "two"}, BY_CLIENT]} for path, limit in limits.items()]
    gate = {"hosts": ["two.express"], "upstream": f"http://{app.address}", "routes": own}
    node.put("/v1/gates/two", json=gate).raise_for_status()
    for name in "abc":
        for request in Request("/login", FORM, "email=weiß"), Request(f"/items/www.{name}.com"):
            assert app.send(request, "two")[0] == 200
    requests = [Request("/items/42.json"), Request("/login?email=bob", FORM, "email=42"), *[Request("/items/42")] * 2]
    assert [app.send(request, "two")[0] for request in requests] == [200, 200, 200, 429]


@pytest.mark.parametrize("app", ["rails"], indirect=True)
def test_a_long_body_costs_what_a_short_one_does(app, node):
    def route(path, **limit):
        return {"path": path, "limits": [{"policy": "ten", "key": "{query.email}"} | limit, BY_CLIENT]}

    node.put("/v1/policies/ten", json={"rate": "10/day", "timeout_ms": 2000}).raise_for_status()
    own = [route("/items/*", cost=5) | {"methods": ["DELETE"]}, route("/search", resets=[200]), route("/**")]
    gate = {"hosts": ["ten.rails"], "upstream": f"http://{app.address}", "routes": own}
    node.put("/v1/gates/ten", json=gate).raise_for_status()
    cases = [("/items/1?email={}", "_method=delete&a={1}", 5), ("/items/1?email={}", "a={1}&_method=delete", 5)]
    cases += [("/items/1?email=other{}", "_method=delete&email={}&a={}", 5), ("/search?email={}", "a={1}", 10)]
    for target, body, left in cases:
        for size in 1, 1_500_000:
            assert app.send(Request(target.format(key := uuid.uuid4()), FORM, body.format(key, "a" * size)), "ten")[0] == 200
            assert node.get(f"/v1/limits/ten/{key}").json()["remaining"] == left, (body, size)
