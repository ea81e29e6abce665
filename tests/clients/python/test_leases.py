"""Plans, reservations and slots."""

import asyncio
import json
import re
import time
from datetime import date, datetime, timezone
from pathlib import Path

import httpx
import pytest

from onceward_client import AsyncOnceward, Billing, Limit, Onceward, RateLimited, Refused, Unavailable, asgi, wsgi
from onceward_client.testing import FakeCluster

HOUR = 3_600


def limits(key):
    return [Limit("slots", key), Limit("tokens", key, 100)]


def state(onceward, key):
    """The slots in use, and the tokens that are gone."""
    return onceward.usage("slots", key).used, 5_000 - onceward.usage("tokens", key).remaining


def wait_until(condition):
    end = time.monotonic() + 100
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.02)


class Lossy(httpx.HTTPTransport):
    """The first call of each `lost` operation gets a 504. Of those, only a check reaches the node.

    Each lease lasts for an hour there, so none expires on a slow machine.
    """

    def __init__(self, *lost, retry_after=HOUR):
        super().__init__()
        self.lost, self.retry_after, self.seen, self.ids = set(lost), retry_after, [], set()

    def handle_request(self, request):
        operation, body = request.url.path.split("/")[-1], json.loads(request.content)
        body |= {"lease_ms": HOUR * 1000} if "lease_ms" in body else {}
        while operation not in self.lost or operation == "check":
            response = super().handle_request(httpx.Request("POST", request.url, json=body))
            response.read()
            if response.status_code < 500:
                break
        if operation in self.lost:
            self.lost.remove(operation)
            response = httpx.Response(504, headers={"retry-after": str(self.retry_after)})
        self.ids.add(body["request_id"])
        self.seen.append((operation, response.status_code))
        return response


def test_the_readme_reserves(onceward):
    readme = (Path(__file__).parents[3] / "clients/python/README.md").read_text()
    code = re.search(r"### Slots and reservations\n.*?```python\n(.*?)```", readme, re.DOTALL)[1]
    exec(code, {"onceward": onceward, "generate": lambda: 1_230})
    assert state(onceward, "alice") == (0, 1_230)


def test_plans_are_assigned_or_named(onceward, nodes):
    onceward.put_policy("monthly", algorithm="calendar", rate="5/month", plans={"pro": {"rate": "90/month"}})
    key = "a/b ?"
    onceward.assign("monthly", key, plan="pro", anchor=date(2026, 1, 15))
    decision = onceward.check("monthly", key)
    assert (decision.plan, decision.limit, decision.used, decision.debt, decision.period.start.day) == ("pro", 90, 1, 0, 15)
    assert onceward.check("monthly", "bob", plan="pro").limit == onceward.usage("monthly", "eve", plan="pro").limit == 90
    with pytest.raises(Refused, match="it has pro"):
        onceward.assign("monthly", key, plan="gold")
    with pytest.raises(Refused, match="plam"):
        onceward.assign("monthly", key, plam="pro")

    async def downgrade():
        async with AsyncOnceward(nodes, deadline=30) as client:
            await client.assign("monthly", key, plan=None)
            return (await client.usage("monthly", key)).assignment

    assignment = asyncio.run(downgrade())
    assert (assignment.plan, assignment.anchor) == (None, datetime(2026, 1, 15, tzinfo=timezone.utc))


def test_credits_and_overage_are_billed(onceward, nodes):
    onceward.put_policy("billed", algorithm="calendar", rate="5/month", overage=4, keep_periods=2)
    key, expiry = "a/b ?", datetime(2999, 1, 1, tzinfo=timezone.utc)
    assert [onceward.add_credits("billed", key, 10, purchase_id="pi_1", expires_at=expiry) for _ in range(2)] == [10, 10]
    with pytest.raises(Refused, match="another amount or expiry"):
        onceward.add_credits("billed", key, 10, purchase_id="pi_1")
    assert [onceward.check("billed", key, cost).allowed for cost in (20, 17)] == [False, True]
    assert onceward.usage("billed", key).billing == Billing(allowance=5, credits=0, prepaid=10, overage=2)

    async def buy():
        async with AsyncOnceward(nodes, deadline=30) as client:
            return await client.add_credits("billed", key, 3, purchase_id="pi_2"), await client.history("billed", key)

    left, [period] = asyncio.run(buy())
    assert (left, period.start.day, period.limit, period.final) == (3, 1, 5, False)
    assert (period.charged, period.prepaid, period.overage) == (17, 10, 2)
    assert onceward.history("billed", "nobody") == []


def test_a_lease_is_extended_and_settled_by_hand(onceward, account):
    checked = [*limits(account), Limit("requests", account, reserve=False)]
    results = onceward.check_all(checked, request_id="r1", lease=HOUR).results
    assert (results[1].reserved, results[2].reserved or 0) == (100, 0)
    assert onceward.extend_lease(checked, "r1", 2 * HOUR).results[0].reset_after > 1.5 * HOUR
    onceward.settle_lease([("slots", account), ("tokens", account)], "r1")
    assert state(onceward, account) == (0, 100)
    with pytest.raises(Refused, match="422"):
        onceward.settle_lease([("tokens", account, 1)], "r1")


def test_an_exception_settles_the_reservation(onceward, account):
    with pytest.raises(KeyError), onceward.reserve([*limits(account), ("tokens", account, 100)], lease=HOUR) as reservation:
        assert state(onceward, account) == (1, 200)
        with pytest.raises(RateLimited) as denied, onceward.reserve([("tokens", account, 4_900)]):
            pytest.fail("the work ran")
        assert denied.value.decision.denied_by == "reservations"
        for wrong in [(-1,), (1.5,), (None,), (10**13,), (1, "token")]:
            with pytest.raises(ValueError, match=r"whole number|nothing is reserved"):
                reservation.cost.set(*wrong)
        reservation.cost.set(30, "tokens")
        raise KeyError
    assert state(onceward, account) == (0, 30)


def test_a_task_that_is_cancelled_again_and_again_frees_its_slot(onceward, nodes, account):
    async def main():
        async with AsyncOnceward(nodes, deadline=30) as client:
            began = asyncio.Event()

            async def work():
                async with client.reserve(limits(account), lease=HOUR):
                    began.set()
                    await asyncio.Future()

            task = asyncio.create_task(work())
            await began.wait()
            while task.cancel():  # noqa: ASYNC110
                await asyncio.sleep(0)

    asyncio.run(main())
    assert state(onceward, account) == (0, 100)


def test_a_cancelled_request_with_a_key_keeps_its_slot_until_its_handler_ends():
    cluster = FakeCluster()
    cluster.limit("slots", 1)

    def is_free():
        return Onceward("http://fake", transport=cluster).check("slots", "ann").allowed

    async def main():
        began, may_end, client = asyncio.Event(), asyncio.Event(), AsyncOnceward("http://fake", transport=cluster)

        async def handler(scope, receive, send):
            began.set()
            await may_end.wait()

        app = asgi.Idempotency(handler, client, account=lambda _: "ann")
        http = httpx.AsyncClient(transport=httpx.ASGITransport(asgi.RateLimit(app, client, slots="slots", key=lambda _: "ann")))
        request = asyncio.create_task(http.post("http://app", headers={"idempotency-key": "k"}))
        await began.wait()
        request.cancel()
        await asyncio.wait([request])
        assert not is_free()
        may_end.set()
        await asyncio.to_thread(wait_until, is_free)

    asyncio.run(main())


@pytest.mark.parametrize(("method", "headers"), [("GET", [("content-length", "2")]), ("HEAD", [])])
def test_the_slot_is_free_before_the_bytes_that_complete_a_response_leave(method, headers):
    cluster, seen = FakeCluster(), []
    cluster.limit("slots", 1)
    client, options = Onceward("http://fake", transport=cluster), {"slots": "slots", "key": lambda _: "ann"}

    def is_free():
        return client.check("slots", "ann", 0).remaining == 1

    def wsgi_app(environ, start_response):
        start_response("200 OK", headers)
        return [b"a", b"b"]

    async def asgi_app(scope, receive, send):
        await send({"type": "http.response.start", "status": 200, "headers": [(a.encode(), b.encode()) for a, b in headers]})
        for chunk in (b"a", b"b"):
            await send({"type": "http.response.body", "body": chunk, "more_body": True})

    async def send(message):
        seen.append(is_free())

    body = wsgi.RateLimit(wsgi_app, client, **options)({"REQUEST_METHOD": method}, lambda *_: None)
    assert [is_free() for _ in body] == [method == "HEAD", True]
    app = asgi.RateLimit(asgi_app, AsyncOnceward("http://fake", transport=cluster), **options)
    asyncio.run(app({"type": "http", "method": method, "path": "/", "headers": []}, None, send))
    assert seen == [method == "HEAD", method == "HEAD", True]


def test_a_retried_check_keeps_its_id_and_a_settlement_is_retried(onceward, nodes, account):
    lossy = Lossy("check", "settle", retry_after=0)
    with Onceward(nodes, transport=lossy, deadline=30).reserve(limits(account)):
        pass
    assert (state(onceward, account), len(lossy.ids), lossy.lost) == ((0, 100), 1, set())


def test_a_renewal_follows_one_that_failed_and_a_settlement_goes_on_in_the_background(onceward, nodes, account):
    lossy = Lossy("extend", "settle")
    with Onceward(nodes[0], transport=lossy, deadline=30).reserve(limits(account), lease=0.15):
        wait_until(lambda: ("extend", 200) in lossy.seen)
    wait_until(lambda: state(onceward, account) == (0, 100))


@pytest.mark.parametrize("through", ["reserve", "middleware"])
def test_a_lease_whose_check_got_no_answer_is_given_back(onceward, nodes, account, through):
    lossy = Lossy("check")
    client = Onceward(nodes[0], transport=lossy, deadline=30)
    if through == "reserve":
        with pytest.raises(Unavailable), client.reserve(limits(account)):
            pytest.fail("the work ran")
    else:
        app = wsgi.RateLimit(None, client, slots="slots", reserve={"tokens": 100}, key=lambda _: account, fail_open=False)
        assert httpx.Client(transport=httpx.WSGITransport(app)).get("http://app").status_code == 503
    wait_until(lambda: ("settle", 200) in lossy.seen)
    assert state(onceward, account) == (0, 0)


def test_a_degraded_admission_has_no_lease_to_renew(api, caplog):
    degraded = {"results": [{"allowed": True, "remaining": 1, "retry_after_ms": 0, "degraded": "allowed"}]}
    api.answers = [(200, {}, json.dumps(degraded).encode()), (400, {}, b"")]
    with Onceward(api.url, deadline=30) as client, client.reserve([("slots", "ann")], lease=0.1):
        time.sleep(0.1)
    assert ([request.path for request in api.requests], caplog.records) == (["/v1/limits/check", "/v1/limits/settle"], [])


def test_the_fake_cluster_settles():
    onceward = Onceward("http://fake", transport=FakeCluster())
    onceward.put_policy("slots", algorithm="concurrency", limit=1)
    for remaining in (4, 2):
        with onceward.reserve([("slots", "ann"), ("9/h", "ann", 5)]) as reservation:
            assert (reservation.decision.results[1].remaining, onceward.check("slots", "ann").allowed) == (remaining, False)
            reservation.cost.set(2)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "a limit is"),
        ({"slots": 5}, "a limit is"),
        ({"slots": "5/s"}, "concurrency"),
        ({"reserve": "tokens"}, "an estimate"),
        ({"reserve": {"tokens": 0}}, "an estimate"),
        ({"limit": "tokens", "reserve": {"tokens": 5}}, "each of them once"),
        ({"limit": "1/s", "plan": "pro"}, "stored policy"),
        ({"limit": "api", "plan": 5}, "name of a plan"),
        ({"slots": "slots", "cost": 2}, "cost needs"),
        ({"limit": "1/s", "counts": 401}, "list of statuses"),
        ({"slots": "slots", "counts": [401]}, "counts needs"),
        ({"slots": "slots", "lease": 0}, "86400 seconds"),
        ({"limit": "1/s", "lease": 30}, "lease needs"),
    ],
)
def test_a_mistake_in_the_options_of_a_limit_is_told_at_once(options, message):
    with pytest.raises((TypeError, ValueError), match=message):
        wsgi.RateLimit(None, Onceward("http://fake"), **options)
