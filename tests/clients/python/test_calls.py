"""Checks, and calls to other APIs."""

import asyncio
import io
import json
import time
import uuid

import httpx
import httpx2
import pytest

from onceward_client import AsyncOnceward, Decision, Limit, Onceward, Refused, Unavailable, call_once, call_once_async

BUSY, CREATED = (503, {}, b""), (201, {}, b"")
ALLOWED = (200, {}, json.dumps({"results": [{"allowed": True, "remaining": 1, "retry_after_ms": 0}]}).encode())


def call_async(*arguments, **options):
    return asyncio.run(call_once_async(*arguments, **options))


both = pytest.mark.parametrize("call", [call_once, call_async])


def test_a_check_has_a_request_id_only_if_the_caller_gives_one(api):
    api.answers = [ALLOWED]
    with Onceward([api.url]) as onceward:
        assert onceward.check("api", "ann") == Decision(True, 1, 0.0)
        onceward.check("api", "ann", request_id="r1")
    assert [json.loads(request.body).get("request_id") for request in api.requests] == [None, "r1"]


def test_several_limits_are_one_decision_with_limit_reset_and_headers(onceward, account):
    limits = [("100 per day", account), Limit("5/hour", account, cost=3)]
    first, second = onceward.check_all(limits), onceward.check_all(limits)
    assert (first.allowed, first.limit, first.remaining, first.headers["ratelimit-limit"]) == (True, 5, 2, "5")
    assert first.reset_after > 3000
    assert (second.allowed, [result.remaining for result in second.results]) == (False, [99, 2])
    assert int(second.headers["retry-after"]) >= second.retry_after > 0
    with pytest.raises(Refused, match="100/min"):
        onceward.check("5/fortnight", account)


@pytest.mark.parametrize("make", [uuid.uuid4, lambda: uuid.uuid4().int])
def test_a_uuid_or_an_integer_names_the_same_as_its_text(onceward, make):
    name = make()
    onceward.put_policy(policy := f"p{name}", algorithm="calendar", rate="10/month", keep_periods=2, timeout_ms=2_000)
    onceward.request("POST", "/api/v1/app", {"name": "shop", "uid": str(name)}).raise_for_status()
    messages = set()
    for one in name, str(name):
        assert onceward.once(one, one, lambda one=one: type(one).__name__, fingerprint=one) == type(name).__name__
        assert onceward.add_credits(policy, one, 5, purchase_id=one) == 5
        assert onceward.check(policy, one, request_id=one).allowed
        with onceward.reserve([Limit(policy, one, 2)]):
            messages.add(onceward.publish(one, "paid", {"n": 1}, event_id=one))
    assert (onceward.usage(policy, name).used, onceward.history(policy, name)[0].charged, len(messages)) == (5, 5, 1)
    onceward.assign(policy, name, anchor="2026-01-15T00:00:00Z")
    assert onceward.usage(policy, str(name)).assignment.anchor.day == 15


def test_publish_creates_a_missing_application_and_finds_one_by_its_id(onceward, account):
    onceward.publish(name := f"{account} é/", "paid", {})
    app = onceward.request("POST", "/api/v1/app?get_if_exists=true", {"name": "shop", "uid": name}).json()["id"]
    onceward.publish(app, "paid", {})
    assert len(onceward.request("GET", f"/api/v1/app/{app}/msg").json()["data"]) == 2


@both
@pytest.mark.parametrize("key", [uuid.uuid4(), 7, 0])
def test_a_uuid_or_an_integer_can_be_the_key_of_a_call(api, call, key):
    call("POST", api.url, key=key)
    assert api.requests[0].headers["idempotency-key"] == str(key)


def test_a_node_that_asks_to_wait_does_not_keep_the_next_from_being_asked(api, nodes, account):
    api.answers = [(503, {"retry-after": 3600}, b"")]
    with Onceward([api.url, *nodes], deadline=30) as onceward:
        assert onceward.check("1/h", account).allowed


def test_a_proxy_is_used_only_if_the_caller_asks_for_it(api, nodes, monkeypatch):
    api.answers = [ALLOWED]
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    for name in ("http_proxy", "HTTP_PROXY"):
        monkeypatch.setenv(name, api.url)
    Onceward(nodes, "secret").check("9/s", "ann")
    asyncio.run(AsyncOnceward(nodes, "secret").check("9/s", "ann"))
    assert [call("POST", f"{nodes[0]}/nothing").status_code for call in (call_once, call_async)] == [404, 404]
    assert api.requests == []
    Onceward(nodes, proxy=api.url).check("9/s", "ann")
    assert [request.path for request in api.requests] == [f"{nodes[0]}/v1/limits/check"]


@both
@pytest.mark.parametrize("name", ["Idempotency-Key", "IDEMPOTENCY-KEY", "idempotency-key"])
def test_the_callers_key_and_headers_are_kept(api, call, name):
    api.answers = [BUSY, CREATED]
    call("POST", api.url, headers={name: "job-7", "X-Own": "1"}, params={"a": "b"}, json={"amount": 1})
    sent = [(one.path, one.headers.get_all("idempotency-key"), one.headers["x-own"], one.body) for one in api.requests]
    assert sent == [("/?a=b", ["job-7"], "1", b'{"amount":1}')] * 2


@pytest.mark.parametrize("library", [httpx, httpx2])
def test_a_client_of_either_library_is_retried_after_a_lost_connection(library):
    seen = []

    def respond(request):
        seen.append((request.content, request.headers["idempotency-key"], request.extensions["timeout"]["read"]))
        if len(seen) % 2:
            raise library.ReadError("lost")
        return library.Response(201)

    for call, kind in [(call_once, library.Client), (call_async, library.AsyncClient)]:
        client = kind(transport=library.MockTransport(respond))
        assert isinstance(call("POST", "http://api", key="k", client=client, content=b"pay", deadline=3600), library.Response)
    assert seen == [(b"pay", "k", 30)] * 4


@pytest.mark.parametrize("library", [httpx, httpx2])
def test_the_timeouts_and_the_key_of_the_callers_client_are_kept(library):
    seen = []
    transport = library.MockTransport(lambda request: seen.append(request) or library.Response(201))
    with library.Client(transport=transport, timeout=7, headers={"Idempotency-Key": "job-7"}) as client:
        call_once("POST", "http://api", client=client)
        call_once("POST", "http://api", client=client, deadline=3600, timeout=library.Timeout(90, connect=2))
    timeouts = [request.extensions["timeout"] for request in seen]
    assert [(timeout["connect"], timeout["read"]) for timeout in timeouts] == [(7, 7), (2, 90)]
    assert [request.headers["idempotency-key"] for request in seen] == ["job-7"] * 2


@pytest.mark.parametrize("limited", ["threads", "tasks"], indirect=True)
def test_a_transport_may_be_of_httpx2(request, limited, mock_node):
    node, is_async = mock_node(), request.node.callspec.params["limited"] == "tasks"
    transport = httpx2.AsyncHTTPTransport() if is_async else httpx2.HTTPTransport()
    app = limited([node.url], client={"transport": transport}, timeout=30, fail_open=True)
    assert app.flood(["ann", "bob"] * 5) == {429: 10}
    node.die()
    assert app.get("eve") == 200


@both
def test_each_retry_and_each_run_of_a_job_uploads_the_same_bytes(api, call):
    api.answers = [BUSY, CREATED]
    for _ in range(2):
        call("POST", api.url, key="job-7", data={"a": "b"}, files={"file": ("a.txt", io.BytesIO(b"content"))})
    ((kind, body),) = {(request.headers["content-type"], request.body) for request in api.requests}
    assert len(api.requests) == 3
    assert b"content" in body and body.endswith(f"--{kind.split('boundary=')[1]}--\r\n".encode())


def test_a_body_that_can_be_read_only_once_is_sent_again(api):
    api.answers = [BUSY, CREATED]
    call_once("POST", api.url, content=iter([b"pay", b"ment"]))

    async def chunks():
        yield b"payment"

    call_async("POST", api.url, content=chunks())
    assert [request.body for request in api.requests] == [b"payment"] * 3


@both
@pytest.mark.parametrize(
    "final",
    [
        (500, {"Idempotent-Replayed": "true"}, b""),
        (429, {"Idempotent-Replayed": "true"}, b""),
        (409, {}, b'{"code": "indeterminate"}'),
        (409, {}, b'{"code": "answer_not_kept"}'),
    ],
)
def test_a_response_that_no_retry_changes_is_final(api, call, final):
    api.answers = [(500, {"retry-after": -5}, b""), final, CREATED]
    assert call("POST", api.url).status_code == final[0]


@both
@pytest.mark.parametrize("form", ["%a, %d %b %Y %H:%M:%S GMT", "%A, %d-%b-%y %H:%M:%S GMT", "%a %b %e %H:%M:%S %Y"])
def test_a_date_in_retry_after_counts(api, call, form):
    past, future = ((503, {"retry-after": time.strftime(form, time.gmtime(time.time() + ahead))}, b"") for ahead in (-600, 600))
    api.answers = [past, (503, {"retry-after": "Mon, 01 Jan 99999999999 00:00:00 GMT"}, b""), future, CREATED]
    with pytest.raises(Unavailable):
        call("POST", api.url)
    assert len(api.requests) == 3


def test_a_decision_is_true_if_it_allows(onceward, account):
    assert [bool(onceward.check("1/year", account)) for _ in range(2)] == [True, False]


def test_without_a_final_response_the_call_is_unavailable(api):
    api.answers = [(503, {"retry-after": 3600}, b"")]
    with pytest.raises(Unavailable, match="503"):
        call_once("POST", api.url)
