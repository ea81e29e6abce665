"""Caches what the results of checks reveal about stored policies, for use when no node responds."""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, NamedTuple

# With more policies than this, the oldest entry is dropped.
POLICIES_MAX = 10_000


class KnownPolicy(NamedTuple):
    #: Whether the policy has `on_unavailable: deny`.
    fails_closed: bool = False
    #: It is false if the policy may be a quota.
    is_rate: bool = False


_NOTHING = KnownPolicy()
# By cluster and policy. The clients of a process share it.
_policies: OrderedDict[tuple[str, str], KnownPolicy] = OrderedDict()


def known_policy(cluster: str, policy: str) -> KnownPolicy:
    return _policies.get((cluster, policy), _NOTHING)


def remember_policy(cluster: str, policy: str, result: dict[str, Any]) -> None:
    known = _policies.get((cluster, policy), _NOTHING)
    fails_closed, is_rate = result.get("on_unavailable") == "deny", known.is_rate
    if "period" in result:
        is_rate = False
    elif not (is_rate or result.get("degraded")):
        # For an exempt or blocked key, the result of a quota has no period either. But nothing is missing from its limit.
        is_rate = result["remaining"] < result.get("limit", 0)
    if known != (fails_closed, is_rate):
        _policies[cluster, policy] = KnownPolicy(fails_closed, is_rate)
        if len(_policies) > POLICIES_MAX:
            _policies.popitem(last=False)
