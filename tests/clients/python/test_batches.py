"""Checks and the calls of keys travel together, and each of them has an outcome of its own."""

import asyncio
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from mock_node import BATCH, CHECK, decision, wait_until

from onceward_client import AsyncOnceward, Onceward, Refused, asgi

USERS = [f"user-{number}" for number in range(300)]
in_tasks = pytest.mark.parametrize("limited", ["tasks", "tasks with a transport"], indirect=True)


def key_of(body):
    return body["checks"][0]["key"]


def test_a_lone_check_goes_alone_over_a_kept_connection(limited, mock_node):
    node = mock_node()
    app = limited([node.url], timeout=30)
    assert [app.get(name) for name in USERS[:5]] == [429] * 5
    assert ([call.path for call in node.calls], len(node.connections)) == ([CHECK] * 5, 1)


def test_checks_share_calls_while_the_node_is_slow(limited, mock_node):
    node = mock_node()
    node.thawed.clear()
    app = limited([node.url], timeout=60)
    with ThreadPoolExecutor() as threads:
        statuses = threads.submit(app.flood, USERS[:100])
        wait_until(lambda: len(node.keys()) == 100 or len(node.calls) >= 32)
        node.thawed.set()
    assert (statuses.result(), sorted(node.keys())) == ({429: 100}, sorted(USERS[:100]))
    assert BATCH in [call.path for call in node.calls] and len(node.connections) <= 32


@in_tasks
def test_a_slow_line_holds_up_neither_the_lines_before_it_nor_later_checks(limited, mock_node, ending):
    node, decided = mock_node(), threading.Event()
    ending.callback(decided.set)
    node.decide = lambda body: (key_of(body) == "slow" and decided.wait(), decision(False))[1]
    app = limited([node.url], timeout=60)

    async def main():
        *quick, slow = [asyncio.create_task(app.request(name)) for name in ("ann", "bob", "eve", "slow")]
        assert [*await asyncio.gather(*quick), await app.request("later"), slow.done()] == [429] * 4 + [False]
        decided.set()
        return await slow

    assert app.run(main()) == 429
    assert [key_of(body) for call in node.calls for body in call.body.get("requests", ())] == ["bob", "eve", "slow"]


@in_tasks
def test_only_the_undecided_lines_go_to_the_next_node(limited, mock_node, monkeypatch):
    monkeypatch.setattr("onceward_client._nodes.SUSPECT_AFTER", 60, raising=False)
    dying, other = mock_node(), mock_node()

    def decide(body):
        if key_of(body) == "fatal":
            raise ConnectionError
        return (504, {}) if key_of(body) == "late" else decision(True)

    dying.decide = decide
    statuses = limited([dying.url, other.url], timeout=30).flood(["ann", "bob", "late", "fatal", "eve"])
    assert (statuses, sorted(other.keys())) == ({200: 2, 429: 3}, ["eve", "fatal", "late"])


@pytest.mark.parametrize(
    ("limited", "status"), [("threads", 404), ("tasks", 405), ("tasks with a transport", 404)], indirect=["limited"]
)
def test_a_node_without_the_route_gets_single_checks(limited, mock_node, status):
    node = mock_node()
    node.instead = lambda call: (status, {}) if call.path == BATCH else None
    app = limited([node.url], timeout=60)
    assert app.flood(USERS[:100]) == {429: 100}
    assert sorted(key_of(call.body) for call in node.calls if call.path == CHECK) == sorted(USERS[:100])


@pytest.mark.parametrize("limited", ["tasks"], indirect=True)
def test_the_route_is_tried_again_after_a_while(limited, mock_node, monkeypatch):
    node = mock_node()
    node.instead = lambda call: (404, {}) if call.path == BATCH else None
    app = limited([node.url], timeout=60)
    app.flood(USERS)
    assert len(node.connections) <= 32
    node.instead, node.calls = lambda _: None, []
    app.flood(USERS[:10])
    assert {call.path for call in node.calls} == {CHECK}
    for module in ("_transport.batches", "_middleware.checker"):
        monkeypatch.setattr(f"onceward_client.{module}.monotonic", lambda: time.monotonic() + 61)
    app.flood(USERS[:10])
    assert BATCH in {call.path for call in node.calls}


@in_tasks
def test_batches_become_smaller_for_a_node_that_finds_them_too_large(limited, mock_node):
    node = mock_node()
    node.instead = lambda call: (413, {}) if call.size > 2_000 else None
    assert limited([node.url], timeout=60).flood(USERS) == {429: 300}
    assert any(call.path == BATCH and call.size <= 2_000 for call in node.calls)


def test_a_batch_has_at_most_a_mebibyte(mock_node):
    node = mock_node()

    async def main():
        async with AsyncOnceward(node.url, deadline=60) as client:
            await asyncio.gather(*(client.check_all([("api", name * 50)] * 16) for name in USERS))

    asyncio.run(main())
    assert 1 << 19 < max(call.size for call in node.calls) <= 1 << 20


def test_a_bad_check_and_a_cancelled_one_fail_alone(nodes, account):
    async def main():
        async with AsyncOnceward(nodes, deadline=60) as client:
            bad = [("missing", "ann"), ("9/h", "\ud800"), ("9/h", "k" * 2_000_000), ("9/h", b"ann"), ("9/h", "")]
            checks = [("tokens", account), ("tokens", account), *bad, ("tokens", account), ("tokens", account)]
            tasks = [asyncio.create_task(client.check(*check)) for check in checks]
            await asyncio.sleep(0)
            for task in tasks[:2]:
                task.cancel()
            return await asyncio.gather(*tasks[2:], return_exceptions=True)

    *bad, first, second = asyncio.run(main())
    assert [type(error) for error in bad] == [Refused, Refused, Refused, TypeError, Refused]
    assert first.allowed and second.allowed and first.headers["ratelimit-limit"] == "5000"


def test_calls_that_wait_on_their_node_leave_connections_for_checks(mock_node):
    node, ended = mock_node(), threading.Event()
    node.instead = lambda call: (ended.wait(), (422, {}))[1] if "begin" in call.path else None
    with Onceward(node.url, deadline=60) as client, ThreadPoolExecutor(40) as threads:
        try:
            for name in USERS[:40]:
                threads.submit(client.once, name, "k", None)
            wait_until(lambda: len(node.calls) >= 40)
            assert not client.check("api", "ann").allowed
        finally:
            ended.set()


def test_concurrent_keys_are_begun_and_completed_in_batches_and_a_large_response_travels_alone(nodes, account):
    paths, results = [], ["x" * 20_000 if number == 20 else f"result {number}" for number in range(40)]

    class Noting(httpx.AsyncHTTPTransport):
        async def handle_async_request(self, request):
            paths.append(request.url.path)
            return await super().handle_async_request(request)

    async def main():
        async with AsyncOnceward(nodes, deadline=60, transport=Noting()) as client:
            for work in (lambda result: lambda: result), (lambda _: pytest.fail):
                calls = (client.once(account, str(key), work(result)) for key, result in enumerate(results))
                assert await asyncio.gather(*calls) == results

    asyncio.run(main())
    assert "/v1/idempotency-batch" in paths and len(paths) < 60, paths


def test_threads_that_share_batches_of_keys_get_their_own_results(onceward, account):
    with ThreadPoolExecutor(40) as threads:
        for run in "first", "second":
            results = threads.map(lambda key, run=run: onceward.once(account, key, lambda: [key, run]), USERS)
            assert list(results) == [[key, "first"] for key in USERS]


def test_the_fake_answers_batches_of_keys(fake):
    begin = {"account": "ann", "key": "k", "fingerprint": "f", "attempt_id": "a"}
    complete = {"account": "ann", "key": "other", "token": 1, "response": {"status": 200}}
    lines = fake.request("POST", "/v1/idempotency-batch", {"requests": [{"begin": begin}, {"complete": complete}]}).iter_lines()
    assert [(line["index"], line["status"]) for line in map(json.loads, lines)] == [(0, 201), (1, 409)]


@pytest.mark.parametrize("refusal", [None, 415, 403])
def test_a_long_text_is_sent_raw_and_in_json_after_a_proxy_has_refused_that(nodes, account, refusal):
    forms, result = [], '"€\n' * 10_000

    class Noting(httpx.HTTPTransport):
        def handle_request(self, request):
            is_raw = request.headers["content-type"] != "application/json"
            if request.url.path.endswith("/complete"):
                forms.append("raw" if is_raw else "json")
            return httpx.Response(refusal) if is_raw and refusal else super().handle_request(request)

    with Onceward(nodes, deadline=60, transport=Noting()) as client:
        assert {client.once(account, key, work) for key in "ab" for work in (lambda: result, pytest.fail)} == {result}
    assert forms == (["raw", "json", "json"] if refusal else ["raw", "raw"])


def test_the_fake_keeps_a_long_text(fake):
    assert [fake.once("ann", "k", work) for work in (lambda: "x" * 20_000, pytest.fail)] == ["x" * 20_000] * 2


def test_a_key_whose_caller_is_cancelled_is_not_taken_by_its_late_batch(cluster):
    class Late(httpx.AsyncBaseTransport):
        async def handle_async_request(self, request):
            await asyncio.sleep(0)
            if request.url.path.endswith("-batch") and not is_sent.is_set():
                is_sent.set()
                await asyncio.sleep(0.5)
                has_arrived.set()
            return cluster.handle_request(request)

    async def main():
        async with AsyncOnceward("http://fake", transport=Late(), deadline=60) as client:
            _, cancelled, *_ = calls = [asyncio.create_task(client.once("ann", key, lambda: 1)) for key in "abc"]
            await is_sent.wait()
            cancelled.cancel()
            await asyncio.gather(*calls, return_exceptions=True)
        assert has_arrived.is_set()

    is_sent, has_arrived = asyncio.Event(), asyncio.Event()
    asyncio.run(main())
    with Onceward("http://fake", transport=cluster) as client:
        begin = {"account": "ann", "key": "b", "fingerprint": "other", "attempt_id": "retry"}
        assert client.request("POST", "/v1/idempotency/begin", begin).status_code == 201


def test_a_completion_with_events_travels_alone_because_they_belong_to_its_trace(cluster):
    batches = []

    class Noting(httpx.AsyncBaseTransport):
        async def handle_async_request(self, request):
            await asyncio.sleep(0)
            batches.extend([request.content] * request.url.path.endswith("-batch"))
            return cluster.handle_request(request)

    async def app(scope, _, send):
        scope["state"]["onceward"].publish("paid", {})
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body"})

    async def main():
        keyed = asgi.Idempotency(app, AsyncOnceward("http://fake", transport=Noting()), account=lambda _: "ann")
        transport = httpx.ASGITransport(keyed)
        async with httpx.AsyncClient(transport=transport) as http:
            await asyncio.gather(*(http.post("http://app", headers={"idempotency-key": key}) for key in USERS[:20]))

    asyncio.run(main())
    assert (len(cluster.messages["ann"]), bool(batches), any(b'"complete"' in batch for batch in batches)) == (20, True, False)
