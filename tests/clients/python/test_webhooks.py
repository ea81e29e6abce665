"""A Standard Webhook is verified, and handled once for its id."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path

import httpx
import pytest
from standardwebhooks.webhooks import Webhook

from onceward_client import AsyncOnceward, Fenced, Onceward, Unverified

SECRET, OTHER, BODY = "whsec_" + "a" * 32, "whsec_" + "b" * 32, '{"order": "é"}'


def signed(secret=SECRET, age=0, prefix="Webhook"):
    at = datetime.now(timezone.utc) - timedelta(seconds=age)
    signature = "v1a,AAAA " + Webhook(secret).sign("msg_1", at, BODY)
    return {f"{prefix}-Id": "msg_1", f"{prefix}-Timestamp": str(int(at.timestamp())), f"{prefix}-Signature": signature}


def test_what_is_not_verified_uses_up_no_id(onceward, account):
    events = []
    changed = [signed() | {"Webhook-Id": "ü"}, signed() | {"Webhook-Challenge": "a"}]
    for headers in [signed(OTHER), signed(age=400), signed(age=-400), {}, *changed]:
        with pytest.raises(Unverified):
            onceward.handle_webhook(account, SECRET, headers, BODY, events.append)
    with pytest.raises(TypeError, match="raw bytes"):
        onceward.handle_webhook(account, SECRET, signed(), {"order": "é"}, events.append)
    with pytest.raises(ValueError, match="base64"):
        onceward.handle_webhook(account, "whsec_", signed(), BODY, events.append)
    assert onceward.handle_webhook(account, [OTHER, SECRET + "\n"], signed(prefix="svix"), BODY.encode(), events.append)
    assert events == [{"order": "é"}]


def test_copies_run_the_handler_once_and_a_failure_lets_the_retry_run_it(onceward, account):
    with pytest.raises(KeyError):
        onceward.handle_webhook(account, SECRET, signed(), BODY, lambda event: event["missing"])
    with ThreadPoolExecutor(8) as threads:
        ran = threads.map(lambda _: onceward.handle_webhook(account, SECRET, signed(), BODY, lambda _: object()), range(8))
    assert sum(ran) == 1
    assert onceward.handle_webhook(account + "-other", SECRET, signed(), BODY, print)


def test_a_retry_takes_over_from_a_handler_that_is_cut_off(onceward, nodes, account):
    class WithoutRenewals(httpx.HTTPTransport):
        def handle_request(self, request):
            return httpx.Response(400) if request.url.path.endswith("extend") else super().handle_request(request)

    def hang(_):
        time.sleep(1.5)
        assert onceward.handle_webhook(account, SECRET, signed(), BODY, print)

    with pytest.raises(Fenced):
        Onceward(nodes, deadline=30, transport=WithoutRenewals()).handle_webhook(account, SECRET, signed(), BODY, hang, lease=1)


def test_the_async_client_awaits_the_handler(nodes, account):
    events = []

    async def handler(event):
        events.append(event)
        return object()

    async def twice():
        async with AsyncOnceward(nodes, deadline=30) as onceward:
            return [await onceward.handle_webhook(account, SECRET, signed(), BODY, handler) for _ in range(2)]

    assert (asyncio.run(twice()), len(events)) == ([True, False], 1)


def test_a_handler_gets_the_event_type_if_it_names_it(onceward, account):
    got, typed = [], signed() | {"Onceward-Event-Type": "order.paid"}
    for number, (headers, handler) in enumerate([
        (typed, lambda _, event_type: got.append(event_type)),
        (signed(), lambda _, *, event_type: got.append(event_type)),
        (typed, lambda event_type: got.append(event_type)),
        (typed, lambda _, **more: got.append(more)),
    ]):
        onceward.handle_webhook(f"{account}-{number}", SECRET, headers, BODY, handler)
    assert got == ["order.paid", None, {"order": "é"}, {}]


def test_the_readme_handles_a_webhook_once(onceward):
    readme = (Path(__file__).parents[3] / "clients/python/README.md").read_text()
    code, events = readme.split("## Handle a webhook once")[1].split("```python")[1].split("```")[0], []
    for _ in range(2):
        exec(code, {"onceward": onceward, "secret": SECRET, "headers": signed(), "body": BODY, "fulfil": events.append})
    assert len(events) == 1
