"""Lets 0.7.0 write small data directories at older formats, each with the data that one test of upgrades needs.

make_cases.py PROGRAM writes the archives that the folder `cases` lacks. An archive that exists never changes. PROGRAM
is the program of ec91e7c0, the last release that can run at these formats. scripts/upgrade-test builds it.
"""

import hmac
import json
import random
import signal
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from shutil import copytree
from typing import Any

from make import DAY_MS, KEY, OPENER, SECRET, Cluster, begin, check, until, write_archive

STRICT = {"on_unavailable": "deny", "timeout_ms": 2000}
FIXED = STRICT | {"rate": "1/h", "escrow": "off"}
NOBODY = "http://127.0.0.1:9"


def is_in_force(status: int, response: object) -> bool:
    assert status < 300, response
    return status != 202


def put(cluster: Cluster, path: str, body: dict[str, Any]) -> None:
    """Repeats a write until it is in force on every node."""
    until(lambda: is_in_force(*cluster.ask("PUT", path, body)))


def send(cluster: Cluster, host: str, target: str, headers: dict[str, str], body: str) -> bool:
    """Sends a request to a gate. An error status raises an OSError."""
    url = f"http://127.0.0.1:{cluster.ports[1][2]}{target}"
    with OPENER.open(urllib.request.Request(url, body.encode(), headers | {"host": host}), timeout=10) as response:
        return response.status == 200


def complete(cluster: Cluster, account: str, key: str, status: int, body: str) -> int:
    """Returns the fencing token."""
    token = cluster.do(*begin(key, account=account))["token"]
    completion = {"account": account, "key": key, "token": token, "response": {"status": status, "body": body}}
    cluster.do("POST", "/v1/idempotency/complete", completion)
    return token


class Upstream(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        body = f"stored for {self.path}".encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def gate_records(cluster: Cluster) -> None:
    with HTTPServer(("127.0.0.1", 0), Upstream) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cluster.end(signal.SIGTERM)
        cluster.upstream = f"http://127.0.0.1:{server.server_port}"
        cluster.start()
        routes = [{"path": "/**", "idempotency": {"on_lease_expiry": "hold"}}]
        gate = {"upstream": cluster.upstream, "account": "{header.x-api-key|hash}", "routes": routes}
        for name in ("old", "other"):
            put(cluster, f"/v1/gates/{name}", gate | {"hosts": [f"{name}.test"]})
        form = '--first\r\ncontent-disposition: form-data; name="file"; filename="a.txt"\r\n\r\ntext\r\n--first--\r\n'
        for key, target, content_type, body in [
            ("plain", "/pay?order=1", "text/plain", "1"),
            ("form", "/files", "multipart/form-data; boundary=first", form),
        ]:
            headers = {"x-api-key": "ann", "idempotency-key": key, "content-type": content_type}
            # The second request succeeds only once the record is complete.
            for _ in range(2):
                until(partial(send, cluster, "old.test", target, headers, body))
        server.shutdown()


def placement(cluster: Cluster) -> None:
    put(cluster, "/v1/policies/old", FIXED | {"burst": 100})
    for number in range(8):
        cluster.do(*check("old", f"key-{number}", 30))
        put(cluster, f"/v1/policies/replaced-{number}", STRICT | {"algorithm": "sliding_window", "rate": "2880/h"})


def policies(cluster: Cluster) -> None:
    put(cluster, "/v1/policies/tokens", STRICT | {"rate": "1/s"})
    put(cluster, "/v1/policies/rate", FIXED | {"burst": 5})
    cluster.do(*check("rate", "k", 2))


def reservation(cluster: Cluster) -> None:
    put(cluster, "/v1/policies/tokens", STRICT | {"algorithm": "calendar", "rate": "0/month", "overage": "unlimited"})
    for key, purchase in [("ann", "a"), ("bob", "a"), ("bob", "b")]:
        cluster.do("POST", f"/v1/limits/tokens/{key}/credits", {"id": purchase, "amount": 1000})
    items = [{"policy": "tokens", "key": "ann", "cost": 640}, {"policy": "tokens", "key": "bob", "cost": 1}]
    cluster.do("POST", "/v1/limits/check", {"checks": items, "request_id": "r", "lease_ms": DAY_MS})


def large_response(cluster: Cluster) -> dict[str, object]:
    return {"token": complete(cluster, "shop", "plain", 201, '{"name": "Zoë", "paid": true}' * 8_000)}


def large_payload(cluster: Cluster) -> None:
    """Nobody listens at the endpoint, so the delivery stays pending."""
    cluster.do("POST", "/api/v1/app", {"name": "Shop", "uid": "shop"})
    cluster.do("POST", "/api/v1/app/shop/endpoint", {"url": NOBODY, "uid": "main", "secret": SECRET})
    cluster.do("POST", "/api/v1/app/shop/msg", {"eventType": "t", "eventId": "old", "payload": {"text": "älter" * 100_000}})
    until(lambda: cluster.do("GET", "/api/v1/app/shop/attempt/endpoint/main")["data"])


def responses_in_tables(cluster: Cluster) -> None:
    for key in range(40):
        complete(cluster, f"a{key}", "k", 200, random.Random(key).randbytes(550).hex())
    # A start moves the write-ahead log into table files.
    cluster.end(signal.SIGTERM)
    cluster.start()


def put_routes(cluster: Cluster, name: str, routes: list[dict[str, Any]]) -> None:
    """Nobody listens at the upstream, so the events wait."""
    put(cluster, f"/v1/gates/{name}?force=true", {"upstream": NOBODY, "hosts": [f"{name}.test"], "routes": routes})


def stripe_routes(text: str) -> list[dict[str, Any]]:
    """Reads routes in the notation of tests/tests/black_box/receiving/edits.rs."""
    routes = []
    for route in text.split("; "):
        path, letters = route.split(" ")
        receive = {"provider": "stripe", "secrets": [f"whsec_{letter}" for letter in letters.split(",")]}
        routes.append({"path": path.rstrip("*"), "receive": receive | ({"inbox": "kept"} if path.endswith("*") else {})})
    return routes


def edit_with_waiting_event(cluster: Cluster, name: str, writes: list[str]) -> None:
    """Stores an event for /h/t that is signed with S after the first write."""
    put_routes(cluster, name, stripe_routes(writes[0]))
    now_s, event = int(time.time()), json.dumps({"id": "1", "type": "invoice.paid"})
    signature = hmac.digest(b"whsec_S", f"{now_s}.{event}".encode(), "sha256").hex()
    send(cluster, f"{name}.test", "/h/t", {"stripe-signature": f"t={now_s},v1={signature}"}, event)
    for write in writes[1:]:
        put_routes(cluster, name, stripe_routes(write))


def events_of_format_4(cluster: Cluster) -> None:
    for name, writes in {
        "unedited": ["/h/t S"],
        "unedited-wildcard": ["/h/{n}* S"],
        "rotated": ["/h/t* S", "/h/t* N"],
        "split": ["/h/{n}* S", "/h/d* D"],
    }.items():
        edit_with_waiting_event(cluster, name, writes)
    edit_with_waiting_event(cluster, "moved", ["/h/t S"])
    put_routes(cluster, "moved", [{"path": "/v", "receive": {"provider": "stripe", "inbox": "h-t", "secrets": ["whsec_N"]}}])


def events_of_format_5(cluster: Cluster) -> None:
    for name, writes in {
        "unedited": ["/h/{n}* S"],
        "respelled": ["/h/t* S", "/h/t/* N"],
        "renamed": ["/h/{n}* S", "/h/{id}* N"],
        "moved": ["/h/t* S", "/h/t* N", "/v* N"],
        "shared": ["/h/t* S,N; /b S", "/h/t* N; /b S"],
        "split": ["/h/{n}* S,D", "/h/{id}* D; /t S"],
        "split-and-rotated": ["/h/{n}* S,D", "/h/{id}* N; /t S"],
        "shadowed": ["/h/{n}* S,D", "/h/t T; /h/{n}* D"],
        "replaced": ["/h/t* S,D", "/d* D; /t T"],
    }.items():
        edit_with_waiting_event(cluster, name, writes)
    put_routes(cluster, "paddle", [{"path": "/hooks", "receive": {"provider": "paddle", "secrets": ["whsec_S", "whsec_D"]}}])
    now_s, event = int(time.time()), json.dumps({"event_id": "evt_1", "notification_id": "ntf_1"})
    signature = hmac.digest(b"whsec_S", f"{now_s}:{event}".encode(), "sha256").hex()
    send(cluster, "paddle.test", "/hooks?a", {"paddle-signature": f"ts={now_s};h1={signature}"}, event)


def events_of_format_8(cluster: Cluster) -> None:
    edit_with_waiting_event(cluster, "unedited", ["/h/t* S"])


@dataclass
class Case:
    format: int
    name: str
    # Stores the data, and returns what else the test needs to know.
    write: Callable[[Cluster], dict[str, object] | None]
    nodes: int = 1
    data_shards: int = 1
    ending: signal.Signals = signal.SIGKILL


CASES = [
    Case(2, "gate-records", gate_records),
    Case(2, "placement", placement, nodes=5, data_shards=4),
    Case(2, "policies", policies, data_shards=8),
    Case(4, "events", events_of_format_4),
    Case(4, "large-response", large_response, nodes=3),
    Case(4, "reservation", reservation, nodes=3),
    Case(5, "events", events_of_format_5),
    Case(5, "large-payload", large_payload, nodes=3),
    Case(5, "responses-in-tables", responses_in_tables, nodes=3, ending=signal.SIGTERM),
    Case(8, "events", events_of_format_8),
]


def make_case(program: Path, case: Case, archive: str, directory: Path) -> None:
    cluster = Cluster(program, directory, case.nodes, case.data_shards, case.format)
    try:
        cluster.run("init")
        cluster.start()
        until(lambda: {shard.get("format") for shard in cluster.do("GET", "/v1/cluster")["shards"]} - {None} == {case.format})
        expected = case.write(cluster) or {}
        expected["cluster_id"] = cluster.do("GET", "/v1/cluster")["cluster_id"]
    finally:
        cluster.end(case.ending)
    for node in cluster.ports:
        copytree(directory / str(node), directory / "kept" / str(node))
    expected |= {"made_unix_s": int(time.time()), "nodes": case.nodes, "data_shards": case.data_shards}
    write_archive(archive, directory / "kept", expected | {"key": KEY, "former_secret": SECRET})


if __name__ == "__main__":
    (Path(__file__).parent / "cases").mkdir(exist_ok=True)
    for case in CASES:
        archive = f"cases/format-{case.format}-{case.name}"
        if not (Path(__file__).parent / f"{archive}.tar.gz").exists():
            with tempfile.TemporaryDirectory() as temporary:
                make_case(Path(sys.argv[1]).resolve(), case, archive, Path(temporary))
