"""A result that no node has confirmed is retried for as long as the process lives, and is logged when the client ends."""

import asyncio
import re
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
from fastapi import FastAPI
from mock_node import wait_until
from starlette.testclient import TestClient

from onceward_client import AsyncOnceward, CompletionPending, Onceward, asgi, wsgi
from onceward_client.fastapi import Routes
from onceward_client.testing import FakeCluster

UNSTORED = [
    "the response of the idempotency key 'paid' of the account 'ann', with the status 201 and the events ['order.paid']",
    "the release of the idempotency key 'freed' of the account 'ann'",
    "the settlement of 7 for the key 'ann' under the policy 'tokens'",
    "the refund of 1 for the key 'ann' under the policy 'calls'",
]


class Outage(FakeCluster):
    """While it is down, each call that ends something gets 502, and a `Retry-After` that outlasts any deadline."""

    is_down, tries = True, 0

    def __init__(self):
        super().__init__()
        self.books = Onceward("http://fake", transport=httpx.MockTransport(super().handle_request))
        for policy in "calls", "tokens":
            self.books.put_policy(policy, algorithm="calendar", rate="1000/month")

    def handle_request(self, request):
        if self.is_down and re.search(rb'(complete|abandon|settle|refund)["?]', request.url.raw_path + b"?" + request.content):
            self.tries += 1
            return httpx.Response(502, headers={"retry-after": "3600"})
        return super().handle_request(request)


def leave_results(client):
    def app(environ, start_response):
        if attempt := environ.get("onceward.attempt"):
            attempt.publish("order.paid", {})
        start_response("201 Created" if attempt else "500 Error", [])
        return [b""]

    layers = wsgi.RateLimit(wsgi.Idempotency(app, client, account=lambda _: "ann"), client, "calls", key=lambda _: "ann")
    http = httpx.Client(transport=httpx.WSGITransport(layers), base_url="http://app")
    assert [http.post("/", headers=headers).status_code for headers in ({"idempotency-key": "paid"}, {})] == [504, 500]
    with suppress(ZeroDivisionError):
        client.once("ann", "freed", lambda: 1 / 0, not_done=ZeroDivisionError)
    with client.reserve([("tokens", "ann", 100)]) as reservation:
        reservation.cost.set(7)


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr("onceward_client._backlog.PAUSE", 0.01)


def test_results_are_stored_after_an_outage_of_any_length(caplog):
    cluster = Outage()
    with Onceward("http://fake", transport=cluster, deadline=100) as client:
        leave_results(client)
        # Each try has used up a deadline.
        wait_until(lambda: cluster.tries > 100)
        cluster.is_down = False
    assert (cluster.messages, cluster.books.once("ann", "freed", lambda: "again")) == ({"ann": [("order.paid", {})]}, "again")
    # The call that got 504 has done its work, and its retry is free.
    assert [cluster.books.usage(policy, "ann").used for policy in ("calls", "tokens")] == [1, 7]
    assert "not stored:" not in caplog.text


def test_close_logs_each_result_once_and_ends_the_retries(caplog):
    cluster, before = Outage(), set(threading.enumerate())
    with Onceward("http://fake", transport=cluster, deadline=0.1) as client:
        leave_results(client)
    wait_until(lambda: set(threading.enumerate()) <= before)
    assert [caplog.text.count(f"not stored: {what}: ") for what in UNSTORED] == [1] * 4


def test_a_script_that_ends_without_close_logs_its_results():
    code = "from test_backlog import *; leave_results(Onceward('http://fake', transport=Outage(), deadline=0.1))"
    command = [sys.executable, "-c", code]
    ended = subprocess.run(command, cwd=Path(__file__).parent, capture_output=True, text=True, timeout=100, check=True)
    assert [ended.stderr.count(what) for what in UNSTORED] == [1] * 4


def test_threads_and_memory_are_bounded(caplog, monkeypatch):
    monkeypatch.setattr("onceward_client._backlog.WAITING_MAX", 50)
    cluster, before, may_go_on = Outage(), set(threading.enumerate()), threading.Event()

    def handle(request):
        assert threading.current_thread() is threading.main_thread() or may_go_on.wait(100)
        return cluster.handle_request(request)

    with Onceward("http://fake", transport=httpx.MockTransport(handle), deadline=100) as client:
        for _ in range(100):
            with client.reserve([("tokens", "ann", 1)], lease=3_600):
                pass
        wait_until(lambda: len(set(threading.enumerate()) - before) <= 16)
        cluster.is_down = False
        may_go_on.set()
    dropped = caplog.text.count("too many results wait")
    assert 100 - 50 - 16 <= dropped <= 50
    assert cluster.books.usage("tokens", "ann").reserved == dropped


def test_a_result_outlasts_its_event_loop():
    cluster = Outage()
    client = AsyncOnceward("http://fake", transport=cluster, deadline=100)
    with pytest.raises(CompletionPending):
        asyncio.run(client.once("ann", "k", lambda: "paid"))
    cluster.is_down = False
    asyncio.run(client.close())
    assert cluster.books.once("ann", "k", lambda: "again", deadline=0, lease=0.1) == "paid"


@pytest.mark.parametrize("layer", ["limit", "keys", "routes"])
def test_the_end_of_a_lifespan_logs_the_results(caplog, layer):
    app, client = FastAPI(), AsyncOnceward("http://fake", transport=Outage(), deadline=0.1)
    {
        "limit": lambda: app.add_middleware(asgi.RateLimit, client, "9/s"),
        "keys": lambda: app.add_middleware(asgi.Idempotency, client, account=lambda _: "ann"),
        "routes": lambda: Routes(client).install(app),
    }[layer]()
    with TestClient(app) as http, pytest.raises(CompletionPending):
        http.portal.call(client.once, "ann", "k", lambda: "paid")
    assert "not stored: the response of the idempotency key 'k'" in caplog.text
