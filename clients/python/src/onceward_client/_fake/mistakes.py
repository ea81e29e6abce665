"""What a node refuses, and the fake only warns of."""

from __future__ import annotations

import json
import re
from collections.abc import Container, Iterator

from .._attempts import BODY_BYTES_MAX, body_of
from . import Json
from .policies import Policies, rate

#: Whether a rule holds, and the rule.
Rules = Iterator[tuple[object, str]]

_ALGORITHMS = ("token_bucket", "sliding_window", "calendar", "concurrency")
_FIELDS = (
    "algorithm ban_ms burst default escrow exempt keep_periods limit name notify_at notify_below "
    "on_unavailable overage overrides pending_shards plans rate revision shadow time_zone timeout_ms warnings"
)


def rules_of(policies: Policies, apps: Container[str], call: list[str], body: Json) -> Rules:
    match call:
        case ["POST", "v1", "limits", "check"]:
            has_lease, is_peek = "lease_ms" in body, body.get("mode") == "peek"
            yield 1 <= len(body["checks"]) <= 16, "a check has 1 to 16 limits"
            yield not has_lease or "request_id" in body, "a lease needs a request_id"
            yield 1 <= _length(body.get("request_id", "-")) <= 64, "a request_id has 1 to 64 bytes"
            yield 1 <= _length(body.get("retry_id", "-")) <= 64, "a retry_id has 1 to 64 bytes"
            yield not {"request_id", "retry_id"} <= body.keys(), "a check has a request_id or a retry_id, not both"
            yield _is_within(body.get("lease_ms"), 100, 86_400_000), "a lease is 100 ms to a day"
            for item in body["checks"]:
                yield from _of_item(policies.specs.get(item.get("policy")), item)
                yield _is_within(item.get("cost"), not is_peek, 10**12), "a cost is 1 to 10^12"
                yield has_lease or is_peek or policies.bucket(item).algorithm != "concurrency", "slots need a lease"
        case ["POST", "v1", "limits", "settle"]:
            yield all(_is_within(item.get("cost"), 0, 10**12) for item in body["checks"]), "a cost is 0 to 10^12"
        case ["GET", "v1", "limits", policy, key]:
            yield from _of_item(policies.specs.get(policy), body | {"key": key})
        case ["POST", "v1", "limits", "reset"]:
            yield from _of_item(policies.specs.get(body.get("policy", "")), body)
            yield policies.bucket(body).algorithm not in ("calendar", "concurrency"), "this call resets only rates"
        case ["POST", "v1", "policies", policy, "assignments"]:
            for item in body["assignments"]:
                yield from _of_item(policies.specs.get(policy), item)
        case ["PUT", "v1", "policies", name]:
            yield re.fullmatch(r"[a-z0-9_.-]{1,63}", name), "a name has 1 to 63 of a-z, 0-9, _, . and -"
            yield body.keys() <= set(_FIELDS.split()), "a policy has no such field"
            yield body.get("algorithm") in (None, *_ALGORITHMS), "the algorithm is one of " + ", ".join(_ALGORITHMS)
            is_rate = body.get("algorithm") not in ("calendar", "concurrency")
            yield is_rate or not (body.get("shadow") or body.get("ban_ms")), "shadow and ban_ms are only for rates"
            yield _is_within(body.get("ban_ms") or None, 1_000, 31_536_000_000), "a ban is a second to a year"
            named = [terms for field in ("plans", "overrides") for terms in (body.get(field) or {}).values()]
            for terms in body.get("default") or body, *named:
                given = terms if isinstance(terms, dict) else {}
                is_given = given.get("limit") if body.get("algorithm") == "concurrency" else rate(given.get("rate"))
                yield terms == "deny" or is_given, "a policy, a plan and an override need a rate, or for slots a limit"
        case ["POST", "v1", "idempotency", _]:
            for name in body["account"], body["key"]:
                is_name = 1 <= _length(name) <= 255 and not re.search(r"[\0-\x1f\x7f-\x9f]", name)
                yield is_name, "an account and a key have 1 to 255 bytes of text"
            yield 1 <= _length(body.get("fingerprint", "-")) <= 128, "a fingerprint has 1 to 128 bytes"
            yield _is_within(body.get("lease_ms"), 100, 3_600_000), "a lease is 100 ms to an hour"
            yield _is_within(body.get("ttl_ms"), 1_000, 31_536_000_000), "a ttl is a second to a year"
            yield _length(body_of(body.get("response", {}))) <= BODY_BYTES_MAX, "a response has at most 256 KiB"
            for message in body.get("messages", ()):
                yield from _of_message(message)
        case ["POST", "v1", "messages"]:
            yield 1 <= len(body["messages"]) <= 1_000, "a call has 1 to 1000 messages"
            for message in body["messages"]:
                yield from _of_message(message)
        case ["POST", "api", "v1", "app", app, "msg"]:
            yield from _of_message(body)
            yield app in apps or body.get("application"), "the application must be created first"


def _of_item(spec: Json | None, item: Json) -> Rules:
    yield (rate(item["rate"]) or [0])[0] if "rate" in item else spec is not None, "the policy or the rate must exist"
    yield item.get("plan") in (None, *((spec or {}).get("plans") or ())), "the policy must have the plan"
    yield 1 <= _length(item["key"]) <= 512, "a key has 1 to 512 bytes"


def _of_message(message: Json) -> Rules:
    payload = json.dumps(message.get("payload"), ensure_ascii=False, separators=(",", ":"))
    yield payload.startswith("{") and _length(payload) <= 1 << 20, "a payload is an object of at most 1 MiB"
    for word in message["eventType"], message.get("eventId", "-"):
        is_word = re.fullmatch(r"[\w.-]{1,256}", str(word), re.ASCII)
        yield is_word, "an event's type and id have 1 to 256 letters, digits, _, . and -"


def _length(value: object) -> int:
    return len(value.encode(errors="replace") if isinstance(value, str) else value if isinstance(value, bytes) else b"")


def _is_within(value: object, least: int, most: int) -> bool:
    return value is None or (type(value) is int and least <= value <= most)
