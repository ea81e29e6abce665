"""Which limit a key has."""

from __future__ import annotations

import re
from fractions import Fraction
from typing import NamedTuple

from . import Json, Reply

#: A policy or a rate, and a key.
Name = tuple[str, str]
_UNITS = ("second", "minute", "hour", "day", "week", "month", "year", "millisecond")


class Bucket(NamedTuple):
    name: Name
    algorithm: str
    #: It is `None` if the key is denied.
    limit: int | None
    plan: str | None
    is_exempt: bool
    assignment: Json | None
    is_shadow: bool
    ban_ms: int
    on_unavailable: str


class Policies:
    def __init__(self) -> None:
        self.specs: dict[str, Json] = {}
        self.assignments: dict[Name, Json] = {}

    def bucket(self, item: Json) -> Bucket:
        key, given = str(item["key"]), item.get("rate")
        name = (rate(given) or (1, given))[1] if given else item["policy"], key
        spec, assignment = item if given else self.specs.get(name[0], {}), self.assignments.get(name)
        own, plans = (spec.get("overrides") or {}).get(key), spec.get("plans") or {}
        plan = item.get("plan") or (assignment or {}).get("plan")
        plan = plan if plan in plans and not own else None
        patterns = (spec.get("exempt") or ()) if own != "deny" else ()
        is_exempt = any(key.startswith(one[:-1]) if one.endswith("*") else key == one for one in patterns)
        limit = _limit(own or plans.get(plan, spec))
        algorithm, is_shadow, ban_ms = spec.get("algorithm") or "token_bucket", bool(spec.get("shadow")), spec.get("ban_ms") or 0
        on_unavailable = spec.get("on_unavailable") or ("deny" if algorithm in ("calendar", "concurrency") else "local")
        on_unavailable = "local" if is_shadow else on_unavailable
        return Bucket(name, algorithm, limit, plan, is_exempt, assignment, is_shadow, ban_ms, on_unavailable)

    def assign(self, policy: str, changes: list[Json]) -> Reply:
        for change in changes:
            new = self.assignments.pop((policy, change["key"]), {"plan": None, "anchor": None}) | change
            if new["plan"] or new["anchor"]:
                self.assignments[policy, change["key"]] = new
        return 200, {"assigned": len(changes)}


def _limit(terms: Json | str) -> int | None:
    if isinstance(terms, str):
        return None
    given = (terms.get("burst"), terms.get("limit"), (rate(terms.get("rate")) or [None])[0])
    return next((int(one) for one in given if one is not None), None if terms.get("default") == "deny" else 10**12)


def rate(text: object) -> tuple[int, str] | None:
    """The tokens of a rate, and one name for its usual spellings."""
    found = re.fullmatch(r"(\d*\.?\d+)(?:r|req|requests?)?(?:/|per)(\d*)([a-z]+)", "".join(str(text).lower().split()))
    word = re.sub("ms(ec)?", "milli", found[3].replace("hr", "h")).rstrip("s") if found else "-"
    unit = next((unit for unit in _UNITS if unit.startswith(word)), None)
    return (Fraction(found[1]).numerator, f"={found[1]}/{found[2] or 1}{unit}") if found and unit else None
