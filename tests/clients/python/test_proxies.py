"""The default key of a limit behind a proxy."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import httpx
import pytest
import sites
import werkzeug.test
from uvicorn.middleware.proxy_headers import ProxyHeadersMiddleware
from werkzeug.middleware.proxy_fix import ProxyFix

from onceward_client import address_key
from onceward_client.testing import FakeCluster

CASES = json.loads((Path(__file__).parents[1] / "js/proxies.json").read_text())
every_adapter = pytest.mark.parametrize("kind", sites.MIDDLEWARE + sites.OF_ROUTES)
Site = Callable[..., Any]


@pytest.fixture
def site(kind: str, cluster: FakeCluster, ending: ExitStack) -> Site:
    client = {"nodes": ["http://fake"], "transport": cluster}
    return lambda **layer: sites.application(kind, client, {"a": [layer]}, lambda *_: (200, b""), ending)


def statuses(post: Callable[..., httpx.Response], header: str) -> list[int]:
    return [post("/a", headers={header: address}).status_code for address in ("203.0.113.1", "203.0.113.1", "192.168.0.2")]


@pytest.mark.parametrize("kind", ["wsgi"])
def test_the_cases_that_all_clients_share(site: Site) -> None:
    app = site(limit="1000/s")
    for peer, name, value, status in CASES:
        response = httpx.Client(transport=httpx.WSGITransport(app, remote_addr=peer)).post("http://app/a", headers={name: value})
        assert response.status_code == status, (peer, name, value)


@pytest.mark.parametrize("kind", ["wsgi"])
@pytest.mark.parametrize("reported", ["", "localhost", "<local>"], ids=["gunicorn", "waitress", "werkzeug"])
def test_a_unix_socket_counts_as_loopback(site: Site, reported: str) -> None:
    http = httpx.Client(transport=httpx.WSGITransport(site(limit="1000/s"), remote_addr=reported))
    for peer, name, value, status in CASES:
        if peer == "127.0.0.1":
            assert http.post("http://app/a", headers={name: value}).status_code == status, (name, value)


def served(kind: str) -> Any:
    """The application of a server in another process."""
    client = {"nodes": ["http://fake"], "transport": FakeCluster()}
    return sites.application(kind, client, {"a": [{"limit": "1/hour"}]}, lambda *_: (200, b""), ExitStack())


def served_with_proxy_fix() -> Any:
    return ProxyFix(served("wsgi"))


def served_by_uvicorn() -> Any:
    return served("asgi")


GUNICORN = ["gunicorn", "--no-control-socket", "--bind=fd://{}"]
UVICORN = ["uvicorn", "--factory", "test_proxies:served_by_uvicorn", "--fd={}"]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ([*GUNICORN, "test_proxies:served('wsgi')"], [503, 503, 503]),
        ([*GUNICORN, "test_proxies:served_with_proxy_fix()"], [200, 429, 200]),
        (UVICORN, [503, 503, 503]),
        ([*UVICORN, "--forwarded-allow-ips=*"], [200, 429, 200]),
    ],
    ids=["gunicorn", "gunicorn with ProxyFix", "uvicorn", "uvicorn that trusts the proxy"],
)
def test_a_proxy_on_a_unix_socket_must_be_trusted(command: list[str], expected: list[int], ending: ExitStack) -> None:
    # The path of a socket must be short.
    path = f"{ending.enter_context(TemporaryDirectory(dir='/tmp'))}/app"
    with socket.create_server(path, family=socket.AF_UNIX) as listener:
        arguments = [sys.executable, "-m", *(part.format(listener.fileno()) for part in command)]
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
        server = ending.enter_context(subprocess.Popen(arguments, pass_fds=[listener.fileno()], env=environment))
    ending.callback(server.terminate)
    http = ending.enter_context(httpx.Client(transport=httpx.HTTPTransport(uds=path), base_url="http://app", timeout=100))
    assert statuses(http.post, "x-forwarded-for") == expected
    assert http.post("/a").status_code == 200


@pytest.mark.parametrize("kind", ["wsgi"])
def test_a_test_client_needs_no_address(site: Site) -> None:
    client = werkzeug.test.Client(site(limit="1/hour"))
    assert [client.post("/a").status_code for _ in range(2)] == [200, 429]


@every_adapter
def test_only_the_request_of_an_untrusted_proxy_is_refused(kind: str, site: Site, ending: ExitStack, caplog: Any) -> None:
    post = sites.caller(kind, site(limit="1/hour", key=lambda _: None, fail_open=True), ending)
    refused = post("/a", headers={"x-forwarded-for": "203.0.113.1"})
    assert (refused.status_code, post("/a").status_code) == (503, 200)
    assert "trusted proxies" in refused.json()["detail"]
    assert "trusted proxies" in caplog.text


@every_adapter
def test_each_client_of_a_trusted_proxy_has_a_bucket(kind: str, site: Site, ending: ExitStack) -> None:
    trusting: Any = ProxyHeadersMiddleware if kind in sites.ASYNC else ProxyFix
    assert statuses(sites.caller(kind, trusting(site(limit="1/hour")), ending), "x-forwarded-for") == [200, 429, 200]


@every_adapter
def test_a_key_may_name_the_client_instead(kind: str, site: Site, ending: ExitStack) -> None:
    app = site(limit="1/hour", key=lambda request: address_key(request.headers.get("x-real-ip")))
    assert statuses(sites.caller(kind, app, ending), "x-real-ip") == [200, 429, 200]
