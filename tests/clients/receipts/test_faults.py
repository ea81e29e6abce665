"""Payments while applications are killed and frozen. The caller does the same to the nodes."""

import json
import os
import random
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest
from kit import App, at_commit, is_open, messages, name, onceward, until

LEVELS = ["read committed", "repeatable read", "serializable"]
KINDS = ["django-async", "django-atomic", "django", "flask", "fastapi", "fastapi-async", *["express"] * 3, *["golang"] * 3]
KINDS += ["gin-pgx", "echo-pgx", "gin-pgx"]
# A fault comes after a number of payments, so a slow machine gets as many as a fast one.
PAYMENTS, FAULT_EVERY = (1_000, 100) if os.environ.get("ONCEWARD_LONG") == "1" else (300, 50)
# Most faults then meet some payments just before their commits, and some in them.
SLOW = at_commit("SELECT pg_sleep(0.03)") + ", pg_sleep(0.02)"


@pytest.fixture
def receiver():
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            with suppress(OSError, ValueError):
                payment = json.loads(self.rfile.read(int(self.headers["content-length"] or 0)))
                server.got[self.headers["webhook-id"]] = payment["ref"], payment["id"]
                self.wfile.write(b"HTTP/1.0 204 \r\n\r\n")

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket.listen(1_024)
        server.got = {}
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


def sweep(app):
    with suppress(httpx.HTTPError):
        return app.sweep()


@pytest.mark.parametrize(
    ("kind", "isolation"), [*zip(KINDS, LEVELS * 5, strict=True), ("prisma", LEVELS[0]), ("prisma7", LEVELS[0])]
)
def test_each_payment_exists_once_or_not_at_all(kind, isolation, postgres, started, receiver, tmp_path):
    database, accounts = postgres(kind, isolation), [name() for _ in range(7)]
    apps = [started(App(kind, database, (tmp_path / "log").open("a"))) for _ in range(2)]
    endpoint = {"uid": "hook", "url": f"http://127.0.0.1:{receiver.server_port}"}
    for account in accounts:
        onceward.request("POST", "/api/v1/app?get_if_exists=true", {"name": account, "uid": account}).raise_for_status()
        assert onceward.request("POST", f"/api/v1/app/{account}/endpoint", endpoint).status_code in (201, 409)
    answers, disturbing = {str(number): [] for number in range(PAYMENTS)}, threading.Lock()

    # The responses to the writes without a key.
    plain = {}

    def send(number):
        own = answers[str(number)]
        own.append(random.choice(apps).pay(str(number), user=accounts[number % 7], sql=SLOW, timeout=2.5 + len(own)))
        return not is_open(own[-1])

    def disturb(count):
        app = apps[count // 2 % 2]
        with disturbing:
            if count % 2:
                app.restart()
            else:
                app.signal(signal.SIGSTOP)
                time.sleep(3)
                app.signal(signal.SIGCONT)
        sweep(app)

    def client(number):
        """A third of the clients retry at once, a third at the end, and a third never."""
        if number % FAULT_EVERY == FAULT_EVERY // 2:
            disturb(number // FAULT_EVERY)
        until(lambda: send(number) or number % 3)
        if number % 2:
            ref, app = f"plain {number}", random.choice(apps)
            plain[ref] = app.write(ref, accounts[number % 7], job=number % 3 == 0, fail=number % 5 == 0, timeout=2.5)

    until(lambda: all(map(sweep, apps)))
    with ThreadPoolExecutor(24) as threads:
        list(threads.map(client, range(PAYMENTS)))
        list(threads.map(lambda number: until(lambda: send(number)), range(1, PAYMENTS, 3)))
    for app in apps:
        app.kill()
    others = "datname = current_database() AND pid <> pg_backend_pid() AND backend_type = 'client backend'"
    until(lambda: not database.rows(f"SELECT 1 FROM pg_stat_activity WHERE {others}"))
    sweeper = started(App(kind, database, (tmp_path / "log").open("a")))
    until(lambda: sweep(sweeper))

    rows = sorted(database.rows("SELECT ref, id FROM payments"))
    paid, statuses = dict(rows), Counter(answer and answer.status_code for all_ in answers.values() for answer in all_)
    print(f"{kind}, {isolation}: {len(rows)} payments, and the answers {dict(statuses)}")
    assert "DATA RACE" not in (tmp_path / "log").read_text()
    assert len(paid) == len(rows) and statuses[None] > 0
    for ref, own in answers.items():
        assert ref in paid or int(ref) % 3 == 2
        for answer in own:
            assert is_open(answer) or (answer.status_code, answer.json()) == (201, {"id": paid.get(ref), "ref": ref})
        if all(answer is not None and answer.status_code in (409, 503) for answer in own):
            assert ref not in paid
    for ref, answer in plain.items():
        assert ref not in paid if int(ref.split()[1]) % 5 == 0 else ref in paid or answer is None or answer.status_code != 201
    assert plain.keys() & paid.keys()
    assert sorted((message["ref"], message["id"]) for account in accounts for message in messages(account)) == rows
    until(lambda: len(receiver.got) >= len(rows))
    assert sorted(receiver.got.values()) == rows
    for account in accounts:
        assert onceward.request("GET", f"/v1/idempotency/{account}?state=indeterminate").json()["data"] == []
