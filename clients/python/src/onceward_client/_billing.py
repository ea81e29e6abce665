"""Prepaid credits, and what keys were charged in their periods."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date, datetime
from urllib.parse import quote

from ._calls import Steps
from ._errors import Refused
from ._limits import instant
from ._nodes import Call, Nodes, as_name

#: The longest page of periods.
PERIODS_MAX = 1_000


@dataclass(frozen=True)
class Billing:
    """The parts of a quota that has credits or overage."""

    #: What the plan includes in each period. It is `None` if the key is denied.
    allowance: int | None
    #: The prepaid units that are left.
    credits: int
    #: The prepaid units that were spent in this period.
    prepaid: int
    #: The units that were admitted as overage in this period.
    overage: int


@dataclass(frozen=True)
class ChargedPeriod:
    """What a key was charged in one period."""

    start: datetime
    end: datetime
    #: The plan of the last charge. It is `None` for the default.
    plan: str | None
    #: What that plan included.
    limit: int
    charged: int
    #: The credits that were spent.
    prepaid: int
    overage: int
    #: Whether the numbers can't change any more.
    final: bool


def key_path(policy: str, key: str) -> str:
    return f"/v1/limits/{quote(policy, safe='')}/{quote(as_name(key), safe='')}"


def add_credits(nodes: Nodes, policy: str, key: str, amount: int, purchase: str, expires_at: date | str | None) -> Steps[int]:
    expiry = expires_at.isoformat() if isinstance(expires_at, date) else expires_at
    body = {"id": as_name(purchase), "amount": amount, "expires_at": expiry}
    response = yield from nodes.request(Call("POST", f"{key_path(policy, key)}/credits", body, about=(policy, key)))
    if response.status_code not in (200, 201):
        raise Refused(response)
    return int(response.json()["credits"])


def history(nodes: Nodes, policy: str, key: str) -> Steps[list[ChargedPeriod]]:
    response = yield from nodes.request(Call("GET", f"{key_path(policy, key)}/periods?limit={PERIODS_MAX}", about=(policy, key)))
    if response.status_code != 200:
        raise Refused(response)
    periods, names = response.json()["data"], ("plan", "limit", "charged", "prepaid", "overage", "final")
    return [ChargedPeriod(instant(it["start"]), instant(it["end"]), *(it[name] for name in names)) for it in periods]
