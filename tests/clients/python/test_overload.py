"""A limit fails open only if no node answers at all."""

import asyncio
import resource
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
import uvloop
from mock_node import Tasks, Threads, decision, wait_until

from onceward_client._transport.failures import Cause
from onceward_client._transport.sockets import SocketTransport
from onceward_client.testing import FakeCluster

direct = pytest.mark.parametrize("limited", ["threads", "tasks"], indirect=True)


def users(count):
    return [f"user-{number}" for number in range(count)]


@pytest.fixture
def emptied(onceward, account):
    """A key without tokens under the policy `login`, which never admits without its shard."""
    wait_until(lambda: not onceward.check("login", account).allowed)
    return account


def test_a_flood_on_an_empty_bucket_admits_nothing(limited, nodes, emptied):
    statuses = limited(nodes, "login").flood([emptied] * 5_000)
    assert statuses[200] == 0 and statuses[429] > 0, statuses


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_a_flood_admits_nothing_while_the_loop_stalls(nodes, emptied, ending, new_loop):
    app = Tasks(nodes[:1], "login", new_loop=new_loop)
    ending.callback(app.close)
    statuses = app.flood([emptied] * 5_000, meanwhile=lambda: app.loop.call_soon(time.sleep, 2))
    assert statuses[200] == 0 and statuses[429] > 0, statuses


@pytest.mark.parametrize("limited", ["tasks", "tasks with a transport"], indirect=True)
def test_a_loop_whose_every_turn_outlasts_the_timeout_admits_nothing(limited, mock_node):
    app = limited([mock_node().url.replace("127.0.0.1", "localhost")], timeout=0.03)
    answered = threading.Event()

    def hog():
        time.sleep(0.04)
        if not answered.is_set():
            app.loop.call_soon(hog)

    statuses = app.flood(users(3), meanwhile=hog)
    answered.set()
    assert statuses[200] == 0, statuses


def test_a_flood_takes_exactly_the_tokens_of_each_tenant(limited, mock_node):
    node, left, lock = mock_node(), {"ann": 7, "bob": 0, "eve": 100}, threading.Lock()

    def decide(body):
        with lock:
            key = body["checks"][0]["key"]
            left[key] -= 1
            return decision(left[key] >= 0)

    node.decide = decide
    assert limited([node.url], timeout=30).flood(["ann", "bob", "eve"] * 100) == {200: 107, 429: 193}


@pytest.mark.parametrize("whole", [True, False], ids=["call", "line"])
def test_a_node_that_is_too_busy_is_no_outage(limited, mock_node, whole):
    busy, dead = mock_node(), mock_node()
    dead.die()
    setattr(busy, "instead" if whole else "decide", lambda _: (503, {"code": "overloaded"}))
    assert limited([dead.url, busy.url], timeout=30).flood(users(100)) == {503: 100}


def test_dead_nodes_and_errors_of_a_proxy_are_an_outage_that_is_logged_once(limited, mock_node, caplog):
    proxy, dead = mock_node(), mock_node()
    dead.die()
    proxy.instead, proxy.own_headers = lambda _: (502, {}), {}
    app = limited([dead.url.replace("//", "//ann:secret@"), proxy.url], timeout=30)
    assert app.flood(users(100)) == {200: 100}
    logged = [record.getMessage() for record in caplog.records if record.name == "onceward"]
    assert len(logged) < 10 and f"{dead.url}: no connection" in logged[0] and f"{proxy.url}: status 502" in logged[0]
    assert "secret" not in logged[0]
    # The outage has left no door open.
    proxy.instead = lambda _: None
    assert app.get() == 429


def test_frozen_nodes_are_an_outage_that_ends_with_their_first_answer(limited, mock_node):
    frozen = [mock_node(), mock_node()]
    for node in frozen:
        node.thawed.clear()
    app = limited([node.url for node in frozen], timeout=0.2)
    assert app.flood(users(300)) == {200: 300}

    def passes_without_a_call():
        name = str(time.monotonic())
        return app.get(name) == 200 and not any(name in node.keys() for node in frozen)  # noqa: SIM118

    wait_until(passes_without_a_call)
    frozen[1].thawed.set()
    wait_until(lambda: app.get() == 429)


def test_one_call_without_an_answer_opens_no_door(limited, mock_node, ending):
    node, ended = mock_node(), threading.Event()
    ending.callback(ended.set)
    node.decide = lambda body: (body["checks"][0]["key"] == "lost" and "mode" not in body and ended.wait(), decision(False))[1]
    # The mock runs in this process, so on a busy machine it can miss the default timeout for the probe too.
    app = limited([node.url], timeout=3)
    assert [app.get("lost"), app.get("ann")] == [503, 429]


@direct
def test_a_node_that_answers_others_meanwhile_is_not_silent(limited, mock_node, ending):
    node, ended = mock_node(), threading.Event()
    ending.callback(ended.set)
    node.decide = lambda body: (body["checks"][0]["key"] == "slow" and ended.wait(), decision(True))[1]
    app = limited([node.url])
    with ThreadPoolExecutor() as threads:
        slow = threads.submit(app.get, "slow")
        wait_until(node.keys)
        wait_until(lambda: app.get() and slow.done())
    assert slow.result() == 503


@direct
def test_a_frozen_node_does_not_cost_every_check_its_timeout(limited, mock_node):
    frozen, alive = mock_node(), mock_node()
    frozen.thawed.clear()
    app = limited([frozen.url, alive.url], timeout=60)
    with ThreadPoolExecutor(1) as threads:
        threads.submit(app.get, "first")
        wait_until(frozen.keys)
        time.sleep(0.2)
        statuses = app.flood(users(50))
        frozen.thawed.set()
    assert (statuses, frozen.keys()) == ({429: 50}, ["first"])


def test_a_kept_connection_that_the_node_closes_is_no_outage(limited, mock_node):
    node = mock_node()
    app = limited([node.url], timeout=30)
    assert app.get() == 429
    node.instead = lambda _: node.connections[0].shutdown(2) if len(node.connections) == 1 else None
    assert (app.get(), len(node.connections)) == (429, 2)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_a_process_without_file_descriptors_admits_nothing(limited, mock_node, host):
    node = mock_node()
    node.own_headers["connection"] = "close"
    app = limited([node.url.replace("127.0.0.1", host)], timeout=30)
    assert app.get() == 429
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
    try:
        status = app.get()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert (status, app.get()) == (503, 429)


@pytest.mark.parametrize("kind", [Threads, Tasks])
@pytest.mark.parametrize("error", [httpx.PoolTimeout("the pool is full"), KeyError("a mistake")])
def test_a_failure_of_the_callers_transport_is_no_outage(ending, kind, error):
    def fail(_):
        raise error

    app = kind(["http://fake"], client={"transport": httpx.MockTransport(fail)})
    ending.callback(app.close)
    assert app.flood(users(20)) == {503: 20}


@pytest.mark.parametrize("limited", ["tasks"], indirect=True)
def test_checks_beyond_the_queue_are_refused(limited, mock_node):
    node = mock_node()
    statuses = limited([node.url], timeout=60).flood(users(10_100))
    assert statuses[200] == 0 and statuses[503] > 0 and len(node.keys()) <= 10_001, statuses
    assert all(len(call.body.get("requests", ())) <= 1_000 for call in node.calls)


@pytest.fixture
def clock(monkeypatch):
    """The time of local refusals, which stands still unless the test moves it."""
    now = [time.monotonic()]
    monkeypatch.setattr("onceward_client._middleware.checker.monotonic", lambda: now[0])
    return now


@pytest.mark.parametrize(("wait_ms", "held"), [(3_600_000, 0.1), (20, 0.02)])
def test_a_check_that_is_refused_again_and_again_is_refused_without_a_call(mock_node, clock, wait_ms, held):
    node = mock_node()
    node.decide = lambda _: decision(False, retry_after_ms=wait_ms)
    app = Threads([node.url], timeout=30)
    assert ([app.get() for _ in range(30)], len(node.keys())) == ([429] * 30, 10)
    node.decide = lambda _: decision(True)
    clock[0] += held * 0.9
    assert (app.get("ann"), app.get("bob")) == (429, 200)
    clock[0] += held * 0.2
    assert app.get("ann") == 200


@pytest.mark.parametrize(("answer", "options"), [(decision(False, degraded="local"), {}), (decision(False), {"counts": [401]})])
def test_degraded_refusals_and_those_of_leases_are_never_repeated_locally(mock_node, clock, answer, options):
    node = mock_node()
    node.decide = lambda _: answer
    app = Threads([node.url], timeout=30, **options)
    assert ([app.get() for _ in range(15)], len(node.keys())) == ([429] * 15, 15)


def test_a_reset_of_the_fake_cluster_has_its_effect_at_once():
    cluster = FakeCluster()
    cluster.limit("api", 1)
    app = Threads("http://fake", "api", client={"transport": cluster})
    app.client.publish("ann", "order.paid", {})
    assert (app.client.once("ann", "k", lambda: 1), app.flood(["ann"] * 200)) == (1, {200: 1, 429: 199})
    cluster.reset()
    assert ([app.get(), app.get()], app.client.once("ann", "k", lambda: 2), cluster.messages) == ([200, 429], 2, {})


def test_a_timeout_that_a_thread_reads_late_does_not_hide_a_node_that_has_answered_since(mock_node, ending, monkeypatch):
    node, has_timed_out, has_answered = mock_node(), threading.Event(), threading.Event()
    app, exchange = Threads([node.url]), SocketTransport.exchange
    ending.callback(app.close)

    def lose_the_first(transport, call):
        if call.is_probe:
            return call.failure(Cause.BROKEN)
        if has_timed_out.is_set():
            return exchange(transport, call)
        call.begin()
        timeout = call.failure(Cause.SILENT)
        has_timed_out.set()
        has_answered.wait()
        return timeout

    monkeypatch.setattr(SocketTransport, "exchange", lose_the_first)
    with ThreadPoolExecutor() as threads:
        late = threads.submit(app.get)
        has_timed_out.wait()
        try:
            assert not app.client.check("api", "bob").allowed
        finally:
            has_answered.set()
        assert late.result() == 429
