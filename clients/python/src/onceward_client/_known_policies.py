"""Caches what the results of checks reveal about stored policies, for use when no node responds."""

from __future__ import annotations

import math
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Any

from ._clock import monotonic
from ._key_memory import Bucket, LastResult, memory
from ._transport.exchange import Response

# With more policies than this, the oldest entry is dropped.
POLICIES_MAX = 10_000


@dataclass(slots=True)
class KnownPolicy:
    #: `deny`, `allow` or `local`. It is `None` before the first result, and `allow` for a shadow.
    on_unavailable: str | None = None
    #: It is false if the policy may be a quota.
    is_rate: bool = False
    #: The header `RateLimit-Policy` of the last result that has counted a key without an override.
    header: str = ""
    #: The same for each plan. The default plan is `None`.
    headers_of_plans: dict[str | None, str] = field(default_factory=dict)


# By cluster and policy. The clients of a process share it.
_policies: OrderedDict[tuple[str, str], KnownPolicy] = OrderedDict()


def known_policy(cluster: str, policy: str) -> KnownPolicy:
    return _policies.get((cluster, policy)) or KnownPolicy()


def remember_result(bucket: Bucket, result: dict[str, Any], response: Response) -> None:
    if (known := _policies.get(bucket[:2])) is None:
        known = _policies[bucket[:2]] = KnownPolicy()
        if len(_policies) > POLICIES_MAX:
            _policies.popitem(last=False)
    known.on_unavailable = "allow" if result.get("shadow") else result.get("on_unavailable") or "local"
    # For an exempt or blocked key, nothing is missing from the limit, and the result of a quota has no period.
    has_counted = result["remaining"] < result.get("limit", 0)
    if "period" in result:
        known.is_rate = False
    elif has_counted and not result.get("degraded"):
        known.is_rate = True
    if known.on_unavailable != "local" or result.get("degraded"):
        return
    header = response.headers.get("ratelimit-policy", "")
    # Of several keys under one policy, the header describes only one.
    if f'"{bucket[1]}";q={result.get("limit")};' not in header:
        header = ""
    if header and has_counted and result.get("reason") != "banned" and not result.get("overridden"):
        known.header = known.headers_of_plans[result.get("plan")] = header
    memory.remember(bucket, _last_result(bucket, result, header, has_counted, response.status_code == 200))


def _last_result(bucket: Bucket, result: dict[str, Any], header: str, has_counted: bool, was_admitted: bool) -> LastResult:
    if result.get("reason") == "no_plan":
        return LastResult(refused_until=math.inf)
    if result.get("reason") == "banned":
        return LastResult(header, refused_until=monotonic() + (result["retry_after_ms"] or math.inf) / 1000)
    if has_counted or not result["allowed"]:
        return LastResult(header)
    # A check that another limit has refused takes nothing, so a full bucket then looks like an exemption.
    return LastResult(header, is_exempt=was_admitted or (memory.result(bucket) or LastResult()).is_exempt)
