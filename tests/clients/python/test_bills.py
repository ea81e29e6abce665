"""What a request costs, in each adapter and with only the required options. The nodes' usage must equal the handler's books."""

import asyncio
import itertools
import os
import threading
import time
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, suppress
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
import sites
from django.http import Http404
from fastapi import Depends, FastAPI, HTTPException
from fastapi.sse import EventSourceResponse
from mock_node import decision, wait_until
from sites import ASYNC, Layer, Wire
from starlette.middleware import Middleware
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.requests import ClientDisconnect
from werkzeug.exceptions import NotFound
from werkzeug.serving import make_server

from onceward_client import AsyncOnceward, Limit, Onceward, Unavailable, asgi, wsgi
from onceward_client.fastapi import Routes
from onceward_client.testing import FakeCluster

KEYED = {"idempotency-key": "k"}
MONTHLY = {"algorithm": "calendar", "rate": "1000000/month"}
POLICIES = {
    "bill": MONTHLY,
    "bill-tokens": MONTHLY,
    "bill-team": MONTHLY | {"rate": "10/month"},
    "bill-user": MONTHLY | {"rate": "2/month"},
    "bill-open": MONTHLY | {"on_unavailable": "allow", "exempt": ["exempt"]},
    "bill-rate": {"rate": "1/day", "burst": 100},
    "bill-slots": {"algorithm": "concurrency", "limit": 9},
}
every_adapter = pytest.mark.parametrize("kind", sites.MIDDLEWARE + sites.OF_ROUTES)


@pytest.fixture(scope="module", autouse=True)
def policies() -> None:
    with Onceward(os.environ["ONCEWARD_NODES"].split(), deadline=100) as onceward:
        for name, policy in POLICIES.items():
            onceward.put_policy(name, **policy)


@pytest.fixture
def shop(kind: str, nodes: list[str], onceward: Onceward, account: str, ending: ExitStack) -> Any:
    """`start` gets the layers, and returns a function that posts. `runs` counts the calls of the handler."""
    # The clients of a process share what they have heard of the same URLs.
    wire, url = Wire(httpx.HTTPTransport()), nodes[0].replace("//", f"//{account}@")
    shop = SimpleNamespace(runs=0, wire=wire, client={"nodes": [url], "transport": wire, "deadline": 100})

    def handler(query: Any, cost: Any) -> tuple[int, bytes]:
        shop.runs += 1
        if "cost" in query:
            cost.set(int(query["cost"]))
        if "crash" in query:
            raise RuntimeError("the handler crashes")
        return int(query.get("status", 200)), b"done"

    def start(*layers: Layer, handler: sites.Handler = handler) -> Callable[..., httpx.Response]:
        # A busy machine must not decide a test, so the wait is long.
        limit = {"key": lambda _: account, "timeout": 30}
        routes = {"": [layer if "account" in layer else limit | layer for layer in layers]}
        shop.app = sites.application(kind, shop.client, routes, handler, ending)
        return sites.caller(kind, shop.app, ending)

    shop.start, shop.keys, shop.used = start, {"account": lambda _: account}, lambda policy: onceward.usage(policy, account).used
    return shop


@pytest.mark.parametrize("is_async", [False, True])
def test_a_check_whose_response_is_lost_counts_once(nodes: list[str], onceward: Onceward, account: str, is_async: bool) -> None:
    wire = Wire(httpx.HTTPTransport())
    client = (AsyncOnceward if is_async else Onceward)(nodes, transport=wire, deadline=100)
    for calls in (1, 2):
        wire.losses = 1
        checked = client.check("bill", account, 100)
        assert (asyncio.run(checked) if is_async else checked).allowed
        assert onceward.usage("bill", account).used == 100 * calls


def test_only_a_check_of_a_stored_policy_has_a_retry_id_and_no_fork_repeats_one() -> None:
    wire = Wire(FakeCluster())
    client = Onceward("http://fake", transport=wire)
    client.check("9/s", "ann")
    client.check("api", "ann", request_id="mine")
    client.check_all([("9/s", "ann"), ("api", "ann")])
    assert ["retry_id" in call.body for call in wire.calls] == [False, False, True]
    reading, writing = os.pipe()
    if (child := os.fork()) == 0:
        try:
            client.check("api", "ann")
            os.write(writing, wire.calls[-1].body["retry_id"].encode())
        finally:
            os._exit(0)
    os.close(writing)
    client.check("api", "ann")
    with open(reading) as pipe:
        assert pipe.read() not in ("", *(call.body.get("retry_id") for call in wire.calls))
    os.waitpid(child, 0)


def test_repeated_refusals_of_a_stored_policy_need_no_call(mock_node: Any, limited: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("onceward_client._middleware.checker.REFUSE_FOR", 3_600)
    monkeypatch.setattr("onceward_client._middleware.checker.REFUSALS_WITHIN", 3_600)
    node = mock_node()
    app = limited([node.url], "api", timeout=30)
    assert ([app.get() for _ in range(30)], len(node.keys())) == ([429] * 30, 10)


class Unanswered(Wire):
    """Each check reaches the node, and its caller gets 504."""

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        response = super().handle_request(request)
        is_check = request.url.path.endswith("/check")
        return httpx.Response(504, headers={"onceward-node": "1", "retry-after": "3600"}) if is_check else response


@pytest.mark.parametrize(("request_id", "used"), [(None, 0), ("mine", 5)])
def test_a_check_that_raises_is_refunded_unless_its_caller_can_retry_it(
    nodes: list[str], onceward: Onceward, account: str, request_id: str | None, used: int
) -> None:
    with Onceward(nodes[0], transport=Unanswered(httpx.HTTPTransport()), deadline=100) as client, pytest.raises(Unavailable):
        client.check_all([("bill", account, 2), ("bill", account, 3)], request_id=request_id)
    assert onceward.usage("bill", account).used == used


@pytest.mark.parametrize("is_async", [False, True])
def test_refunds_wait_for_their_turn_if_many_outcomes_are_unknown(is_async: bool) -> None:
    may_refund = threading.Event()

    class Stalled(Unanswered):
        def handle_request(self, request: httpx.Request) -> httpx.Response:
            assert not request.url.path.endswith("/refund") or may_refund.wait(100)
            return super().handle_request(request)

        async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
            while request.url.path.endswith("/refund") and not may_refund.is_set():  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            return self.handle_request(request)

    cluster = FakeCluster()
    books, options = Onceward("http://fake", transport=cluster), {"transport": Stalled(cluster), "deadline": 100}
    books.put_policy("monthly", **MONTHLY)

    async def check() -> None:
        async with AsyncOnceward("http://fake", **options) as client:
            for _ in range(250):
                with pytest.raises(Unavailable):
                    await client.check("monthly", "ann")
            may_refund.set()

    if is_async:
        asyncio.run(check())
    else:
        with Onceward("http://fake", **options) as client:
            for _ in range(250):
                with pytest.raises(Unavailable):
                    client.check("monthly", "ann")
            may_refund.set()
    assert books.usage("monthly", "ann").used == 0


@every_adapter
def test_a_request_whose_check_is_retried_counts_once(shop: Any) -> None:
    post = shop.start({"limit": "bill"})
    shop.wire.losses = 1
    assert (post("/").status_code, shop.used("bill"), shop.wire.count("refund")) == (200, 1, 0)


@every_adapter
@pytest.mark.parametrize("options", [{}, {"slots": "bill-slots"}], ids=["plain", "leased"])
def test_a_request_that_gets_503_for_an_unknown_outcome_is_refunded(shop: Any, options: Layer) -> None:
    Onceward(**shop.client).check("bill-rate", "somebody")
    wire = shop.client["transport"] = Unanswered(httpx.HTTPTransport())
    assert shop.start({"limit": ["bill", "bill-rate", "9/s"], **options})("/").status_code == 503
    wait_until(lambda: wire.count("refund"))
    assert (shop.used("bill"), shop.used("bill-slots"), shop.runs) == (0, 0, 0)
    assert {call.body["policy"] for call in wire.calls if call.operation == "refund"} == {"bill"}


@pytest.mark.parametrize("kind", ["wsgi"])
def test_an_exempt_key_does_not_make_a_quota_pass_for_a_rate(shop: Any) -> None:
    Onceward(**shop.client).check("bill-open", "exempt")
    wire = shop.client["transport"] = Unanswered(httpx.HTTPTransport())
    assert shop.start({"limit": "bill-open"})("/").status_code == 503
    wait_until(lambda: wire.count("refund"))
    assert shop.used("bill-open") == 0


@pytest.mark.parametrize("kind", ["asgi", "wsgi"])
def test_a_request_that_fails_open_pays_what_a_node_has_taken(shop: Any) -> None:
    def handler(_: object, cost: Any) -> tuple[int, bytes]:
        shop.wire.is_down = False
        cost.set(10)
        return 200, b""

    post = shop.start({"limit": "bill", "reserve": {"bill-tokens": 4_000}, "fail_open": True}, handler=handler)
    shop.wire.losses, shop.wire.is_down = 1, True
    assert post("/").status_code == 200
    wait_until(lambda: shop.wire.count("settle"))
    assert (shop.used("bill"), shop.used("bill-tokens")) == (1, 10)


@every_adapter
def test_the_500_of_two_layers_costs_no_quota(shop: Any) -> None:
    post = shop.start({"limit": "bill"}, shop.keys, shop.keys | {"ttl": 60})
    # Around Flask, the error goes to the server.
    with suppress(RuntimeError):
        assert post("/", headers=KEYED).status_code == 500
    assert (shop.runs, shop.wire.count("refund"), shop.used("bill")) == (0, 1, 0)


@every_adapter
@pytest.mark.parametrize("options", [{}, {"slots": "bill-slots"}], ids=["plain", "leased"])
def test_a_401_a_429_and_a_5xx_cost_a_rate_but_no_quota(shop: Any, onceward: Onceward, account: str, options: Layer) -> None:
    post = shop.start({"limit": ["bill", "bill-rate"], **options})
    for query in "status=401", "status=429", "status=500", "status=503", "crash":
        with suppress(RuntimeError):
            post(f"/?{query}")
        assert shop.used("bill") == 0, query
    assert [post(f"/?status={status}").status_code for status in (200, 302, 403, 404)] == [200, 302, 403, 404]
    assert (shop.used("bill"), shop.wire.count("refund"), onceward.usage("bill-rate", account).remaining) == (4, 5, 91)


@pytest.mark.parametrize("kind", ["wsgi"])
@pytest.mark.parametrize("cost", [101, 10**13])
def test_a_cost_above_the_limit_is_refused_for_good(shop: Any, cost: int) -> None:
    response = shop.start({"limit": "bill-rate", "cost": lambda _: cost})("/")
    assert (response.status_code, response.headers.get("retry-after"), "does not help" in response.text) == (429, None, True)


@every_adapter
def test_a_404_that_the_handler_raises_costs_a_quota(shop: Any, kind: str) -> None:
    def handler(*_: object) -> Any:
        raise Http404 if "django" in kind else HTTPException(404) if kind in ASYNC else NotFound

    assert (shop.start({"limit": "bill"}, handler=handler)("/").status_code, shop.used("bill")) == (404, 1)


@pytest.mark.parametrize(("options", "used"), [({"limit": "bill"}, 1), ({"reserve": {"bill": 40}}, 40)])
def test_a_failure_after_a_hang_up_is_charged(
    nodes: list[str], onceward: Onceward, account: str, options: Layer, used: int
) -> None:
    async def app(scope: Any, receive: Any, send: Any) -> None:
        while (await receive())["type"] != "http.disconnect":
            has_left.set()
        raise ClientDisconnect

    has_left = asyncio.Event()
    call_asgi(asgi.RateLimit(app, AsyncOnceward(nodes), key=lambda _: account, timeout=30, **options), None, has_left)
    assert onceward.usage("bill", account).used == used


@every_adapter
def test_a_replay_under_rates_needs_no_further_call(shop: Any) -> None:
    post = shop.start({"limit": ["bill-rate", "9/h"]}, shop.keys)
    assert ([post("/", headers=KEYED).status_code for _ in range(2)], shop.wire.count("refund")) == ([200, 200], 0)


@pytest.mark.parametrize("kind", ["django-wsgi"])
def test_middleware_around_django_learns_of_a_replay(shop: Any, account: str, ending: ExitStack) -> None:
    shop.start(shop.keys)
    app = wsgi.RateLimit(shop.app, Onceward(**shop.client), "bill", key=lambda _: account, timeout=30)
    post = sites.caller("wsgi", app, ending)
    assert ([post("/", headers=KEYED).status_code for _ in range(3)], shop.used("bill")) == ([200] * 3, 1)


def add_http_middleware(app: Any, where: str) -> None:
    """Adds what `@app.middleware("http")` does. It passes a response on through a queue, and ends it properly after an error."""
    layer = Middleware(BaseHTTPMiddleware, dispatch=lambda request, call_next: call_next(request))
    if where:
        app.user_middleware.insert(0 if where == "outside" else -1, layer)
        app.middleware_stack = app.build_middleware_stack()


WITH_HTTP_MIDDLEWARE = [("asgi", "inside"), ("asgi", "outside"), ("fastapi", "outside")]


@pytest.mark.parametrize(("kind", "where"), [*((kind, "") for kind in sites.MIDDLEWARE + sites.OF_ROUTES), *WITH_HTTP_MIDDLEWARE])
def test_a_stream_that_fails_before_its_first_byte_costs_nothing(shop: Any, kind: str, where: str) -> None:
    def stream(query: Any, cost: Any) -> Iterator[bytes]:
        if "cost" in query:
            cost.set(int(query["cost"]))
        if "chunk" in query:
            yield query["chunk"].encode()
        raise RuntimeError("the upstream has failed")

    post, spent = shop.start({"reserve": {"bill-tokens": 4_000}}, handler=lambda *call: (200, stream(*call))), 0
    add_http_middleware(shop.app, where)
    for query, cost in {"": 0, "chunk=": 0, "cost=7": 7, "chunk=a": 4_000}.items():
        with suppress(RuntimeError):
            post(f"/?{query}")
        spent += cost
        assert shop.used("bill-tokens") == spent, query


@pytest.mark.parametrize(("kind", "where"), [("asgi", ""), ("fastapi", ""), *WITH_HTTP_MIDDLEWARE])
def test_fastapis_own_events_cost_nothing_if_they_fail_before_the_first(
    kind: str, where: str, nodes: list[str], onceward: Onceward, account: str, ending: ExitStack
) -> None:
    app, client = FastAPI(), AsyncOnceward(nodes)
    routes, options = Routes(client), {"key": lambda _: account, "timeout": 30, "reserve": {"bill-tokens": 4_000}}
    routes.install(app)
    if kind == "asgi":
        app.add_middleware(asgi.RateLimit, client, **options)

    @app.post("/", response_class=EventSourceResponse, dependencies=[] if kind == "asgi" else [Depends(routes.limit(**options))])
    async def events(count: int, fails: bool) -> AsyncIterator[int]:
        for event in range(count):
            yield event
        await asyncio.sleep(0.05)
        if fails:
            raise RuntimeError("the upstream has failed")

    add_http_middleware(app, where)
    post = sites.caller(kind, app, ending)
    for query, spent in {"count=0&fails=1": 0, "count=0&fails=0": 4_000, "count=1&fails=1": 8_000}.items():
        post(f"/?{query}")
        assert onceward.usage("bill-tokens", account).used == spent, query


def call_asgi(app: Any, send: Any, has_left: asyncio.Event, version: str = "2.3") -> None:
    """Plays a server. From version 2.4 of ASGI on, its `send` raises `OSError` after a hang-up."""
    scope = {"type": "http", "asgi": {"spec_version": version}, "method": "POST", "path": "/", "query_string": b"", "headers": []}
    messages = [{"type": "http.request"}]

    async def receive() -> Any:
        return messages.pop() if messages else await has_left.wait() and {"type": "http.disconnect"}

    with suppress(ClientDisconnect, OSError):
        asyncio.run(app(scope, receive, send))


@pytest.mark.parametrize("kind", ["asgi", "fastapi"])
def test_a_hang_up_before_the_first_byte_costs_the_estimate(shop: Any) -> None:
    async def send(_: object) -> None:
        raise OSError("the client has left")

    shop.start({"reserve": {"bill-tokens": 4_000}}, handler=lambda *_: (200, iter([b"a"])))
    call_asgi(shop.app, send, asyncio.Event(), "2.4")
    assert shop.used("bill-tokens") == 4_000


@pytest.mark.parametrize(("kind", "where"), [("asgi", ""), ("fastapi", ""), *WITH_HTTP_MIDDLEWARE])
@pytest.mark.parametrize("shape", ["async", "nested", "blocking"])
def test_a_stream_that_a_hang_up_finds_at_its_yield_sets_its_cost_in_its_cleanup(
    shop: Any, where: str, shape: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("onceward_client._middleware.hang_ups.GRACE", 0)
    has_left = asyncio.Event()

    def blocking(cost: Any) -> Iterator[bytes]:
        try:
            yield from itertools.repeat(b"a")
        finally:
            cost.set(10)

    async def endless(cost: Any) -> AsyncIterator[bytes]:
        try:
            while True:
                yield b"a"
        finally:
            cost.set(10)

    async def send(message: Any) -> None:
        if message.get("body"):
            has_left.set()
        await asyncio.sleep(0)

    stream = {"async": endless, "nested": lambda cost: (chunk async for chunk in endless(cost)), "blocking": blocking}[shape]
    shop.start({"reserve": {"bill-tokens": 4_000}}, handler=lambda _, cost: (200, stream(cost)))
    add_http_middleware(shop.app, where)
    call_asgi(shop.app, send, has_left)
    assert shop.used("bill-tokens") == 10


@pytest.mark.parametrize("is_async", [False, True])
def test_a_block_that_fails_without_a_cost_pays_nothing(
    nodes: list[str], onceward: Onceward, account: str, is_async: bool
) -> None:
    limits = [Limit("bill-tokens", account, 4_000), Limit("bill", account, reserve=False)]

    async def fail() -> None:
        async with AsyncOnceward(nodes, deadline=100) as client, client.reserve(limits):
            raise BrokenPipeError

    if is_async:
        with pytest.raises(BrokenPipeError):
            asyncio.run(fail())
    else:
        with pytest.raises(BrokenPipeError), onceward.reserve(limits):
            raise BrokenPipeError
    usage = onceward.usage("bill-tokens", account)
    assert (usage.used, usage.reserved, onceward.usage("bill", account).used) == (0, 0, 0)


EVENTS = [b'data: {"choices":[{"delta":{"content":"Hi"}}]}\n\n', b"data: [DONE]\n\n"]


def events(moment: str, cost: Any, may_end: threading.Event) -> Iterator[bytes]:
    """The stream stays open after its last event, so the client always hangs up first."""
    try:
        if moment == "before":
            cost.set(10)
        yield from EVENTS
        if moment == "after":
            time.sleep(0.1)
            cost.set(10)
        while not may_end.wait(0.01):
            yield b": more\n\n"
    finally:
        if moment == "finally":
            cost.set(10)


async def events_async(moment: str, cost: Any, may_end: threading.Event) -> AsyncIterator[bytes]:
    try:
        if moment == "before":
            cost.set(10)
        for event in EVENTS:
            yield event
        if moment == "after":
            await asyncio.sleep(0.1)
            cost.set(10)
        while not may_end.is_set():
            await asyncio.sleep(0.01)
            yield b": more\n\n"
    finally:
        if moment == "finally":
            cost.set(10)


@pytest.mark.parametrize("serve", ["uvicorn"], indirect=True)
@pytest.mark.parametrize(
    ("kind", "stream"),
    [*((kind, events) for kind in sites.MIDDLEWARE + sites.OF_ROUTES), *((kind, events_async) for kind in ASYNC)],
)
def test_a_cost_stands_when_a_client_hangs_up_at_the_last_event(
    shop: Any, kind: str, stream: Any, serve: Any, ending: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_end = threading.Event()
    shop.start({"reserve": {"bill-tokens": 4_000}}, handler=lambda query, cost: (200, stream(query["set"], cost, may_end)))
    if kind in ASYNC:
        url = serve(shop.app).base_url
    else:
        server = make_server("127.0.0.1", 0, shop.app, threaded=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        ending.callback(server.server_close)
        ending.callback(server.shutdown)
        url = f"http://127.0.0.1:{server.server_port}"
    ending.callback(may_end.set)
    # When the cost is set, how long the stream may go on for it, and what the request costs.
    stories = [("before", 3_600, 10), ("after", 3_600, 10), ("never", 0.05, 4_000), ("finally", 0.05, 10)]
    spent = 0
    for calls, (moment, grace, cost) in enumerate(stories, 1):
        monkeypatch.setattr("onceward_client._middleware.hang_ups.GRACE", grace)
        with httpx.stream("POST", f"{url}/?set={moment}", timeout=100, trust_env=False) as response:
            assert "data: [DONE]" in response.iter_lines()
        wait_until(lambda calls=calls: shop.wire.count("settle") >= calls)
        spent += cost
        assert shop.used("bill-tokens") == spent, moment


@every_adapter
@pytest.mark.parametrize(
    ("policy", "options", "status"),
    [("bill", {}, 503), ("bill", {"fail_open": True}, 200), ("bill-open", {}, 200), ("bill-rate", {"fail_open": False}, 503)],
)
def test_without_nodes_a_limit_follows_its_policy_unless_fail_open_is_given(
    shop: Any, caplog: pytest.LogCaptureFixture, policy: str, options: Layer, status: int
) -> None:
    post = shop.start({"limit": [policy, "9/s"], **options})
    assert post("/").status_code == 200
    shop.wire.is_down = True
    assert post("/").status_code == status
    effect = "requests get 503" if status == 503 else "requests pass unchecked" if options else "this process counts requests"
    assert f"so {effect}" in caplog.text


@pytest.mark.parametrize("kind", ["asgi", "wsgi"])
def test_the_last_result_of_any_check_says_whether_a_policy_fails_closed(shop: Any) -> None:
    cluster, name = FakeCluster(), uuid.uuid4().hex
    wire = shop.client["transport"] = Wire(cluster)
    post, other = shop.start({"limit": name}), Onceward(shop.client["nodes"], transport=cluster)
    wire.is_down = True
    assert post("/").status_code == 200
    # The second result is a refusal.
    for policy, status in [({}, 503), ({"on_unavailable": "allow"}, 200), ({}, 503)]:
        other.put_policy(name, algorithm="calendar", rate="1/month", **policy)
        other.check(name, "bob")
        assert post("/").status_code == status


@pytest.mark.parametrize(("waits", "status", "calls"), [([0.8, 0.8], 200, 3), ([0.8] * 9, 503, 3), ([0.0] * 9, 503, 1)])
def test_a_check_outlasts_an_election_and_does_not_wait_without_a_majority(
    mock_node: Any, limited: Any, monkeypatch: pytest.MonkeyPatch, waits: list[float], status: int, calls: int
) -> None:
    node, left, now = mock_node(), list(waits), [1e9]
    monkeypatch.setattr("onceward_client._middleware.checker.monotonic", lambda: now[0])

    def decide(_: object) -> tuple[int, Any]:
        if not left:
            return decision(True)
        now[0] += left.pop()
        return 503, decision(False, degraded="denied")[1]

    node.decide, node.instead = decide, lambda call: (200, {}) if call.path.endswith("refund") else None
    assert (limited([node.url], "bill").get(), len(node.keys())) == (status, calls)


def test_a_check_is_retried_at_the_only_url_if_its_leader_dies(
    mock_node: Any, limited: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("onceward_client._middleware.checker.monotonic", lambda: 1e9)
    node, answers = mock_node(), [decision(True), (504, {"code": "outcome_unknown"})]
    node.decide = lambda _: answers.pop()
    assert limited([node.url], "bill", timeout=30).get() == 200
    assert node.calls[0].body == node.calls[1].body


def test_the_fake_refunds_a_replay_as_a_node_does(ending: ExitStack) -> None:
    client = {"nodes": ["http://fake"], "transport": FakeCluster()}
    Onceward(**client).put_policy("monthly", **MONTHLY)
    layers = [{"limit": "monthly", "key": lambda _: "ann"}, {"account": lambda _: "ann"}]
    post = sites.caller("wsgi", sites.application("wsgi", client, {"": layers}, lambda *_: (200, b""), ending), ending)
    assert [post("/", headers=KEYED).status_code for _ in range(3)] == [200] * 3
    assert Onceward(**client).usage("monthly", "ann").used == 1
