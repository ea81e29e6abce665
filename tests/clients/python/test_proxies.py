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
from fastapi import Depends, Request
from uvicorn.middleware.proxy_headers import ProxyHeadersMiddleware
from werkzeug.middleware.proxy_fix import ProxyFix

from onceward_client import Onceward, address_key, django
from onceward_client.testing import FakeCluster

CASES = json.loads((Path(__file__).parents[1] / "js/addresses.json").read_text())
every_adapter = pytest.mark.parametrize("kind", sites.MIDDLEWARE + sites.OF_ROUTES)
Site = Callable[..., Any]


@pytest.fixture
def site(kind: str, cluster: FakeCluster, ending: ExitStack) -> Site:
    client = {"nodes": ["http://fake"], "transport": cluster}
    return lambda **layer: sites.application(kind, client, {"a": [layer]}, lambda *_: (200, b""), ending)


def statuses(post: Callable[..., httpx.Response], header: str) -> list[int]:
    return [post("/a", headers={header: address}).status_code for address in ("203.0.113.1", "203.0.113.1", "192.168.0.2")]


def key_at(kind: str, case: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> str | None:
    """Returns the key that reaches the cluster, or `None` for a 503."""
    monkeypatch.setenv("FORWARDED_ALLOW_IPS", "*" if case.get("trustsAll") else "10.0.0.1")
    wire = sites.Wire(FakeCluster())
    client = {"nodes": ["http://fake"], "transport": wire, "proxies": case.get("proxies")}
    with ExitStack() as ending:
        app = sites.application(kind, client, {"a": [{"limit": "api"}]}, lambda *_: (200, b""), ending)

        def reporting(request: dict[str, Any], *more: Any) -> Any:
            return app(request | {"client": (case["address"], 1), "REMOTE_ADDR": case["address"]}, *more)

        response = sites.caller(kind, reporting, ending)("/a", headers=case["headers"])
    if response.status_code == 503:
        assert "option proxies, or ONCEWARD_PROXIES" in response.json()["detail"]
        return None
    return str(wire.calls[0].body["checks"][0]["key"])


@every_adapter
def test_the_cases_that_all_clients_share(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # No WSGI server has a setting by which it believes every sender.
    cases = [case for case in CASES if kind in sites.ASYNC or "proxies" in case or not case.get("trustsAll")]
    assert [case for case in cases if key_at(kind, case, monkeypatch) != case["key"]] == []


@pytest.mark.parametrize("reported", ["", "localhost", "<local>"], ids=["gunicorn", "waitress", "werkzeug"])
def test_a_unix_socket_counts_as_loopback(reported: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for case in CASES:
        if case["address"] == "127.0.0.1":
            expected = case["key"] if "proxies" in case else case["key"] and (reported or "unknown")
            assert key_at("wsgi", case | {"address": reported}, monkeypatch) == expected, case


@pytest.mark.parametrize(
    ("kind", "proxies", "address", "entries", "key"),
    [
        ("wsgi", None, "203.0.113.9", "203.0.113.9, 192.0.2.1", "203.0.113.9"),
        ("django-wsgi", None, "203.0.113.9", "203.0.113.9, 192.0.2.1", "203.0.113.9"),
        ("asgi", None, "203.0.113.9", "198.51.100.66, 203.0.113.9", "203.0.113.9"),
        ("asgi", None, "198.51.100.66", "198.51.100.66, 198.51.100.66, 203.0.113.9", None),
        ("asgi", 0, "198.51.100.66", "198.51.100.66", None),
        ("asgi", "10.0.0.1", "junk", "[junk]:x, 203.0.113.9", "203.0.113.9"),
    ],
    ids=["gunicorn", "Django under gunicorn", "corrected by the app", "forged twice", "no proxy", "junk"],
)
def test_a_star_in_the_environment_refuses_only_what_can_be_forged(
    kind: str, proxies: Any, address: str, entries: str, key: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    case = {"trustsAll": True, "proxies": proxies, "address": address, "headers": {"x-forwarded-for": entries}}
    assert key_at(kind, case, monkeypatch) == key


@pytest.mark.parametrize("text", ["2", " 10.0.0.0/8, 192.0.2.1 ", "::ffff:10.0.0.0/104,192.0.2.1"])
def test_the_variable_counts_unless_the_option_is_given(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ONCEWARD_PROXIES", text)
    case = {"address": "10.0.0.1", "headers": {"x-forwarded-for": "203.0.113.9, 192.0.2.1"}}
    assert [key_at("wsgi", case | {"proxies": given}, monkeypatch) for given in (None, 0)] == ["203.0.113.9", "10.0.0.1"]


@pytest.mark.parametrize("wrong", [True, False, "*", -1, 17, 1.0, "nginx", "0.0.0.0/0", ["::/0"], "::ffff:0:0/96", [], [1], "1,"])
def test_any_other_value_is_refused_at_once(wrong: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ValueError, match=r"^proxies must be the number.*CIDR"):
        Onceward("http://fake", proxies=wrong)
    monkeypatch.setenv("ONCEWARD_PROXIES", str(wrong))
    with pytest.raises(ValueError, match=r"^ONCEWARD_PROXIES must be"):
        Onceward("http://fake")


@pytest.mark.parametrize("kind", [*sites.MIDDLEWARE, *sites.OF_ROUTES, "Depends"])
def test_a_key_function_gets_the_address_or_causes_the_503(kind: str, cluster: FakeCluster, ending: ExitStack) -> None:
    client = {"nodes": ["http://fake"], "transport": cluster, "proxies": 1}
    address_of = django.client_address if "django" in kind else Onceward(**client).client_address

    def key(request: Request) -> str:
        return f"ann {address_of(request)}"

    kind, layer = ("fastapi", {"key": Depends(key)}) if kind == "Depends" else (kind, {"key": key})
    app = sites.application(kind, client, {"a": [layer | {"limit": "1/hour"}]}, lambda *_: (200, b""), ending)
    post = sites.caller(kind, app, ending)
    assert statuses(post, "x-forwarded-for") == [200, 429, 200]
    lines = [("x-forwarded-for", "198.51.100.66"), ("x-forwarded-for", "203.0.113.1")]
    assert post("/a", headers=lines).status_code == 429
    assert statuses(post, "x-real-ip") == [503] * 3


def test_proxies_goes_by_the_peer_that_proxy_fix_has_replaced(cluster: FakeCluster, ending: ExitStack) -> None:
    client = {"nodes": ["http://fake"], "transport": cluster, "proxies": 0}
    app = sites.application("wsgi", client, {"a": [{"limit": "1/hour"}]}, lambda *_: (200, b""), ending)
    assert statuses(sites.caller("wsgi", ProxyFix(app), ending), "x-forwarded-for") == [200, 429, 429]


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
    ("command", "proxies", "expected"),
    [
        ([*GUNICORN, "test_proxies:served('wsgi')"], "", [503, 503, 503, 503]),
        ([*GUNICORN, "test_proxies:served('wsgi')"], "10.0.0.1", [200, 429, 200, 429]),
        ([*GUNICORN, "test_proxies:served_with_proxy_fix()"], "", [200, 429, 200, 429]),
        (UVICORN, "", [503, 503, 503, 503]),
        ([*UVICORN, "--forwarded-allow-ips", "*"], "", [200, 429, 200, 503]),
        ([*UVICORN, "--forwarded-allow-ips=*"], "1", [200, 429, 200, 429]),
    ],
    ids=["gunicorn", "gunicorn with proxies", "ProxyFix", "uvicorn", "uvicorn with a star", "uvicorn with a star and proxies"],
)
def test_a_proxy_on_a_unix_socket_must_be_trusted(
    command: list[str], proxies: str, expected: list[int], ending: ExitStack
) -> None:
    # The path of a socket must be short.
    path = f"{ending.enter_context(TemporaryDirectory(dir='/tmp'))}/app"
    with socket.create_server(path, family=socket.AF_UNIX) as listener:
        arguments = [sys.executable, "-m", *(part.format(listener.fileno()) for part in command)]
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path), "ONCEWARD_PROXIES": proxies}
        server = ending.enter_context(subprocess.Popen(arguments, pass_fds=[listener.fileno()], env=environment))
    ending.callback(server.terminate)
    http = ending.enter_context(httpx.Client(transport=httpx.HTTPTransport(uds=path), base_url="http://app", timeout=100))
    forged = {"x-forwarded-for": "198.51.100.66, 203.0.113.1"}
    assert [*statuses(http.post, "x-forwarded-for"), http.post("/a", headers=forged).status_code] == expected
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
    assert "ONCEWARD_PROXIES" in refused.json()["detail"]
    assert "ONCEWARD_PROXIES" in caplog.text


@every_adapter
def test_each_client_of_a_trusted_proxy_has_a_bucket(kind: str, site: Site, ending: ExitStack) -> None:
    trusting: Any = ProxyHeadersMiddleware if kind in sites.ASYNC else ProxyFix
    assert statuses(sites.caller(kind, trusting(site(limit="1/hour")), ending), "x-forwarded-for") == [200, 429, 200]


@every_adapter
def test_a_key_may_name_the_client_instead(kind: str, site: Site, ending: ExitStack) -> None:
    app = site(limit="1/hour", key=lambda request: address_key(request.headers.get("x-real-ip")))
    assert statuses(sites.caller(kind, app, ending), "x-real-ip") == [200, 429, 200]
