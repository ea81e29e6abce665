"""Rate limits: one check of one or more buckets, and the calls that extend, settle and refund it."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import lru_cache
from typing import Any, NamedTuple

from ._calls import Steps, problem_of
from ._errors import Refused
from ._known_policies import remember_result
from ._nodes import Call, Nodes, as_name, to_bytes, to_json
from ._transport.exchange import CHECK_PATH, Response


class Limit(NamedTuple):
    """A bucket, and the tokens to take from it."""

    #: The name of a stored policy, or a rate like `100/min`.
    policy: str
    key: str
    #: The default is 1 in a check, and the estimate in a settlement.
    cost: int | None = None
    #: The key counts under this plan of the policy, instead of the assigned one.
    plan: str | None = None
    #: With false, the cost is final although the check has a lease.
    reserve: bool = True


class Period(NamedTuple):
    """The present period of a quota."""

    start: datetime
    end: datetime


#: The fields of a `Limit`. A plain tuple is cheaper to make.
Fields = tuple[str, str, int | None, str | None, bool]
Limits = Iterable[Limit | tuple[str, str] | tuple[str, str, int]]


@dataclass(frozen=True)
class Decision:
    """The result of a check. It is true if the request is allowed. Two are equal if their first three fields are.

    Of several limits, the numbers describe the one that refuses longest, or else the one with the smallest share left.
    They describe a shadow only if there is no other limit.
    """

    allowed: bool
    #: Tokens that are left.
    remaining: int
    #: Seconds until the request would pass. `None` if it never does.
    retry_after: float | None
    #: The tokens of a full bucket.
    limit: int = field(default=0, compare=False)
    #: Seconds until the bucket is full again.
    reset_after: float = field(default=0.0, compare=False)
    #: How `on_unavailable` decided, if the shard was unavailable: `local`, `allowed` or `denied`.
    degraded: str | None = field(default=None, compare=False)
    #: The headers that tell a caller of its limit: `retry-after` and those that begin with `ratelimit`.
    headers: Mapping[str, str] = field(default_factory=dict, compare=False)
    #: What each limit says, in the order of the check.
    results: tuple[Decision, ...] = field(default=(), compare=False, repr=False)
    #: The plan that the key was counted under. It is `None` for the default.
    plan: str | None = field(default=None, compare=False)
    #: What is spent and still counts, or the slots in use. A plain rate tells neither this nor the next two.
    used: int | None = field(default=None, compare=False)
    #: The estimates of calls that are not settled yet.
    reserved: int | None = field(default=None, compare=False)
    #: What has to be paid off before the next admission.
    debt: int | None = field(default=None, compare=False)
    #: Only a quota has one.
    period: Period | None = field(default=None, compare=False)
    #: `reservations` if the cost would fit once they came back, or `usage`.
    denied_by: str | None = field(default=None, compare=False)
    #: What has run out, if the check is denied: `rate`, `quota`, `slots`, `no_plan` or `banned`.
    reason: str | None = field(default=None, compare=False)
    #: The policy is a shadow, so it allows everything.
    shadow: bool = field(default=False, compare=False)
    #: Whether a shadow would have refused. It is `None` without a shadow, or if its verdict came too late.
    would_refuse: bool | None = field(default=None, compare=False)

    def __bool__(self) -> bool:
        return self.allowed


class ScopedAddress(str):
    """A key that is a client's address behind a scope. A node must be told that it is no customer."""


class Check(Call):
    """Without a `request_id` or a lease, a check of a stored policy gets a `retry_id`, so that a quota counts it once."""

    #: The id under which it is settled and refunded.
    id: str | None = None

    def __init__(self, nodes: Nodes, limits: Sequence[Fields], request_id: str | None = None, lease: float | None = None) -> None:
        Call.__init__(self, "POST", CHECK_PATH, None, limits[0][:2] if limits else ())
        self._cluster, self.limits = nodes.cluster, limits
        # The indexes of the stored policies.
        self._stored: set[int] = set()
        checks: list[str] = []
        for policy, key, cost, plan, reserve in limits:
            more = "" if plan is None else f',"plan":{to_json(plan)}'
            if lease is not None and not reserve:
                more += ',"reserve":false'
            naming, is_stored = _naming(policy)
            if is_stored:
                self._stored.add(len(checks))
                if isinstance(key, ScopedAddress):
                    more += ',"anonymous":true'
            checks.append(f'{{{naming},"key":{to_json(as_name(key))},"cost":{1 if cost is None else to_json(cost)}{more}}}')
        #: The body without its `retry_id`, which is equal for equal checks.
        self.cache_key = self.content = _body(checks, request_id, lease)
        if request_id is not None or lease is not None:
            self.id = request_id
        elif self._stored:
            self.id = new_id()
            self.content = b'%b,"retry_id":"%b"}' % (self.cache_key[:-1], self.id.encode())

    def note(self, response: Response) -> None:
        # A proxy may send 503 after it has forwarded the check.
        if response.status_code >= 500 and (response.status_code != 503 or not response.is_from_node):
            self.may_have_applied = True
        if self._stored or self.id is not None:
            for index, result in enumerate(results_of(response)):
                if result.get("degraded"):
                    self.may_have_applied = True
                if index in self._stored:
                    policy, key, *_ = self.limits[index]
                    remember_result((self._cluster, policy, str(as_name(key))), result, response)


def new_id() -> str:
    """The kernel's random bytes differ also between the forks and the snapshots of a process."""
    return os.urandom(16).hex()


def decide(request: Steps[Response]) -> Steps[Decision]:
    response = yield from request
    decision = decision_of(response)
    if decision is None:
        raise Refused(response)
    return decision


def is_rate(name: str) -> bool:
    """No name of a policy has a slash or a space."""
    return re.search(r"[/\s]", name) is not None


def lease_call(limits: Limits, request_id: str, extension: float | None = None) -> Call:
    """Extends the leases of these limits by so many seconds, or else settles them."""
    items = [item for item in (Limit(*limit) for limit in limits) if item.reserve]
    checks = []
    for policy, key, cost, _, _ in items:
        more = f',"cost":{to_json(cost)}' if extension is None and cost is not None else ""
        checks.append(f'{{{_naming(policy)[0]},"key":{to_json(as_name(key))}{more}}}')
    call = Call("POST", "/v1/limits/settle" if extension is None else "/v1/limits/extend", None, items[0][:2] if items else ())
    call.content = _body(checks, request_id, extension)
    return call


def refund_call(policy: str, key: str, cost: int, request_id: str) -> Call:
    body = {"policy": policy, "key": as_name(key), "cost": cost, "request_id": request_id}
    return Call("POST", "/v1/limits/refund", body, (policy, key))


@lru_cache(maxsize=1_024)
def _naming(policy: str) -> tuple[str, bool]:
    """The field that names a limit, and whether that is a stored policy."""
    return f'"{"rate" if is_rate(policy) else "policy"}":{to_json(policy)}', not is_rate(policy)


def _body(checks: list[str], request_id: str | None, lease: float | None) -> bytes:
    """The body is put together as text, because the encoder of `json` costs more than any other part of a check."""
    more = "" if request_id is None else f',"request_id":{to_json(as_name(request_id))}'
    if lease is not None:
        more += f',"lease_ms":{round(lease * 1000)}'
    return to_bytes(f'{{"checks":[{",".join(checks)}]{more}}}')


def results_of(response: Response) -> list[dict[str, Any]]:
    """They are empty if the node has not decided."""
    results: list[dict[str, Any]] = problem_of(response).get("results", [])
    return results


def limit_headers(response: Response) -> list[tuple[str, str]]:
    return [header for header in response.headers.items() if header[0].startswith(("ratelimit", "retry-after"))]


def decision_of(response: Response) -> Decision | None:
    """`None` if the node has not decided."""
    results = tuple(_result(result) for result in results_of(response))
    if not results:
        return None
    if denied := [result for result in results if not result.allowed]:
        nearest = max(denied, key=lambda result: math.inf if result.retry_after is None else result.retry_after)
    else:
        nearest = min(results, key=lambda result: (result.shadow, result.remaining / max(result.limit, 1)))
    would_refuse = max((result.would_refuse for result in results if result.would_refuse is not None), default=None)
    return replace(nearest, headers=dict(limit_headers(response)), results=results, would_refuse=would_refuse)


def _result(body: dict[str, Any]) -> Decision:
    wait_ms = body["retry_after_ms"]
    return Decision(
        allowed=body["allowed"],
        remaining=body["remaining"],
        retry_after=None if wait_ms is None else wait_ms / 1000,
        limit=body.get("limit", 0),
        reset_after=body.get("reset_after_ms", 0) / 1000,
        degraded=body.get("degraded"),
        plan=body.get("plan"),
        used=body.get("used"),
        reserved=body.get("reserved"),
        debt=body.get("debt"),
        period=period_of(body),
        denied_by=body.get("denied_by"),
        reason=body.get("reason"),
        shadow=body.get("shadow", False),
        would_refuse=body.get("would_refuse"),
    )


def period_of(body: dict[str, Any]) -> Period | None:
    period = body.get("period")
    return Period(instant(period["start"]), instant(period["end"])) if period else None


def instant(text: str) -> datetime:
    # Python 3.10 doesn't read the Z.
    return datetime.fromisoformat(text.replace("Z", "+00:00"))
