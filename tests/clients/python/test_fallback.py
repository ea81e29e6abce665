"""What the fallback learns from a node's results, and how long and how much it remembers."""

import uuid
from collections.abc import Callable
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
import sites

from onceward_client import Limit, Onceward
from onceward_client._key_memory import KEYS_MAX, Count, KeyMemory, LastResult

Start = Callable[..., Any]


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    now = [1_000.0]
    for module in ("_key_memory", "_known_policies", "_middleware.fallback"):
        monkeypatch.setattr(f"onceward_client.{module}.monotonic", lambda: now[0])
    return now


@pytest.fixture
def site(nodes: list[str], ending: ExitStack, clock: list[float]) -> Any:
    """A limit by `?user`, before a handler that responds with `?status`. Its node is down while `wire.is_down`."""
    wire, policy = sites.Wire(httpx.HTTPTransport()), uuid.uuid4().hex
    client = {"nodes": nodes[:1], "transport": wire, "deadline": 60}

    def start(kind: str = "wsgi", **options: Any) -> Start:
        layer = {"key": lambda request: request.headers["x-user"], "timeout": 30} | options
        app = sites.application(kind, client, {"a": [layer]}, lambda query, _: (int(query["status"]), b"."), ending)
        post = sites.caller(kind, app, ending)
        return lambda user, status=200, **headers: post(f"/a?status={status}", headers={"x-user": user, **headers})

    return SimpleNamespace(wire=wire, policy=policy, start=start, onceward=Onceward(**client))


def passes(post: Start, user: str, **headers: str) -> int:
    statuses = [post(user, **headers).status_code for _ in range(8)]
    assert set(statuses) <= {200, 429}
    return statuses.count(200)


def test_a_count_lasts_for_its_window_also_through_a_recovery(site: Any, clock: list[float], account: str) -> None:
    post = site.start(limit="2/15min", refusal=lambda _, decision: [decision.degraded, decision.reason, decision.retry_after])
    site.wire.is_down = True
    assert passes(post, account) == 2
    site.wire.is_down = False
    assert post(account).status_code == 200
    site.wire.is_down, clock[0] = True, clock[0] + 899
    refused = post(account)
    assert (refused.json(), refused.headers["retry-after"]) == (["local", "rate", 1.0], "1")
    clock[0] += 1
    assert passes(post, account) == 2


def test_clients_share_the_counts_and_a_refusal_takes_nothing(site: Any) -> None:
    first, second = site.start(limit="5/hour; 3/day", cost=2), site.start("asgi", limit="5 per hour")
    site.wire.is_down = True
    assert (passes(first, "ann"), passes(second, "ann")) == (1, 3)


def test_each_key_keeps_the_terms_of_its_last_result(site: Any, clock: list[float]) -> None:
    terms = {"plans": {"pro": {"rate": "5/day"}}, "exempt": ["exempt"], "overrides": {"blocked": "deny"}, "ban_ms": 600_000}
    site.onceward.put_policy(site.policy, rate="2/day", timeout_ms=2_000, **terms)
    site.onceward.assign(site.policy, "customer", plan="pro")
    post = site.start(limit=site.policy, plan=lambda request: request.headers.get("plan"))
    for user in ["ann", *["banned"] * 3, "customer", "exempt", "blocked"]:
        post(user)
    # The bucket of this key stays full, like that of an exempt one.
    assert not site.onceward.check_all([Limit(site.policy, "untouched"), Limit(site.policy, "blocked")])
    site.wire.is_down = True
    expected = {"ann": 2, "customer": 5, "exempt": 8, "blocked": 0, "banned": 0, "untouched": 2, "new": 2}
    assert {user: passes(post, user) for user in expected} == expected
    assert passes(post, "new customer", plan="pro") == 5
    assert [post(user).json()["reason"] for user in ("ann", "blocked", "banned")] == ["rate", "no_plan", "banned"]
    clock[0] += 86_400
    assert passes(post, "banned") == 2


@pytest.mark.parametrize("terms", [None, {"shadow": True}, {"on_unavailable": "allow"}])
def test_a_policy_without_numbers_to_enforce_passes(site: Any, terms: dict[str, Any] | None, caplog: Any) -> None:
    post = site.start(limit=site.policy)
    if terms is not None:
        site.onceward.put_policy(site.policy, rate="1/day", timeout_ms=2_000, **terms)
        post("ann")
    site.wire.is_down = True
    assert passes(post, "ann") == 8
    assert "pass unchecked" in caplog.text and "by itself" not in caplog.text


@pytest.mark.parametrize("kind", sites.MIDDLEWARE + sites.OF_ROUTES)
@pytest.mark.parametrize(
    ("options", "answered", "expected"),
    [
        ({"counts": [401]}, [200, 200, 401, 200, 401, 200], [200, 200, 401, 200, 401, 429]),
        ({"resets": [200], "scope": "login"}, [401, 200, 401, 401, 200], [401, 200, 401, 401, 429]),
    ],
    ids=["counts", "resets"],
)
def test_correct_logins_lock_nobody_out(site: Any, kind: str, options: Any, answered: list[int], expected: list[int]) -> None:
    post = site.start(kind, limit="2/hour", **options)
    site.wire.is_down = True
    assert [post("ann", status).status_code for status in answered] == expected


def test_the_memory_is_bounded_and_results_displace_no_running_count(clock: list[float]) -> None:
    memory, buckets = KeyMemory(), [("cluster", "policy", str(number)) for number in range(KEYS_MAX + 10)]
    for bucket in buckets:
        memory.remember(bucket, LastResult())
        memory.result(buckets[0])
    assert len(memory.results) == KEYS_MAX and memory.result(buckets[0]) and not memory.result(buckets[1])
    for bucket in buckets:
        memory.keep(bucket, Count(clock[0] + 60))
        memory.count(buckets[0], clock[0])
    memory.remember(buckets[0], LastResult())
    assert (len(memory.results), len(memory.counts)) == (0, KEYS_MAX)
    assert buckets[0] in memory.counts and buckets[1] not in memory.counts
    clock[0] += 60
    memory.remember(buckets[0], LastResult())
    assert (len(memory.results), len(memory.counts)) == (1, 0)
