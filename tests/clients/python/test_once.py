"""Work that runs once: its result, its deadline, and processes, threads and tasks that share a client."""

import asyncio
import json
import multiprocessing
import pickle
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import httpx
import pydantic
import pytest

from onceward_client import AsyncOnceward, CompletionPending, Indeterminate, Onceward, Outcome, ResultNotKept, Unavailable

AT = datetime(2026, 1, 2, 3, 4, 5, 6, timezone.utc)


class Receipt(pydantic.BaseModel):
    at: datetime
    amount: Decimal


@dataclass
class Line:
    on: date


RECEIPT = Receipt(at=AT, amount=Decimal("1.10"))
USUAL = {
    "at": AT,
    "more": [AT.date(), AT.time(), timedelta(1, 2, 3), Decimal("1.10"), UUID(int=7), b"\xff", (1, {2}), {3: None}],
    "own": {"$type": "uuid", "value": 1},
}


def never():
    raise AssertionError("the work ran again")


def state(onceward, account):
    return onceward.request("GET", f"/v1/idempotency/{account}/k").json().get("state", "free")


def wait_for(wanted, onceward, account):
    end = time.monotonic() + 50
    while (found := state(onceward, account)) != wanted:
        assert time.monotonic() < end, found
        time.sleep(0.02)


@pytest.mark.parametrize(
    ("result", "serializer", "expected"),
    [
        (None, None, None),
        (USUAL, None, USUAL),
        (Line(AT.date()), None, {"on": AT.date()}),
        (RECEIPT, None, {"at": "2026-01-02T03:04:05.000006Z", "amount": "1.10"}),
        (RECEIPT, Receipt, RECEIPT),
        ([Line(AT.date())], pydantic.TypeAdapter(list[Line]), [Line(AT.date())]),
        (1j, pickle, 1j),
        ((1, 2), json, [1, 2]),
    ],
)
def test_the_first_caller_and_a_replay_get_the_same_value(onceward, account, result, serializer, expected):
    assert onceward.once_outcome(account, "k", lambda: result, serializer=serializer) == Outcome(expected, replayed=False)
    assert onceward.once_outcome(account, "k", never, serializer=serializer) == Outcome(expected, replayed=True)


def test_plain_json_is_stored_as_release_2f53880_stores_it(onceward, account):
    onceward.once(account, "k", lambda: {"paid": [1, "é"]})
    replay = onceward.request("POST", "/v1/idempotency/begin", {"account": account, "key": "k", "fingerprint": "-"})
    stored = {"status": 200, "headers": {"content-type": "application/json"}, "body": '{"paid": [1, "\\u00e9"]}'}
    assert replay.json()["response"] == stored


@pytest.mark.parametrize("result", [object(), "x" * 300_000, "x" * 3_000_000], ids=["object", "large", "huge"])
def test_work_whose_result_cannot_be_stored_is_still_done(onceward, account, result):
    with pytest.raises(ResultNotKept) as first:
        onceward.once(account, "k", lambda: result)
    assert first.value.result is result
    assert state(onceward, account) == "completed"
    with pytest.raises(ResultNotKept):
        onceward.once(account, "k", never)


def test_a_coroutine_that_nobody_awaits_is_not_done(onceward, account):
    with pytest.raises(TypeError, match="AsyncOnceward"):
        onceward.once(account, "k", lambda: asyncio.sleep(0))
    assert state(onceward, account) == "free"


def test_the_lease_does_not_prolong_the_deadline(api):
    # A client that went on for the lease would get the third answer.
    api.answers = [(503, {"retry-after": 2}, b""), (503, {"retry-after": 2}, b""), (400, {}, b"")]
    with pytest.raises(Unavailable):
        Onceward([api.url], deadline=1).once("ann", "k", never, lease=3600)
    api.requests.clear()
    with pytest.raises(Unavailable):
        Onceward([api.url], deadline=3600).once("ann", "k", never, deadline=1)


def test_waiting_for_another_attempt_may_take_longer_than_the_deadline(onceward, account):
    with ThreadPoolExecutor() as threads:
        threads.submit(onceward.once, account, "k", lambda: time.sleep(4) or "first")
        wait_for("in_progress", onceward, account)
        assert onceward.once(account, "k", never, deadline=3) == "first"


class Lossy(httpx.HTTPTransport):
    """The first `operation` gets a 504 that ends its call. It reaches its node only if it `arrives`."""

    def __init__(self, operation, arrives):
        super().__init__()
        self.operation, self.arrives = operation, arrives

    def handle_request(self, request):
        if not request.url.path.endswith(self.operation):
            return super().handle_request(request)
        self.operation = "nothing else"
        if self.arrives:
            super().handle_request(request).read()
        return httpx.Response(504, headers={"retry-after": "3600"})


def test_a_key_whose_begin_got_no_answer_is_freed(onceward, nodes, account):
    with Onceward(nodes[:1], transport=Lossy("begin", arrives=True), deadline=30) as lossy, pytest.raises(Unavailable):
        lossy.once(account, "k", never)
    assert state(onceward, account) == "free"


def test_a_key_whose_lease_ended_before_its_begin_was_retried_needs_no_person(onceward, nodes, account):
    class Late(httpx.HTTPTransport):
        is_first = True

        def handle_request(self, request):
            answer = super().handle_request(request)
            if not self.is_first:
                return answer
            self.is_first = False
            answer.read()
            wait_for("indeterminate", onceward, account)
            return httpx.Response(504)

    with Onceward(nodes[:1], transport=Late(), deadline=60) as late, pytest.raises(Unavailable):
        late.once(account, "k", never, lease=0.1)
    assert onceward.once(account, "k", lambda: "paid") == "paid"


def test_a_lost_begin_frees_no_key_of_another_attempt(onceward, nodes, account):
    with pytest.raises(ZeroDivisionError):
        onceward.once(account, "k", lambda: 1 / 0, lease=0.1)
    wait_for("indeterminate", onceward, account)
    with Onceward(nodes[:1], transport=Lossy("begin", arrives=True), deadline=30) as lossy, pytest.raises(Unavailable):
        lossy.once(account, "k", never)
    with pytest.raises(Indeterminate):
        onceward.once(account, "k", never)


@pytest.mark.parametrize("kind", ["threads", "tasks"])
def test_with_takeover_the_retry_of_work_that_raised_runs_at_once(onceward, nodes, account, kind):
    options = {"lease": 3_600, "on_lease_expiry": "takeover"}

    async def fail():
        async with AsyncOnceward(nodes, deadline=30) as client:
            await client.once(account, "k", lambda: 1 / 0, **options)

    with pytest.raises(ZeroDivisionError):
        asyncio.run(fail()) if kind == "tasks" else onceward.once(account, "k", lambda: 1 / 0, **options)
    assert onceward.once(account, "k", lambda: "paid", on_lease_expiry="takeover") == "paid"


def test_no_renewal_undoes_the_end_of_a_lease(nodes, account):
    class Slow(httpx.HTTPTransport):
        def handle_request(self, request):
            lease_ms = json.loads(request.content).get("lease_ms") if request.url.path.endswith("extend") else None
            if lease_ms == 300:
                renewing.set()
                time.sleep(1)
            if lease_ms:
                arrived.append(lease_ms)
            return super().handle_request(request)

    renewing, arrived = threading.Event(), []
    with Onceward(nodes[:1], transport=Slow(), deadline=30) as client, pytest.raises(ZeroDivisionError):
        client.once(account, "k", lambda: renewing.wait() / 0, lease=0.3, on_lease_expiry="takeover")
    assert (set(arrived[:-1]), arrived[-1]) == ({300}, 100)


def test_with_hold_work_that_raised_keeps_its_lease(onceward, account):
    with pytest.raises(ZeroDivisionError):
        onceward.once(account, "k", lambda: 1 / 0, lease=3_600)
    time.sleep(0.3)
    assert state(onceward, account) == "in_progress"


def test_a_result_that_no_node_confirmed_is_stored_later(onceward, nodes, account):
    lossy = Onceward(nodes[:1], transport=Lossy("complete", arrives=False), deadline=30)
    with lossy, pytest.raises(CompletionPending) as error:
        lossy.once(account, "k", lambda: "paid")
    assert error.value.result == onceward.once(account, "k", never) == "paid"


def own_results(once, account):
    names = [f"{account}-{number}" for number in range(20)]
    assert [once(name, "k", lambda name=name: name) for name in names * 2] == names * 2


@pytest.mark.parametrize("kind", ["own connections", "the caller's transport", "asyncio"])
def test_children_of_a_fork_get_their_own_results(nodes, account, kind):
    if kind == "asyncio":
        client, loop = AsyncOnceward(nodes[:1], deadline=30), asyncio.new_event_loop()
        loop.run_until_complete(client.check("9/s", account))
        once = lambda *arguments: asyncio.run(client.once(*arguments))  # noqa: E731
    else:
        client = Onceward(nodes[:1], deadline=30, transport=httpx.HTTPTransport() if "transport" in kind else None)
        once = client.once
        client.check("9/s", account)
    fork = multiprocessing.get_context("fork")
    children = [fork.Process(target=own_results, args=(once, f"{account}-{number}")) for number in range(4)]
    for child in children:
        child.start()
    own_results(once, account)
    for child in children:
        child.join()
    assert [child.exitcode for child in children] == [0] * 4


def test_a_child_never_uses_the_socket_of_its_parent(onceward):
    def port():
        return onceward.request("GET", "/livez").extensions["network_stream"].get_extra_info("client_addr")[1]

    fork = multiprocessing.get_context("fork")
    own, ports = port(), fork.SimpleQueue()
    child = fork.Process(target=lambda: ports.put(port()))
    child.start()
    assert ports.get() != own
    child.join()


def test_threads_get_their_own_results(onceward, account):
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda number: own_results(onceward.once, f"{account}-{number}"), range(8)))


@pytest.mark.parametrize(("operation", "left"), [("begin", "free"), ("complete", "completed")])
def test_a_cancelled_task_leaves_no_key_open(onceward, nodes, account, operation, left):
    class Stalling(httpx.AsyncHTTPTransport):
        """The first begin stalls after it has arrived, and the first completion before."""

        async def handle_async_request(self, request):
            if request.url.path.endswith(operation) and not stalled.is_set():
                if operation == "begin":
                    await (await super().handle_async_request(request)).aread()
                stalled.set()
                await asyncio.Event().wait()
            return await super().handle_async_request(request)

    async def cancel():
        async with AsyncOnceward(nodes, transport=Stalling(), deadline=30) as client:
            task = asyncio.create_task(client.once(account, "k", lambda: "paid"))
            await stalled.wait()
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert await client.once(account, "other", lambda: "own") == "own"

    stalled = asyncio.Event()
    asyncio.run(cancel())
    assert state(onceward, account) == left
