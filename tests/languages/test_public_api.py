"""Ordinary calls of a large public API are billed once, to the key that they name, as release 0.4.0 bills them.

The routes are those of Stripe's SDK for Node.js. The file uses nothing that 0.4.0 lacks, so `ONCEWARD_BIN` can name that
release.
"""

import json
import os
import re
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import cycle
from pathlib import Path

import httpx
import pytest

RESOURCES = Path(os.environ["ONCEWARD_SDK_JAVASCRIPT"], "node_modules/stripe/esm/resources")
# Most are also the start of another one, or of a route.
IDS = ["gpt-4.1", "gpt-4", "ann.lee", "ann", "ann@example.com", "ann@example", "acme.com", "acme", "search.v2", "a.json"]
ROUTES_MAX = 199


class Upstream(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")

    do_GET = do_POST = do_DELETE = answer


@pytest.fixture
def upstream():
    with ThreadingHTTPServer(("127.0.0.1", 0), Upstream) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def operations():
    """Returns the methods and paths, with literal segments before parameters. The last parameter is `{id}`."""
    source = "".join(file.read_text() for file in RESOURCES.rglob("*.js"))
    requests = re.findall(r"_makeRequest\('(\w+)', [`']([^`']+)", source)
    found = {(re.sub(r"\$\{.*?\}", "*", path), method) for method, path in requests}
    ordered = sorted(found, key=lambda it: (it[0].replace("*", "~"), it[1]))
    return [(method, "{id}".join(path.rsplit("*", 1))) for path, method in ordered]


def test_ordinary_calls_are_billed_once_to_the_key_that_they_name(node, upstream):
    everything = operations()
    assert len(everything) > 500
    policies = {"calls": {"algorithm": "calendar", "rate": "1000000000/month"}, "rate": {"rate": "1000000/day"}}
    for name, terms in policies.items():
        node.put(f"/v1/policies/{name}", json=terms | {"timeout_ms": 2000, "escrow": "off"}).raise_for_status()
    by_client = {"policy": "rate", "key": "{client}"}
    calls, expected, ids = [], Counter(), cycle(IDS)
    for start in range(0, len(everything), ROUTES_MAX):
        host, routes = f"api-{start}", []
        for cost, (method, path) in enumerate(everything[start : start + ROUTES_MAX], 1):
            keys = ["all", "{path.id}" if "{id}" in path else "{query.project}"]
            limits = [{"policy": "calls", "key": key, "cost": 1000 - cost} for key in keys]
            routes.append({"path": path, "methods": [method], "limits": [*limits, by_client]})
            for name in next(ids), *["search.v2"][: path.endswith("{id}")]:
                body = json.dumps({"project": next(ids), "name": "café"}) if method == "POST" else None
                calls.append((host, method, f"{path.replace('*', next(ids)).replace('{id}', name)}?project={name}", body))
                expected.update({"all": 1000 - cost, name: 1000 - cost})
        routes.append({"path": "/**", "limits": [by_client]})
        node.put(f"/v1/gates/{host}", json={"hosts": [host], "upstream": upstream, "routes": routes}).raise_for_status()

    url = os.environ["GATES"].split()[0]
    with httpx.Client(base_url=url, timeout=100, trust_env=False) as gate, ThreadPoolExecutor(8) as pool:

        def status(call):
            host, method, target, body = call
            headers = {"host": host, "content-type": "application/json"}
            return gate.request(method, target, content=body, headers=headers).status_code

        assert [call for call, got in zip(calls, pool.map(status, calls), strict=True) if got != 200] == []
    used = {key: node.get(f"/v1/limits/calls/{key}").json()["used"] for key in [*expected, "a", "search"]}
    assert Counter(used) == expected
