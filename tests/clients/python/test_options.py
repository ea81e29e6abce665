"""The options of the middleware: mistakes in them, what their functions return, and the default key."""

import json
import uuid

import httpx
import pytest

from onceward_client import Refused, wsgi


def ok(_, start_response):
    start_response("200 OK", [("content-type", "text/plain")])
    return [b"ok"]


def post(app, address="192.0.2.1", **headers):
    return httpx.Client(transport=httpx.WSGITransport(app, remote_addr=address)).post("http://app", headers=headers)


async def awaited(request):
    return False


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"limit": "100/mintue"}, "100/min, 1000 per day"),
        ({"limit": ["api", "5/s; 7"]}, "is no rate"),
        ({"limit": "1,500/h"}, "is no rate"),
        ({"limit": "API"}, "a-z"),
        ({"limit": ""}, "a-z"),
        ({"slots": "Slots"}, "a-z"),
        ({"reserve": {"9/hur": 5}}, "is no rate"),
        ({"limit": "1/s", "key": "ip"}, "key must be a function"),
        ({"limit": "1/s", "key": lambda: "ann"}, "lambda request"),
        ({"limit": "1/s", "when": True}, "when must be a function"),
        ({"limit": "1/s", "when": awaited}, "coroutine function"),
        ({"limit": "1/s", "cost": "2"}, "whole number"),
        ({"limit": "1/s", "cost": -1}, "whole number"),
        ({"limit": "1/s", "fail_open": "false"}, "True or False"),
        ({"limit": "1/s", "timeout": float("nan")}, "seconds"),
        ({"limit": "1/s", "scope": lambda _: "a"}, "scope must be a str"),
        ({"limit": "1/s", "refusal": lambda _: "no"}, "lambda request, decision"),
        ({"limit": "1/s", "key_func": str}, "the options are limit, key"),
        ({"account": str, "frees": 429}, "list of statuses"),
        ({"account": str, "frees": ["429"]}, "list of statuses"),
        ({"account": str, "when": "/payments"}, "when must be a function"),
        ({"account": str, "required": "no"}, "True or False"),
        ({"account": str, "wait": "5"}, "seconds"),
        ({"account": str, "max_body_bytes": "1MB"}, "bytes"),
        ({"account": str, "free": [429]}, "the options are account"),
    ],
    ids=lambda value: value if isinstance(value, str) else "-".join(value),
)
def test_a_wrong_option_is_an_error_that_says_what_is_allowed(fake, options, message):
    with pytest.raises((TypeError, ValueError), match=message):
        (wsgi.Idempotency if "account" in options else wsgi.RateLimit)(ok, fake, **options)


def test_the_middleware_takes_the_rates_that_a_node_takes(onceward, account):
    rates = (
        "100 PER Minute,100r/m, 100 / min ,100\xa0per\xa0minute,100 requests per minute,100.0/m,100./m,010/s,10 persecond,"
        "2 per 3 hours,100/month,2000 per year,.5/s,0.500/s,1.5/m,5 per 100 milliseconds,1000000/ms,1/365d,1/4294967295ms,"
        "/,1/,/s,-1/s,1/1,1//s,\u0661/s,1/fortnight,1 000/h,10k/h,./s,1.2.3/s,1/1.5s,1e3/s,per day,0/s,0.0/s,1/0s,1000001/ms,"
        "1/366d,1/4294967296ms,0.5/year,100/M,100 per 5M,1.000/h,100.000/day,1000.000/day"
    )

    def takes(use, error):
        try:
            return use() is not None
        except error:
            return False

    for rate in rates.split(","):
        by_node = takes(lambda rate=rate: onceward.check(rate, account), Refused)
        assert takes(lambda rate=rate: wsgi.RateLimit(ok, onceward, rate), ValueError) == by_node, rate


@pytest.mark.parametrize("nobody", [False, None, ""])
def test_a_stranger_has_no_account_and_no_key(fake, nobody):
    assert post(wsgi.Idempotency(ok, fake, account=lambda _: nobody), **{"idempotency-key": "k"}).status_code == 401
    app = wsgi.RateLimit(ok, fake, "1/hour", key=lambda _: nobody)
    assert [post(app, address).status_code for address in ("192.0.2.1", "192.0.2.2", "192.0.2.1")] == [200, 200, 429]


@pytest.mark.parametrize("option", ["account", "key", "plan"])
def test_only_strings_integers_and_uuids_are_names(fake, option):
    def status(name):
        options = {option: lambda _: name}
        app = wsgi.Idempotency(ok, fake, **options) if option == "account" else wsgi.RateLimit(ok, fake, "api", **options)
        return post(app, **{"idempotency-key": "k"}).status_code

    assert [status(name) for name in ("ann", 0, 7, uuid.uuid4())] == [200] * 4
    for name in (True, 1.5, ["ann"], object()):
        with pytest.raises(TypeError, match="a str, an int or a UUID"):
            status(name)


@pytest.mark.parametrize(
    "spellings",
    [
        ["203.0.113.9", "203.0.113.9:4711", "[::ffff:203.0.113.9]:4712", "::ffff:203.0.113.9:4713"],
        [
            "2001:db8::1",
            "[2001:db8::1]:4711",
            "[2001:db8::2]",
            "2001:db8::1%eth0",
            "[2001:db8::1%3]:1",
            "2001:db8:0:0:0:0:0:1:80",
        ],
    ],
)
def test_an_address_with_a_port_is_the_same_client(fake, spellings):
    app = wsgi.RateLimit(ok, fake, "1/hour")
    assert [post(app, address).status_code for address in spellings] == [200] + [429] * (len(spellings) - 1)
    assert [post(app, other).status_code for other in ("203.0.113.10:4711", "[2001:db8:0:1::1]:4711")] == [200, 200]


@pytest.mark.parametrize(
    ("own", "kind", "body"),
    [
        ({"error": "slow down"}, "application/json", json.dumps({"error": "slow down"})),
        ("langsamer, bitte schön", "text/plain; charset=utf-8", "langsamer, bitte schön"),
        (("<h1>Slow down</h1>", "text/html"), "text/html", "<h1>Slow down</h1>"),
    ],
)
def test_a_refusal_may_have_a_body_of_its_own(fake, own, kind, body):
    seen = []
    app = wsgi.RateLimit(
        ok, fake, "1/hour", refusal=lambda request, decision: seen.append((request.method, decision.limit)) or own
    )
    _, refused = post(app), post(app)
    assert (refused.status_code, refused.headers["content-type"], refused.text, seen) == (429, kind, body, [("POST", 1)])
    assert (refused.headers["retry-after"], refused.headers["ratelimit-limit"]) == ("1", "1")
