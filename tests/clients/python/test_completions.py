"""The events of a completion, and what becomes of a completion that is shed or refused."""

import json
import re

import httpx
import pytest

from onceward_client import Onceward, Refused
from onceward_client._attempts import Held
from onceward_client._messages import add_message

PAID = {"status": 201, "body": "paid"}
MIB = 1 << 20


def nested(depth):
    return {"a": json.loads("[" * (depth - 1) + "]" * (depth - 1))}


def of_size(size, character="x"):
    count, rest = divmod(size - len('{"a":""}'), len(character.encode()))
    return {"a": character * count + "x" * rest}


def complete(client, account, messages, response=PAID):
    begin = {"account": account, "key": "k", "fingerprint": "-"}
    held = Held(client._nodes, account, "k", client.request("POST", "/v1/idempotency/begin", begin).json()["token"], 30)
    return client._nodes.run(held.complete(response, messages))


def published(onceward, account):
    page = onceward.request("GET", f"/api/v1/app/{account}/msg").json()
    return sorted(message["eventType"] for message in page.get("data", ()))


def event(event_type, payload=None):
    return {"eventType": event_type, "payload": {} if payload is None else payload}


EVENTS = {
    **{f"type {name[:9]!r} of {len(name)}": [(name, {})] for name in ("A-_.9", "a" * 256, "a" * 257, "", "a b", "é", "a\n")},
    **{f"type {name!r}": [(name, {})] for name in (None, 7)},
    **{f"payload {payload!a}": [("a", payload)] for payload in ([], "{}", None, 1, {1: 10**40}, {"a": "\0\ud800"})},
    **{f"depth {depth}": [("a", nested(depth))] for depth in (128, 129)},
    **{f"{count} events": [("a", {})] * count for count in (16, 17)},
    **{f"{size} bytes of {each!a}": [("a", of_size(size, each))] for size in (MIB, MIB + 1) for each in "xé"},
    **{f"{size} bytes in all": [("a", of_size(100)), ("a", of_size(size - 100))] for size in (MIB, MIB + 1)},
}


@pytest.mark.parametrize("name", EVENTS)
def test_publish_refuses_what_a_node_refuses_and_nothing_else(onceward, account, name):
    onceward.request("POST", "/api/v1/app", {"name": account, "uid": account})
    names = {"account": account, "key": "k"}
    token = onceward.request("POST", "/v1/idempotency/begin", names | {"fingerprint": "-"}).json()["token"]
    unchecked = [{"eventType": event_type, "payload": payload} for event_type, payload in EVENTS[name]]
    completion = names | {"token": token, "response": PAID, "messages": unchecked}
    answer = onceward.request("POST", "/v1/idempotency/complete", completion)
    *earlier, last = EVENTS[name]
    messages = []
    for each in earlier:
        add_message(messages, *each)
    if answer.status_code == 200:
        add_message(messages, *last)
    else:
        with pytest.raises((TypeError, ValueError)):
            add_message(messages, *last)
    assert len(messages) == len(earlier) + (answer.status_code == 200)


def test_a_payload_is_copied():
    messages, payload = [], {"items": [1]}
    add_message(messages, "a", payload)
    payload["items"].append(2)
    assert messages == [event("a", {"items": [1]})]


def test_only_the_events_that_a_node_names_are_left_out(onceward, account, caplog):
    messages = [event("no type!"), event("a"), event("list", [1]), event("b")]
    assert complete(onceward, account, messages)
    assert (messages, published(onceward, account)) == ([event("a"), event("b")], ["a", "b"])
    assert caplog.text.count("is not published") == 2
    assert re.search(f"'list' of the idempotency key 'k' of the account '{account}' .* its payload: \\[1]", caplog.text)


@pytest.mark.parametrize("size", [300_000, 5_000_000])
def test_a_response_that_is_too_large_takes_no_event_with_it(onceward, account, size):
    assert not complete(onceward, account, [event("a")], {"status": 201, "body": "x" * size})
    assert published(onceward, account) == ["a"]


class Proxy(httpx.HTTPTransport):
    """Answers the calls that `refuses` chooses with this status, and records all."""

    def __init__(self, status, refuses, headers=None):
        super().__init__()
        self.status, self.refuses, self.headers, self.requests = status, refuses, headers, []

    def handle_request(self, request):
        self.requests.append(request)
        if self.refuses(request):
            return httpx.Response(self.status, json={"errors": ["no"]}, headers=self.headers)
        return super().handle_request(request)


@pytest.mark.parametrize("status", [400, 401, 403, 404, 413])
def test_no_other_refusal_drops_an_event(onceward, nodes, account, status):
    messages, proxy = [event("a")], Proxy(status, lambda request: b"eventType" in request.content)
    with Onceward(nodes, transport=proxy, deadline=30) as client, pytest.raises(Refused):
        complete(client, account, messages)
    state = onceward.request("GET", f"/v1/idempotency/{account}/k").json()["state"]
    assert (messages, state) == ([event("a")], "in_progress")


@pytest.mark.parametrize("status", [408, 429])
def test_a_raw_completion_that_is_shed_stays_raw(nodes, account, status):
    def kinds():
        return [request.headers["content-type"] for request in proxy.requests if request.url.path.endswith("complete")]

    proxy = Proxy(status, lambda request: request.url.path.endswith("complete") and len(kinds()) < 3)
    with Onceward(nodes, transport=proxy, deadline=30) as client:
        assert [len(client.once(account, key, lambda: "x" * 20_000)) for key in "ab"] == [20_000] * 2
    assert kinds() == ["application/octet-stream"] * 4


@pytest.mark.parametrize("status", [408, 429])
@pytest.mark.parametrize("path", ["idempotency/extend", "idempotency/abandon", "limits/settle", "msg"])
def test_other_calls_that_are_shed_are_retried(nodes, account, status, path):
    def tries():
        return sum(request.url.path.endswith(path) for request in proxy.requests)

    proxy = Proxy(status, lambda request: request.url.path.endswith(path) and tries() < 3)
    with Onceward(nodes, transport=proxy, deadline=30) as client:
        for key, options in ("a", {"on_lease_expiry": "takeover"}), ("b", {"not_done": ZeroDivisionError}):
            with pytest.raises(ZeroDivisionError):
                client.once(account, key, lambda: 1 / 0, **options)
        with client.reserve([("5/year", account)]):
            client.request("POST", "/api/v1/app", {"name": account, "uid": account})
            client.publish(account, "a", {})
    assert tries() == 3


@pytest.mark.parametrize("status", [429, 503])
def test_a_long_retry_after_does_not_end_a_call_on_a_key(nodes, account, status):
    proxy = Proxy(status, lambda _: len(proxy.requests) % 2, {"retry-after": "3600"})
    with Onceward(nodes[:1], transport=proxy, deadline=30) as client:
        assert client.once(account, "k", lambda: "paid") == "paid"
