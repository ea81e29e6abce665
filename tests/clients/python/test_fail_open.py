"""The client's option `on_fail_open`."""

import asyncio
from collections.abc import Callable
from typing import Any

import django_settings  # noqa: F401
import pytest
from django.http import HttpResponse
from django.test import RequestFactory, override_settings
from mock_node import MockNode, decision

from onceward_client import AsyncOnceward, Onceward, wsgi

Start = Callable[..., Any]


@pytest.fixture
def dead(mock_node: Start) -> str:
    node: MockNode = mock_node()
    node.die()
    return node.url


def test_it_gets_the_limits_of_each_request_that_passes_unchecked(limited: Start, dead: str) -> None:
    calls: list[list[str]] = []
    app = limited([dead], ["api", "10 per Day; 5/s"], slots="slots", client={"on_fail_open": calls.append}, fail_open=True)
    assert app.flood(["ann"] * 20) == {200: 20}
    assert calls == [["api", "10 per Day", "5/s", "slots"]] * 20


def test_the_fallback_calls_it_only_for_the_requests_that_pass(limited: Start, dead: str) -> None:
    calls: list[list[str]] = []
    assert limited([dead], "5/hour", client={"on_fail_open": calls.append}).flood(["ann"] * 50) == {200: 5, 429: 45}
    assert calls == [["5/hour"]] * 5


def test_each_limiter_of_a_request_calls_it(dead: str) -> None:
    calls: list[list[str]] = []
    with Onceward(dead, on_fail_open=calls.append) as client:
        app = wsgi.RateLimit(wsgi.RateLimit(lambda *_: [b"ran"], client, "1/s"), client, "api")
        assert list(app({"REQUEST_METHOD": "GET"}, print)) == [b"ran"]
    assert calls == [["api"], ["1/s"]]


def test_it_gets_the_policies_that_a_node_has_let_pass_unchecked(limited: Start, mock_node: Start) -> None:
    calls: list[list[str]] = []
    node = mock_node()
    node.decide = lambda _: decision(True, degraded="allowed")
    assert limited([node.url], ["api"], client={"on_fail_open": calls.append}, timeout=30).get() == 200
    assert calls == [["api"]]


def test_a_503_and_a_local_share_do_not_call_it(limited: Start, mock_node: Start, dead: str) -> None:
    calls: list[list[str]] = []
    busy, degraded, client = mock_node(), mock_node(), {"on_fail_open": calls.append}
    busy.instead, degraded.decide = lambda _: (503, {"code": "overloaded"}), lambda _: decision(True, degraded="local")
    assert limited([dead], client=client, fail_open=False).get() == 503
    assert [limited([node.url], client=client, timeout=30).get() for node in (busy, degraded)] == [503, 200]
    assert calls == []


def test_its_error_is_logged_and_the_request_passes(limited: Start, dead: str, caplog: pytest.LogCaptureFixture) -> None:
    assert limited([dead], client={"on_fail_open": lambda _: 1 / 0}).get() == 200
    assert "on_fail_open" in caplog.text and "ZeroDivisionError" in caplog.text


@pytest.mark.parametrize("limited", ["tasks"], indirect=True)
def test_a_coroutine_function_is_awaited(limited: Start, dead: str, caplog: pytest.LogCaptureFixture) -> None:
    async def count(limits: list[str]) -> None:
        await asyncio.sleep(0)
        raise LookupError(limits)

    assert limited([dead], client={"on_fail_open": count}).get() == 200
    assert "LookupError: ['1/hour']" in caplog.text


@pytest.mark.parametrize(
    ("kind", "hook", "message"),
    [(AsyncOnceward, "log", "must be a function"), (Onceward, lambda: 0, "one argument"), (Onceward, asyncio.sleep, "coroutine")],
)
def test_a_wrong_one_is_refused_at_once(kind: Start, hook: object, message: str) -> None:
    with pytest.raises(TypeError, match=f"on_fail_open.*{message}"):
        kind("http://fake", on_fail_open=hook)


def test_django_takes_it_from_its_setting(dead: str) -> None:
    from onceward_client.django import limit

    calls: list[list[str]] = []
    with override_settings(ONCEWARD={"nodes": [dead], "on_fail_open": calls.append}):
        assert limit("1/s")(lambda _: HttpResponse())(RequestFactory().get("/")).status_code == 200
    assert calls == [["1/s"]]
