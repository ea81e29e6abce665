"""What this process has heard of stored policies in the results of its checks. It matters when no node answers."""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, NamedTuple

# With more policies than this, the one that was first heard of is forgotten.
POLICIES_MAX = 10_000


class Heard(NamedTuple):
    #: Whether the policy has `on_unavailable: deny`.
    fails_closed: bool = False
    #: It is false if the policy may be a quota.
    is_rate: bool = False


_NOTHING = Heard()
# By cluster and policy. The clients of a process share it.
_policies: OrderedDict[tuple[str, str], Heard] = OrderedDict()


def heard_of(cluster: str, policy: str) -> Heard:
    return _policies.get((cluster, policy), _NOTHING)


def hear(cluster: str, policy: str, result: dict[str, Any]) -> None:
    known = _policies.get((cluster, policy), _NOTHING)
    fails_closed, is_rate = result.get("on_unavailable") == "deny", known.is_rate
    if "period" in result:
        is_rate = False
    elif not (is_rate or result.get("degraded")):
        # For an exempt or blocked key, the result of a quota has no period either. But nothing is missing from its limit.
        is_rate = result["remaining"] < result.get("limit", 0)
    if known != (fails_closed, is_rate):
        _policies[cluster, policy] = Heard(fails_closed, is_rate)
        if len(_policies) > POLICIES_MAX:
            _policies.popitem(last=False)
