"""Lets a released program write the data directories of three nodes, which later builds must open.

make.py PROGRAM NAME writes NAME-stopped.tar.gz and NAME-killed.tar.gz beside this file. Each has the directories 1, 2
and 3, and expected.json: what the same program answers when it starts on a copy of them. A program that takes backups
also writes NAME-backup.tar.gz, with the directory backup, and with what it answers after it has restored that.
"""

import hmac
import itertools
import json
import random
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from shutil import copytree, rmtree

SECRET = "whsec_cmF3LXNpZ25pbmcta2V5LTI0LWJ5dGVz"
KEY = "the key that encrypts the secrets of endpoints"
DAY_MS = 86_400_000
YEAR_MS = 365 * DAY_MS
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


class Cluster:
    def __init__(self, program: Path, directory: Path, nodes: int = 3, data_shards: int = 2, max_format: int | None = None):
        self.program, self.directory, self.processes = program, directory, []
        self.data_shards, self.max_format = data_shards, max_format
        self.ports = {node: (free_port(), free_port(), free_port()) for node in range(1, nodes + 1)}
        self.upstream = "http://127.0.0.1:9"
        settings = subprocess.check_output([program, "config", "check"])
        self.has_gates, self.has_format_3 = b"[gates]" in settings, b"[backup]" in settings
        self.has_format_4 = b"inbox" in subprocess.check_output([program, "--help"])
        self.has_format_5 = self.has_format_4 and b"wake" in subprocess.check_output([program, "inbox", "--help"])
        self.has_format_6 = self.has_format_5 and b"--no-restart" in subprocess.check_output([program, "dev", "--help"])
        self.has_format_7 = b"self_healing" in settings
        self.has_format_8 = self.has_format_7 and b"bans" in subprocess.check_output([program, "limit", "--help"])
        self.has_format_9 = self.has_format_8 and b"release" in subprocess.check_output([program, "key", "--help"])

    def command(self, name, node):
        http, peer, gate = self.ports[node]
        nodes = "".join(
            f'[[cluster.nodes]]\nid = {other}\nhttp_address = "127.0.0.1:{ports[0]}"\n'
            f'peer_address = "127.0.0.1:{ports[1]}"\n'
            for other, ports in self.ports.items()
        )
        gates = f'gates = {{ listen = "127.0.0.1:{gate}", upstreams = ["{self.upstream}"] }}\n' if self.has_gates else ""
        keys = f'webhooks.keys = [{{ id = 1, secret = "{KEY}" }}]\n' if self.has_format_3 else ""
        max_format = f", max_format = {self.max_format}" if self.max_format else ""
        file = self.directory / f"{node}.toml"
        file.write_text(
            f'node = {{ id = {node}, data_dir = "{node}"{max_format} }}\nhttp.listen = "127.0.0.1:{http}"\n'
            f'peers = {{ listen = "127.0.0.1:{peer}", secret = "a secret of these three nodes" }}\n'
            'webhooks.allow_private = ["127.0.0.0/8"]\nwebhooks.retry_schedule_ms = [3600000, 3600000]\n'
            f'{keys}{gates}storage.min_free_bytes = 0\nlog.level = "error"\n[cluster]\ndata_shards = {self.data_shards}\n{nodes}'
        )
        return [self.program, name, "--config", file]

    def run(self, name, *arguments):
        subprocess.run([*self.command(name, 1), *arguments], cwd=self.directory, check=True, stdout=subprocess.DEVNULL)

    def start(self):
        self.processes = [subprocess.Popen(self.command("start", node), cwd=self.directory) for node in self.ports]
        for node in self.ports:
            until(lambda node=node: self.ask("GET", "/readyz", node=node) is not None)

    def end(self, how):
        for process in self.processes:
            process.send_signal(how)
        for process in self.processes:
            process.wait()

    def ask(self, method, path, body=None, key=None, node=1):
        headers = {"content-type": "application/json"} | ({"idempotency-key": key} if key else {})
        # A repeated call must have the same bytes, so these are the bytes that the test writes.
        text = json.dumps(body, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
        data = None if body is None else text.encode()
        url = f"http://127.0.0.1:{self.ports[node][0]}{path}"
        try:
            with OPENER.open(urllib.request.Request(url, data, headers, method=method), timeout=10) as answer:
                if answer.headers.get_content_type() == "application/x-ndjson":
                    return answer.status, [json.loads(line) for line in answer]
                return answer.status, json.loads(answer.read() or "null")
        except urllib.error.HTTPError as error:
            if error.code >= 500:
                raise
            return error.code, json.loads(error.read())

    def do(self, method, path, *more, **options):
        # Some of these policies and gates have a hazard on purpose.
        is_forced = self.has_format_9 and method == "PUT" and path.startswith(("/v1/policies/", "/v1/gates/"))
        request = (method, f"{path}?force=true" if is_forced else path, *more)
        status, answer = self.ask(*request, **options)
        while (method, status) == ("PUT", 202):
            # A policy or a gate is not in force on every node yet.
            status, answer = self.ask(*request, **options)
        assert status < 300, (request, answer)
        return answer


def until(holds):
    end = time.monotonic() + 60
    while True:
        try:
            if holds():
                return
        except OSError:
            pass
        assert time.monotonic() < end
        time.sleep(0.05)


def check(policy, key, cost, **more):
    return "POST", "/v1/limits/check", {"checks": [{"policy": policy, "key": key, "cost": cost}], **more}


def peek(policy, key):
    return check(policy, key, 0, mode="peek")


def limits(cluster):
    exact = {"rate": "1/365d", "escrow": "off", "timeout_ms": 2000, "on_unavailable": "deny"}
    overrides = {"big": {"rate": "1/365d", "burst": 500}, "bad": "deny"}
    cluster.do("PUT", "/v1/policies/api", exact | {"burst": 50})
    cluster.do(*check("api", "before-the-change", 45))
    cluster.do("PUT", "/v1/policies/api", exact | {"burst": 100, "overrides": overrides, "exempt": ["internal-*"]})
    cluster.do("PUT", "/v1/policies/window", exact | {"rate": "20/365d", "algorithm": "sliding_window"})
    for policy, key, cost in [("api", "ann", 7), ("api", "big", 300), ("window", "ann", 3)]:
        cluster.do(*check(policy, key, cost))
    several = [{"policy": "api", "key": f"several-{n}", "cost": 2} for n in range(4)]
    cluster.do("POST", "/v1/limits/check", {"checks": several})
    keys = ["before-the-change", "ann", "big", "bad", "internal-1", "several-0", "several-3"]
    return [("GET", "/v1/policies"), peek("window", "ann")] + [peek("api", key) for key in keys]


def begin(key, **more):
    return "POST", "/v1/idempotency/begin", {"account": "shop", "key": key, "fingerprint": "f", "ttl_ms": YEAR_MS, **more}


def payment(cluster, key, **more):
    token = cluster.do(*begin(key))["token"]
    response = {"status": 201, "headers": {"x-paid": "yes"}, "body": f"paid {key} \u2013 ü"}
    completion = {"account": "shop", "key": key, "token": token, "response": response, **more}
    cluster.do("POST", "/v1/idempotency/complete", completion)
    return [begin(key), ("GET", f"/v1/idempotency/shop/{key}")]


def publish(cluster, app, payload):
    message = cluster.do("POST", f"/api/v1/app/{app}/msg", {"eventType": "order.paid", "payload": payload})
    return f"/api/v1/app/{app}/msg/{message['id']}"


def application(cluster, uid, **more):
    """Nobody listens at the endpoint, so its deliveries stay pending."""
    cluster.do("POST", "/api/v1/app", {"name": uid.title(), "uid": uid, "metadata": {"plan": "pro"}})
    endpoint = {"url": "http://127.0.0.1:9/hook", "uid": "main", "secret": SECRET, **more}
    create = ("POST", f"/api/v1/app/{uid}/endpoint", endpoint, "made-once")
    cluster.do(*create)
    cluster.do("PUT", f"/api/v1/app/{uid}/endpoint/main/headers", {"headers": {"x-team": "orders"}})
    paths = ["", "/endpoint", "/endpoint/main/secret", "/endpoint/main/headers"]
    return [create] + [("GET", f"/api/v1/app/{uid}{path}") for path in paths]


def webhooks(cluster):
    schemas = {"1": {"type": "object"}}
    event_type = ("POST", "/api/v1/event-type", {"name": "order.paid", "description": "Paid", "schemas": schemas}, "type")
    cluster.do(*event_type)
    operational = "/api/v1/operational-webhook/endpoint"
    cluster.do("POST", operational, {"url": "http://127.0.0.1:9/operations"})
    reads = [event_type, ("GET", "/api/v1/event-type?with_content=true"), ("GET", operational)]
    reads += application(cluster, "shop", filterTypes=["order.paid"]) + application(cluster, "busy")
    cluster.do("POST", "/api/v1/app/shop/endpoint/main/secret/rotate", {})
    first = ("POST", "/api/v1/app/shop/msg", {"eventType": "order.paid", "eventId": "e1", "payload": {"n": 1}}, "sent")
    cluster.do(*first)
    publish(cluster, "shop", {"n": 2})
    reads += payment(cluster, "with-message", messages=[{"eventType": "order.paid", "payload": {"n": 3}}])
    attempts = "/api/v1/app/shop/attempt/endpoint/main"
    until(lambda: len(cluster.do("GET", attempts)["data"]) == 3)
    application(cluster, "gone")
    cluster.do("DELETE", "/api/v1/app/gone")
    return [*reads, first, ("GET", attempts), ("GET", "/api/v1/app/shop/msg"), ("GET", "/api/v1/app/gone")]


def gates(cluster):
    if not cluster.has_gates:
        return []
    routes = [{"path": "/**", "limits": [{"policy": "api", "key": "{client}"}]}]
    cluster.do("PUT", "/v1/gates/api", {"upstream": "http://127.0.0.1:9", "routes": routes})
    return [("GET", "/v1/gates/api"), *application(cluster, "ordered", ordering="fifo")]


def lease(name, request_id, policy, key, cost=None, **more):
    item = {"policy": policy, "key": key} | ({} if cost is None else {"cost": cost})
    return "POST", f"/v1/limits/{name}", {"checks": [item], "request_id": request_id, **more}


def plans(cluster):
    """No answer depends on the time, as long as the month and the leases last."""
    policies = {
        "tiers": {"rate": "1/365d", "burst": 10, "plans": {"pro": {"rate": "1/365d", "burst": 90}, "unpaid": "deny"}},
        "monthly": {"algorithm": "calendar", "rate": "100/month", "plans": {"pro": {"rate": "900/month"}}},
        "budget": {"algorithm": "calendar", "rate": "50/month", "time_zone": "Europe/Berlin", "notify_at": [50, 100]},
        "slots": {"algorithm": "concurrency", "limit": 2, "plans": {"pro": {"limit": 5}}},
    }
    for name, policy in policies.items():
        cluster.do("PUT", f"/v1/policies/{name}", policy | {"timeout_ms": 2000, "on_unavailable": "deny"})
    assignments = [{"key": "ann", "plan": "pro"}, {"key": "bob", "plan": "unpaid"}]
    cluster.do("POST", "/v1/policies/tiers/assignments", {"assignments": assignments})
    cluster.do("PUT", "/v1/limits/monthly/ann", {"plan": "pro", "anchor": "2026-01-15"})
    for policy, key, cost in [("tiers", "ann", 40), ("monthly", "ann", 300), ("monthly", "bob", 7)]:
        cluster.do(*check(policy, key, cost))
    cluster.do("POST", "/v1/limits/check", {"checks": [{"policy": "tiers", "key": "cy", "plan": "pro", "cost": 30}]})
    cluster.do("POST", "/v1/limits/check", {"checks": [{"rate": "20/365d", "key": "ann", "cost": 4}]})
    for request_id, policy, key, cost, lease_ms in [
        ("open", "budget", "ann", 10, DAY_MS),
        ("expired", "budget", "bob", 10, 100),
        ("in-debt", "budget", "cy", 10, DAY_MS),
        ("in-debt", "tiers", "dee", 5, DAY_MS),
        ("first", "slots", "ann", 1, DAY_MS),
        ("second", "slots", "ann", 1, DAY_MS),
    ]:
        cluster.do(*lease("check", request_id, policy, key, cost, lease_ms=lease_ms))
    cluster.do(*lease("settle", "in-debt", "budget", "cy", 70))
    cluster.do(*lease("settle", "in-debt", "tiers", "dee", 25))
    used = ["tiers/ann", "tiers/cy?plan=pro", "tiers/dee", "monthly/ann", "monthly/bob", "slots/ann"]
    return [
        *[("GET", f"/v1/limits/{name}") for name in [*used, "budget/ann", "budget/bob", "budget/cy"]],
        *[("GET", f"/v1/policies/{policy}/assignments") for policy in ("tiers", "monthly")],
        peek("tiers", "bob"),
        ("POST", "/v1/limits/check", {"checks": [{"rate": "20/365d", "key": "ann"}]}),
        check("monthly", "ann", 5),
        lease("settle", "open", "budget", "ann", 4),
        lease("settle", "expired", "budget", "bob", 12),
        lease("extend", "first", "slots", "ann", lease_ms=DAY_MS),
        lease("settle", "second", "slots", "ann"),
    ]


def format_3(cluster):
    if not cluster.has_format_3:
        return []
    reads = [("GET", "/v1/audit?limit=20"), *plans(cluster)]
    limits = [
        {"policy": "tiers", "key": "{account}", "plan": "pro"},
        {"policy": "budget", "key": "{account}", "cost": 10, "settle": "openai", "counts": [200]},
    ]
    gate = {
        "upstreams": ["http://127.0.0.1:9"],
        "host_header": "upstream",
        "hosts": ["*.example.com"],
        "cors_origins": ["*"],
        "account": "{header.x-api-key|hash}",
        "routes": [{"path": "/**", "limits": limits, "connect_timeout_ms": 700, "timeout_ms": 9000, "idle_timeout_ms": 800}],
    }
    cluster.do("PUT", "/v1/gates/paid", gate)
    cluster.do("POST", "/api/v1/app", {"name": "Any account", "uid": "auth0|123"})
    application(cluster, "resent")
    message = publish(cluster, "resent", {})
    attempts = ("GET", "/api/v1/app/resent/attempt/endpoint/main")
    until(lambda: len(cluster.do(*attempts)["data"]) == 1)
    cluster.do("POST", f"{message}/endpoint/main/resend")
    until(lambda: len(cluster.do(*attempts)["data"]) == 2)
    # Its leaders answer these checks from memory, so the directories have what they may admit ahead of the log.
    cluster.do("PUT", "/v1/policies/ahead", {"rate": "100/min"})
    for key in range(4):
        cluster.do(*check("ahead", f"key-{key}", 3))
    return [*reads, attempts, ("GET", "/v1/gates/paid"), ("GET", "/api/v1/app/auth0%7C123")]


def billing(cluster):
    """The day of `ended` is over two seconds after its charge, so the directories have a final period."""
    policy = {"algorithm": "calendar", "keep_periods": 3, "overage": 50, "timeout_ms": 2000, "on_unavailable": "deny"}
    cluster.do("PUT", "/v1/policies/billed", policy | {"rate": "100/month"})
    cluster.do("PUT", "/v1/policies/daily", policy | {"rate": "10/day"})
    anchor = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 3 - DAY_MS // 1000))
    cluster.do("PUT", "/v1/limits/daily/ended", {"anchor": anchor})
    cluster.do(*check("daily", "ended", 14))
    purchases = [("POST", f"/v1/limits/billed/{key}/credits", {"id": "pi_1", "amount": 30}) for key in ("ann", "bob")]
    for purchase in purchases:
        cluster.do(*purchase)
    cluster.do(*check("billed", "ann", 140))
    cluster.do(*lease("check", "open", "billed", "bob", 110, lease_ms=DAY_MS))
    items = [{"policy": "billed", "key": f"several-{n}", "cost": 2} for n in range(4)]
    cluster.do("POST", "/v1/limits/check", {"checks": items, "request_id": "several"})
    ended = ("GET", "/v1/limits/daily/ended/periods")
    until(lambda: any(period["final"] for period in cluster.do(*ended)["data"]))
    keys = ["ann", "bob", "several-0", "several-3"]
    reads = [("GET", f"/v1/limits/billed/{key}{part}") for key in keys for part in ("", "/periods")]
    return [*purchases, lease("settle", "open", "billed", "bob", 105), ended, *reads]


def receive(cluster, host, event, secret=SECRET):
    signature = "sha256=" + hmac.digest(secret.encode(), event.encode(), "sha256").hex()
    headers = {"host": host, "x-github-delivery": event, "x-hub-signature-256": signature}
    OPENER.open(urllib.request.Request(f"http://127.0.0.1:{cluster.ports[1][2]}/hooks", event.encode(), headers)).close()


def put_receiving_gate(cluster, name, **secrets):
    """Nobody listens at the upstream, so the events wait."""
    route = {"path": "/hooks", "receive": {"provider": "github", **secrets}}
    cluster.do("PUT", f"/v1/gates/{name}", {"upstream": "http://127.0.0.1:9", "hosts": [f"{name}.test"], "routes": [route]})


def inboxes(cluster):
    put_receiving_gate(cluster, "hooks", secrets=[SECRET])
    for event in ("first", "second"):
        receive(cluster, "hooks.test", event)
    return [("GET", "/v1/gates/hooks")]


def format_4(cluster):
    if not cluster.has_format_4:
        return []
    reads = billing(cluster) + inboxes(cluster)
    estimate = {"from": ["{body.max_tokens}"], "min": 1, "max": 90}
    limit = {"policy": "billed", "key": "{account}", "settle": "openai", "estimate": estimate, "include_usage": False}
    gate = {
        "upstream": "http://127.0.0.1:9",
        "hosts": ["asking.test"],
        "identify": {"url": "http://127.0.0.1:9/who", "cache_ms": 700},
        "routes": [{"path": "/**", "limits": [limit], "read_on_ms": 300}],
    }
    cluster.do("PUT", "/v1/gates/asking", gate)
    return [*reads, ("GET", "/v1/gates/asking")]


def purchases(cluster):
    """Reservations are open across a purchase and a revocation, and a deleted policy has a successor."""
    policy = {"algorithm": "calendar", "rate": "100/month", "keep_periods": 3, "overage": 50, "timeout_ms": 2000}
    for name in ("prepaid", "deleted"):
        cluster.do("PUT", f"/v1/policies/{name}", policy | {"notify_below": 10})
        for purchase in [{"id": "pi_2", "amount": 30}, {"id": "pi_1", "amount": 20, "expires_at": "2099-01-01T00:00:00Z"}]:
            cluster.do("POST", f"/v1/limits/{name}/ann/credits", purchase)
        cluster.do(*check(name, "ann", 125))
    cluster.do("DELETE", "/v1/limits/prepaid/ann/credits/pi_2")
    for key, lease_ms in [("bob", DAY_MS), ("cy", 100)]:
        item = {"policy": "prepaid", "key": key, "cost": 120, "cost_if_expired": 7}
        cluster.do("POST", "/v1/limits/check", {"checks": [item], "request_id": "open", "lease_ms": lease_ms})
    cluster.do("POST", "/v1/limits/prepaid/bob/credits", {"id": "pi_3", "amount": 40})
    cluster.do(*check("prepaid", "bob", 15))
    cluster.do("DELETE", "/v1/policies/deleted")
    cluster.do("PUT", "/v1/policies/deleted", policy)
    cluster.do(*check("deleted", "ann", 3))
    cluster.do("PUT", "/v1/configuration/owners/policies/prepaid", {"owner": "billing"})
    deleted = ("GET", "/v1/policies/deleted/deleted")
    counters = ["prepaid/ann", "prepaid/bob", "prepaid/cy", "deleted/ann"]
    reads = [("GET", f"/v1/limits/{name}{part}") for name in counters for part in ("", "/credits", "/periods")]
    restore = ("POST", f"{deleted[1]}/{cluster.do(*deleted)['deleted'][0]['id']}/restore", {})
    return [*reads, deleted, lease("settle", "open", "prepaid", "bob", 60), restore, *reads]


def format_5(cluster):
    if not cluster.has_format_5:
        return []
    reads = purchases(cluster) + payment(cluster, "compressed", response={"status": 200, "body": "large " * 500})
    application(cluster, "settled")
    cluster.do(*begin("late", account="settled", lease_ms=1000, on_lease_expiry="hold"))
    settlement = {"account": "settled", "key": "late", "response": {"status": 201}}
    messages = [{"eventType": "order.paid", "payload": {}}]
    until(lambda: cluster.ask("POST", "/v1/idempotency/settle", settlement | {"messages": messages})[0] == 200)
    guesses = {"policy": "api", "key": "{body.user|nfkc}", "resets": [302]}
    routes = [
        {"path": "/login", "limits": [guesses, {"policy": "window", "key": "{client}"}]},
        {"path": "/bots/{name}", "receive": {"provider": "telegram", "secrets": ["the-token-of-the-bot"]}},
        {"path": "/**", "limits": [{"policy": "prepaid", "key": "{client}", "settle": "openai", "background": False}]},
    ]
    cluster.do("PUT", "/v1/gates/logins", {"upstream": "http://127.0.0.1:9", "hosts": ["logins.test"], "routes": routes})
    return [*reads, begin("late", account="settled"), ("GET", "/api/v1/app/settled/msg"), ("GET", "/v1/gates/logins")]


def format_6(cluster):
    """Stores large values, an exempt range, a purged policy and rotated secrets. `purchases` has left a journal."""
    if not cluster.has_format_6:
        return []
    # Even compressed, this is large enough for a blob file.
    large = random.Random(6).randbytes(2000).hex() * 3
    application(cluster, "large")
    reads = [("GET", publish(cluster, "large", {"text": large}))]
    reads += payment(cluster, "in-a-blob", response={"status": 200, "body": large})
    # A start moves the write-ahead log into table and blob files.
    cluster.end(signal.SIGTERM)
    cluster.start()
    reads += payment(cluster, "in-the-log", response={"status": 200, "body": large})
    cluster.do("PUT", "/v1/policies/ranges", {"rate": "1/365d", "exempt": ["10.0.0.0/8"], "timeout_ms": 2000})
    quota = {"algorithm": "calendar", "rate": "100/month", "keep_periods": 3, "timeout_ms": 2000}
    for cost, query in [(5, "?purge=true"), (6, "")]:
        cluster.do("PUT", "/v1/policies/reused", quota)
        cluster.do("PUT", "/v1/configuration/owners/policies/reused", {"owner": "billing"})
        cluster.do(*check("reused", "ann", cost))
        cluster.do("DELETE", f"/v1/policies/reused{query}")
    cluster.do("PUT", "/v1/policies/reused", quota)
    old, new, last = (f"the {age} secret of the route" for age in ("old", "new", "last"))
    put_receiving_gate(cluster, "rotated", secrets=[old, new], successors=[{"secret": old, "successor": new}])
    receive(cluster, "rotated.test", "before", old)
    put_receiving_gate(cluster, "rotated", secrets=[last])
    receive(cluster, "rotated.test", "after", last)
    month = time.strftime("%Y-%m", time.gmtime())
    paths = ["policies/reused/deleted", f"policies/reused/periods?period={month}", "gates/rotated"]
    return [*reads, *[check("ranges", "10.1.2.3", 1)] * 2, *[("GET", f"/v1/{path}") for path in paths]]


def format_7(cluster):
    """Stores a shadow, both kinds of bans, the options of endpoints, counts of deliveries, and a gate's readings."""
    if not cluster.has_format_7:
        return []
    rate = {"rate": "1/365d", "burst": 2, "timeout_ms": 2000}
    cluster.do("PUT", "/v1/policies/shadow", rate | {"shadow": True})
    cluster.do("PUT", "/v1/policies/banning", rate | {"ban_ms": 30 * DAY_MS})
    for _ in range(3):
        cluster.ask(*check("shadow", "ann", 1))
        cluster.ask(*check("banning", "ann", 1))
    cluster.do("PUT", "/v1/limits/banning/bob/ban", {"ban_ms": 30 * DAY_MS})
    oauth = {"tokenUrl": "http://127.0.0.1:9/token", "clientId": "shop", "clientSecret": "s3cret", "scopes": ["events"]}
    reads = application(cluster, "shaped", filter={"n": {"$gte": 2}}, template={"text": "Order {payload.n}"}, oauth=oauth)
    reads += application(cluster, "chat", preset="slack")
    for n in range(4):
        publish(cluster, "shaped", {"n": n})
    until(lambda: len(cluster.do("GET", "/api/v1/app/shaped/attempt/endpoint/main")["data"]) == 2)
    limits = [{"policy": "banning", "key": "{path.id|stem}:{client}"}, {"policy": "shadow", "key": "{client}"}]
    for name, options in [("rails", {"paths": "rails"}), ("literal", {"guesses": False})]:
        gate = {"upstream": "http://127.0.0.1:9", "hosts": [f"{name}.test"], "routes": [{"path": "/{id}", "limits": limits}]}
        cluster.do("PUT", f"/v1/gates/{name}", gate | options)
    paths = ["limits/shadow/ann", "limits/banning/ann", "limits/banning/bob", "gates/rails", "gates/literal"]
    stats = ("GET", "/api/v1/app/shaped/endpoint/main/stats")
    return [*reads, stats, check("banning", "bob", 1), *[("GET", f"/v1/{path}") for path in paths]]


def format_8(cluster):
    """Stores a retired attempt, a second signature, and a gate's key header and refusal. `format_7` has left bans."""
    if not cluster.has_format_8:
        return []
    token = cluster.do(*begin("retired", attempt_id="first"))["token"]
    cluster.do("POST", "/v1/idempotency/abandon", {"account": "shop", "key": "retired", "token": token, "retire": True})
    cluster.do(*begin("lapsed", lease_ms=100))
    oauth = {"tokenUrl": "http://127.0.0.1:9/token", "clientId": "shop", "clientSecret": "s3cret", "resource": "urn:events"}
    reads = application(cluster, "signed", secondSignature={"provider": "github", "secret": "their-secret"})
    reads += application(cluster, "authorized", oauth=oauth)
    route = {"path": "/**", "idempotency": {"on_lease_expiry": "takeover"}}
    gate = {"upstream": "http://127.0.0.1:9", "hosts": ["contract.test"], "account": "{header.x-user}", "routes": [route]}
    cluster.do("PUT", "/v1/gates/contract", gate | {"key_header": "X-Key", "refusal": {"wait": "{refusal.retry_after}"}})
    paths = ["gates/contract", "idempotency/shop/lapsed", "bans?policy=banning"]
    return [*reads, begin("retired", attempt_id="first"), *[("GET", f"/v1/{path}") for path in paths]]


def held_keys(cluster):
    """Each key is read in the state that a command of format 9 has left it in."""
    cluster.do(*begin("abandoned", attempt_id="first"))
    cluster.do("POST", "/v1/idempotency/abandon", {"account": "shop", "key": "abandoned", "attempt_id": "first"})
    for key in ("held", "released"):
        cluster.do(*begin(key, lease_ms=100, on_lease_expiry="takeover"))
        until(lambda key=key: cluster.ask(*begin(key, on_lease_expiry="hold"))[1].get("code") == "indeterminate")
    cluster.do("POST", "/v1/idempotency/shop/released/release")
    # The records of one batch come due together, so they share a row of the expiry table.
    keys = [f"batch-{n}" for n in range(8)]
    cluster.do("POST", "/v1/idempotency-batch", {"requests": [{"begin": begin(key, lease_ms=100)[2]} for key in keys]})
    reads = [("GET", f"/v1/idempotency/shop/{key}") for key in ["held", "released", *keys]]
    return [*reads, begin("abandoned", attempt_id="first")]


class Overloaded(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(429)
        self.send_header("retry-after", "1800")
        self.end_headers()


def deliveries(cluster):
    """Leaves a postponed delivery, a skipped one, and a job that has passed over the skipped one."""
    with HTTPServer(("127.0.0.1", 0), Overloaded) as server:
        application(cluster, "postponed", url=f"http://127.0.0.1:{server.server_port}/", retryScheduleSeconds=[])
        postponed = publish(cluster, "postponed", {})
        server.handle_request()
    until(lambda: cluster.do("GET", "/api/v1/app/postponed/attempt/endpoint/main")["data"])
    cluster.do("PATCH", "/api/v1/app/postponed/endpoint/main", {"url": "http://127.0.0.1:9/hook"})
    reads = application(cluster, "grouped", filterTypes=["order.*"])
    skipped, recovered = publish(cluster, "grouped", {"n": 1}), publish(cluster, "grouped", {"n": 2})
    attempts = ("GET", "/api/v1/app/grouped/attempt/endpoint/main")
    until(lambda: len(cluster.do(*attempts)["data"]) == 2)
    cluster.do("POST", f"{skipped}/endpoint/main/skip")
    cookie = {"cookie": "onceward-portal=" + cluster.do("POST", "/api/v1/auth/app-portal-access/grouped", {})["token"]}
    url = f"http://127.0.0.1:{cluster.ports[1][0]}/portal/endpoint/main/recover"
    OPENER.open(urllib.request.Request(url, b"once=1&which=failed&hours=", cookie)).close()
    until(lambda: len(cluster.do(*attempts)["data"]) == 3)
    messages = [("GET", f"{message}/endpoint") for message in (postponed, skipped, recovered)]
    return [*reads, *messages, attempts, ("GET", "/api/v1/app/grouped/msg?event_types=order.*")]


def format_9(cluster):
    """Also stores a replaced secret and anonymous callers. There are small responses and a chat's sealed path already."""
    if not cluster.has_format_9:
        return []
    for secret in ("the first secret of the route", "the secret that replaces it"):
        put_receiving_gate(cluster, "replaced", secrets=[secret])
    routes = [{"path": "/**", "anonymous": "pro", "limits": [{"policy": "tiers", "key": "{claim.team}"}]}]
    gate = {"upstream": "http://127.0.0.1:9", "hosts": ["callers.test"]}
    cluster.do("PUT", "/v1/gates/callers", gate | {"identify": {"url": "http://127.0.0.1:9/who"}, "routes": routes})
    return [*held_keys(cluster), *deliveries(cluster), ("GET", "/v1/gates/replaced"), ("GET", "/v1/gates/callers")]


def under_load(cluster, reads):
    """Kills the nodes amid calls of all kinds, so that the last acknowledged ones are only in the logs."""

    def bucket(n):
        cluster.do(*peek("api", f"load-{n}"))
        cluster.do(*check("api", f"load-{n}", 3))
        return [peek("api", f"load-{n}")]

    def repeat(call):
        try:
            for n in itertools.count():
                reads.extend(call(n))
        except OSError:
            pass

    calls = [
        bucket,
        lambda n: payment(cluster, f"load-{n}"),
        lambda n: application(cluster, f"load-{n}"),
        lambda n: [("GET", publish(cluster, "busy", {"n": n}))],
    ]
    threads = [threading.Thread(target=repeat, args=[call]) for call in calls]
    wanted = len(reads) + 60
    for thread in threads:
        thread.start()
    until(lambda: len(reads) >= wanted)
    # One replica ends earlier than the others.
    cluster.processes[2].kill()
    wanted += 120
    until(lambda: len(reads) >= wanted or not any(thread.is_alive() for thread in threads))
    cluster.end(signal.SIGKILL)
    for thread in threads:
        thread.join()


def pack(cluster, archive, kept, reads, **expected):
    """Starts the cluster, and packs its answers together with the files that it has started from."""
    expected |= {"former_secret": SECRET} | ({"key": KEY} if cluster.has_format_3 else {})
    cluster.start()
    expected["answers"] = [{"request": request, "answer": cluster.ask(*request)} for request in reads]
    cluster.end(signal.SIGKILL)
    write_archive(archive, kept, expected)


def write_archive(archive: str, kept: Path, expected: dict[str, object]) -> None:
    (kept / "expected.json").write_text(json.dumps(expected, indent=1))
    with tarfile.open(Path(__file__).parent / f"{archive}.tar.gz", "w:gz") as tar:
        for entry in sorted(kept.iterdir()):
            tar.add(entry, entry.name, filter=lambda info: None if Path(info.name).name.startswith("LOG") else info)


def make(program, name, ending, directory):
    cluster, kept, backup = Cluster(program, directory), directory / "kept", directory / "backed-up/backup"
    try:
        cluster.run("init")
        cluster.start()
        reads = limits(cluster) + webhooks(cluster) + gates(cluster) + format_3(cluster) + format_4(cluster)
        reads += format_5(cluster) + format_6(cluster) + format_7(cluster) + format_8(cluster) + format_9(cluster)
        reads += payment(cluster, "order-1")
        token = cluster.do(*begin("in-doubt", lease_ms=1000, on_lease_expiry="hold"))["token"]
        reads.append(("GET", "/v1/idempotency/shop/in-doubt"))
        time.sleep(1.5)
        if cluster.has_format_3:
            subprocess.run([program, "backup", "--to", backup, "--url", f"http://127.0.0.1:{cluster.ports[1][0]}"], check=True)
        if ending == "killed":
            under_load(cluster, reads)
        cluster.end(signal.SIGTERM)
        made_unix_s = int(time.time())
        for node in cluster.ports:
            copytree(directory / str(node), kept / str(node))
        pack(cluster, f"{name}-{ending}", kept, reads, made_unix_s=made_unix_s, token=token)
        if cluster.has_format_3 and ending == "stopped":
            for node in cluster.ports:
                rmtree(directory / str(node))
            cluster.run("restore", "--from", backup, *["--doubt-unknown-keys=false"] * cluster.has_format_9)
            pack(cluster, f"{name}-backup", backup.parent, reads, made_unix_s=made_unix_s, token=token)
    finally:
        cluster.end(signal.SIGKILL)


if __name__ == "__main__":
    for ending in ("stopped", "killed"):
        with tempfile.TemporaryDirectory() as temporary:
            make(Path(sys.argv[1]).resolve(), sys.argv[2], ending, Path(temporary))
