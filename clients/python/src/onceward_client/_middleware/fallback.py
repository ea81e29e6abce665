"""While all nodes are down, each process enforces a limit by itself, in fixed windows.

An inline rate states its own numbers. Those of a stored policy come from its last result, if possible from one for the same key.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from .._clock import monotonic
from .._key_memory import Bucket, Count, LastResult, memory
from .._known_policies import known_policy
from .._limits import Fields, is_rate
from .._transport.exchange import Response
from .options import parse_rate, rate_name


class _Terms(NamedTuple):
    limit: int
    window: float
    #: When the key's ban ends. It is infinite for a blocked key.
    refused_until: float = 0.0


class Passed:
    """A request that passes although no node has checked it."""

    def __init__(self, taken: Sequence[tuple[Count, int]] = ()) -> None:
        #: The counts in this process, each with the tokens that the request has taken from it.
        self.taken = taken

    def give_back(self) -> None:
        with memory.lock:
            for count, cost in self.taken:
                count.used -= cost


def fails_closed(cluster: str, limits: Sequence[Fields], reserved: Collection[str]) -> bool:
    """Slots and reservations usually deny, so the policies in `reserved` do unless a result has said otherwise."""
    return any(
        (known_policy(cluster, policy).on_unavailable or ("deny" if policy in reserved else "allow")) == "deny"
        for policy, *_ in limits
        if not is_rate(policy)
    )


def take(cluster: str, limits: Sequence[Fields]) -> Passed | Response:
    """Takes tokens from all limits, or from none. A refusal has the form of a node's response."""
    buckets = [_bucket(cluster, limit) for limit in limits]
    terms = {bucket: found for bucket, limit in zip(buckets, limits, strict=True) if (found := _terms(bucket, limit))}
    costs: Counter[Bucket] = Counter()
    for bucket, (_, _, cost, _, _) in zip(buckets, limits, strict=True):
        costs[bucket] += 1 if cost is None else cost
    with memory.lock:
        now = monotonic()
        counts = {bucket: memory.count(bucket, now) or Count(now + terms[bucket].window) for bucket in terms}
        results = {bucket: _result(terms[bucket], count, costs[bucket], now) for bucket, count in counts.items()}
        if not all(result["allowed"] for result in results.values()):
            unchecked = {"allowed": True, "remaining": 0, "retry_after_ms": 0, "degraded": "allowed"}
            return Response(429, {}, {"results": [results.get(bucket, unchecked) for bucket in buckets]}, "", is_from_node=False)
        for bucket, count in counts.items():
            count.used += costs[bucket]
            memory.keep(bucket, count)
    return Passed([(count, costs[bucket]) for bucket, count in counts.items()])


def reset(cluster: str, limits: Sequence[Fields]) -> None:
    for limit in limits:
        memory.forget_count(_bucket(cluster, limit))


def _bucket(cluster: str, limit: Fields) -> Bucket:
    return cluster, rate_name(limit[0]) if is_rate(limit[0]) else limit[0], limit[1]


def _terms(bucket: Bucket, limit: Fields) -> _Terms | None:
    """Returns `None` if the limit lets this key pass without counting."""
    policy, _, _, plan, _ = limit
    if is_rate(policy):
        tokens, units, unit_ms = parse_rate(policy)
        return _Terms(tokens, units * unit_ms / 1000)
    known, own = known_policy(bucket[0], policy), memory.result(bucket) or LastResult()
    if known.on_unavailable != "local" or own.is_exempt:
        return None
    if own.refused_until > monotonic():
        return _Terms(0, 0.0, own.refused_until)
    header = own.header or known.headers_of_plans.get(plan) or known.header
    # Slots have no window.
    found = re.search(f'"{re.escape(policy)}";q=([0-9]+);w=([0-9]+)', header)
    return _Terms(int(found[1]), int(found[2])) if found else None


def _result(terms: _Terms, count: Count, cost: int, now: float) -> dict[str, Any]:
    left = (terms.refused_until or count.ends_at) - now
    wait_ms = None if left == math.inf else max(math.ceil(round(left * 1000, 3)), 1)
    remaining = max(terms.limit - count.used, 0)
    result = {"limit": terms.limit, "remaining": remaining, "reset_after_ms": wait_ms or 0, "degraded": "local"}
    if cost <= remaining:
        return result | {"allowed": True, "retry_after_ms": 0}
    reason = "no_plan" if wait_ms is None else "banned" if terms.refused_until else "rate"
    if reason == "rate" and cost > terms.limit:
        wait_ms = None
    return result | {"allowed": False, "retry_after_ms": wait_ms, "reason": reason}
