"""The names, types and label names of metrics.

A metric with labels appears only when it has a value, so a cluster first gets one request of each kind."""

import contextlib
import http.server
import json
import re
import socket
import socketserver
import threading
import time

import cluster
import records
import setting_cases

FILE = "metrics.json"


def record(program, directory):
    records.write(directory / FILE, describe(program), depth=1)


def compare(program, directories):
    today = describe(program)
    return [breaks(records.read(directory / FILE), today) for directory in directories]


def breaks(old, new):
    for name, metric in old.items():
        if name not in new:
            yield f"{name}: vanished"
            continue
        if new[name]["type"] != metric["type"]:
            yield f"{name}: the type changed from {metric['type']} to {new[name]['type']}"
        yield from (f"{name}: the label {label} vanished" for label in metric["labels"] if label not in new[name]["labels"])


def parse(text):
    """Describes each series by the name that a query uses, such as `onceward_checks_total`."""
    series, kind = {}, None
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            kind = line.split()[3]
        elif line and not line.startswith("#"):
            labels = set(re.findall(r'(\w+)="(?:[^"\\]|\\.)*"', line))
            # A label counts only if every sample of the series has it.
            metric = series.setdefault(re.match(r"[\w:]+", line)[0], {"type": kind, "labels": labels})
            metric["labels"] = sorted(labels.intersection(metric["labels"]))
    return series


def describe(program):
    sections = setting_cases.names_in(program, ())
    listeners = {name: port for name, port in [("gates", cluster.GATE_PORT), ("envoy", cluster.ENVOY_PORT)] if name in sections}
    with cluster.start(program, 3, listeners.items()) as nodes:
        use_keys_and_webhooks()
        if "gates" in listeners:
            # There is no gate, and the refusal is counted.
            cluster.request("GET", "/", port=cluster.GATE_PORT)
        if "/inboxes" in cluster.call("GET", "/openapi.json"):
            with empty_api() as upstream:
                use_gates(upstream)
        if "envoy" in listeners:
            ask_as_envoy()
        of_leaders = parse(use_inboxes()) if "/wake" in cluster.call("GET", "/openapi.json") else {}
        if "would_refuse" in cluster.call("GET", "/openapi.json"):
            use_shadow()
        check_limits(others=nodes[1:])
        return of_leaders | parse(cluster.call("GET", "/metrics"))


def use_keys_and_webhooks():
    key = {"account": "ann", "key": "order"}
    lease = cluster.call("POST", "/v1/idempotency/begin", key | {"fingerprint": "f", "attempt_id": "a", "lease_ms": 300_000})
    cluster.call("POST", "/v1/idempotency/complete", key | {"token": json.loads(lease)["token"], "response": {"status": 200}})
    cluster.call("PUT", "/api/v1/app/ann", {"name": "Ann", "uid": "ann"})
    cluster.call("POST", "/api/v1/app/ann/msg", {"eventType": "order.paid", "payload": {"order": 1}})


@contextlib.contextmanager
def empty_api():
    """Yields the URL of a server that answers every GET with an empty 200."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(b"HTTP/1.0 200 OK\r\ncontent-length: 0\r\n\r\n")

    with socketserver.TCPServer((cluster.HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://{cluster.HOST}:{server.server_address[1]}"
        server.shutdown()


def use_gates(upstream):
    """Lets gates miss a cost, refuse a webhook, and ask who calls."""
    cluster.call("PUT", "/v1/policies/paid", {"rate": "1000/s", "timeout_ms": 2000})
    by_account = {"policy": "paid", "key": "{account}"}
    gates = {
        "paid": {"routes": [{"path": "/**", "limits": [{"policy": "paid", "key": "ann", "settle": "header"}]}]},
        "inbox": {"routes": [{"path": "/call", "receive": {"provider": "github", "secrets": ["a secret"]}}]},
        "asking": {"identify": {"url": upstream}, "routes": [{"path": "/**", "limits": [by_account]}]},
    }
    for name, gate in gates.items():
        host = f"{name}.localhost"
        cluster.call("PUT", f"/v1/gates/{name}", gate | {"upstream": upstream, "hosts": [host]}, lambda status, _: status == 200)
        method = "POST" if name == "inbox" else "GET"
        cluster.request(method, "/call", port=cluster.GATE_PORT, headers={"host": host, "authorization": "Bearer key"})


def use_inboxes():
    """Lets an event wait in an inbox, and returns the metrics of the node that leads its shard."""
    route = {"path": "/bot", "receive": {"provider": "telegram", "secrets": ["the-token-of-the-bot"]}}
    gate = {"upstream": f"http://{cluster.HOST}:9", "hosts": ["bot.localhost"], "routes": [route]}
    cluster.call("PUT", "/v1/gates/bot", gate, lambda status, _: status == 200)
    headers = {"host": "bot.localhost", "x-telegram-bot-api-secret-token": "the-token-of-the-bot"}
    for turn in range(cluster.TIMEOUT_S * 10):
        cluster.request("POST", "/bot", {"update_id": 1}, port=cluster.GATE_PORT, headers=headers)
        _, text = cluster.request("GET", "/metrics", port=cluster.HTTP_PORT + turn % 3)
        if "onceward_inbox_waiting_events{" in text:
            return text
        time.sleep(0.1)
    return ""


def use_shadow():
    cluster.call("PUT", "/v1/policies/shadow", {"rate": "1/s", "shadow": True})
    check = ("POST", "/v1/limits/check", {"checks": [{"policy": "shadow", "key": "ann"}]})
    cluster.call(*check, until=lambda status, text: "would_refuse" in text)


def check_limits(others):
    """Checks a limit with a quorum. Then it kills the other nodes, so that `on_unavailable` decides."""
    cluster.call("PUT", "/v1/policies/api", {"rate": "1000/s", "burst": 1000, "on_unavailable": "allow", "escrow": "off"})
    check = ("POST", "/v1/limits/check", {"checks": [{"policy": "api", "key": "ann"}]})
    cluster.call(*check)
    cluster.kill(others)
    cluster.call(*check, until=lambda status, text: status == 200 and json.loads(text)["results"][0].get("degraded"))


def ask_as_envoy():
    """Asks over gRPC about an unknown domain, and waits for the head of the response. The frames are those of RFC 9113."""
    data, headers, own_settings, end_stream, end_headers = 0, 1, 4, 1, 4

    def frame(kind, flags, stream, payload):
        return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload

    def literal(text):
        return bytes([len(text)]) + text.encode()

    def member(number, content):
        return bytes([number << 3 | 2, len(content)]) + content

    # In Protocol Buffers: the domain, and one descriptor with one entry.
    question = member(1, b"api") + member(2, member(1, member(1, b"key") + member(2, b"value")))
    message = len(question).to_bytes(5, "big") + question
    fields = {
        ":method": "POST",
        ":scheme": "http",
        ":authority": cluster.HOST,
        ":path": "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit",
        "content-type": "application/grpc",
    }
    head = b"".join(b"\0" + literal(name) + literal(value) for name, value in fields.items())
    with socket.create_connection((cluster.HOST, cluster.ENVOY_PORT + 1), cluster.TIMEOUT_S) as connection:
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(own_settings, 0, 0, b""))
        connection.sendall(frame(headers, end_headers, 1, head) + frame(data, end_stream, 1, message))
        with connection.makefile("rb") as received:
            while (start := received.read(9)) and start[3] != headers:
                received.read(int.from_bytes(start[:3], "big"))
