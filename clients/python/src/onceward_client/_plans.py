"""The plans that keys are assigned to, and what keys have used."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from urllib.parse import quote, urlencode

from ._billing import Billing, key_path
from ._calls import Steps
from ._errors import Refused
from ._limits import Period, instant, period_of
from ._nodes import Call, Nodes, as_name
from ._plain_json import plain_json


@dataclass(frozen=True)
class Assignment:
    plan: str | None
    #: The periods of the key's quota begin on this day, at this time.
    anchor: datetime | None


@dataclass(frozen=True)
class Usage:
    """What a key has used of its limit."""

    #: `token_bucket`, `sliding_window`, `calendar` or `concurrency`.
    algorithm: str
    #: It is `None` for the default.
    plan: str | None
    #: Whether the key is never counted.
    exempt: bool
    limit: int
    #: What is spent and still counts, or the slots in use.
    used: int
    remaining: int
    #: The estimates of calls that are not settled yet.
    reserved: int
    #: What has to be paid off before the next admission.
    debt: int
    #: Seconds until the bucket is full again, or the quota is renewed.
    reset_after: float
    #: Only a quota has one.
    period: Period | None
    assignment: Assignment | None
    #: Only a quota with credits or overage has it.
    billing: Billing | None = None


def usage(nodes: Nodes, policy: str, key: str, plan: str | None) -> Steps[Usage]:
    query = "" if plan is None else f"?{urlencode({'plan': plan})}"
    response = yield from nodes.request(Call("GET", key_path(policy, key) + query, about=(policy, key)))
    if response.status_code != 200:
        raise Refused(response)
    body = response.json()
    assigned, billing = body["assignment"], body.get("billing")
    return Usage(
        **{name: body[name] for name in ("algorithm", "plan", "exempt", "limit", "used", "remaining", "reserved", "debt")},
        reset_after=body["reset_after_ms"] / 1000,
        period=period_of(body),
        assignment=assigned and Assignment(assigned["plan"], assigned["anchor"] and instant(assigned["anchor"])),
        billing=billing and Billing(*(billing[name] for name in ("allowance", "credits", "prepaid", "overage"))),
    )


def assign(nodes: Nodes, policy: str, assignments: Iterable[Mapping[str, Any]]) -> Steps[None]:
    named = [{name: as_name(value) if name == "key" else value for name, value in dict(one).items()} for one in assignments]
    body = {"assignments": plain_json(named)}
    response = yield from nodes.request(Call("POST", f"/v1/policies/{quote(policy, safe='')}/assignments", body))
    if response.status_code != 200:
        raise Refused(response)
