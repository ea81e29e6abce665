"""The default key of a limit behind a proxy."""

import json
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx
import pytest
import sites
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
