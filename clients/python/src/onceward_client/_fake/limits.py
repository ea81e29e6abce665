"""What keys have used and reserved."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone

from . import Json, Reply, problem
from .policies import Bucket, Name, Policies

_MISMATCH = problem(422, "fingerprint_mismatch", "this request_id was used with other costs")
_ENDED = problem(409, "conflict", "the lease of this request_id has ended")


@dataclass
class _Admitted:
    cost: int
    is_leased: bool
    result: Json
    #: The cost of its settlement, or what a refund has given back.
    ended: int | None = None


class Limits:
    def __init__(self, policies: Policies) -> None:
        self._bucket, self._specs = policies.bucket, policies.specs
        self._used: Counter[Name] = Counter()
        #: The admitted checks of each bucket, by their request id and whether they have a lease.
        self._admitted: dict[Name, dict[object, _Admitted]] = defaultdict(dict)
        #: The length of each ban. No time passes here, so it lasts until a reset.
        self._bans: dict[Name, int] = {}

    def check(self, body: Json) -> Reply:
        status, answer = self._beside_shadows(body, self._check)
        for item, result in zip(body["checks"], answer.get("results", ()), strict=False):
            if (on_unavailable := self._bucket(item).on_unavailable) != "local":
                result["on_unavailable"] = on_unavailable
        return status, answer

    def lease(self, body: Json, settles: bool) -> Reply:
        return self._beside_shadows(body, lambda part: self._lease(part, settles))

    def _beside_shadows(self, body: Json, ask: Callable[[Json], Reply]) -> Reply:
        """Asks about each shadow alone, and adds its result to the answer about the other limits."""
        buckets = list(map(self._bucket, body["checks"]))
        names = [bucket.name if bucket.is_shadow else None for bucket in buckets]

        def part(name: Name | None) -> Json:
            return body | {"checks": [item for item, own in zip(body["checks"], names, strict=True) if own == name]}

        shadows = {name: ask(part(name))[1].get("results", [{}])[0] for name in dict.fromkeys(names) if name}
        status, answer = ask(part(None))
        for place, bucket in enumerate(buckets):
            if bucket.is_shadow and "results" in answer:
                told = shadows[bucket.name]
                result = {name: value for name, value in told.items() if name not in ("reason", "denied_by")}
                verdict = {"would_refuse": not told["allowed"]} if told and ask == self._check else {}
                passed = {"allowed": True, "retry_after_ms": 0, "shadow": True}
                answer["results"].insert(place, (result or self._result(bucket, None, has_lease=False)) | verdict | passed)
        return status, answer

    def _check(self, body: Json) -> Reply:
        request_id, has_lease, costs = body.get("request_id"), "lease_ms" in body, Counter[Name]()
        items = [(self._bucket(item), has_lease and item.get("reserve", True)) for item in body["checks"]]
        if request_id is None and any(bucket.algorithm == "calendar" for bucket, _ in items):
            request_id = body.get("retry_id")
        for (bucket, _), item in zip(items, body["checks"], strict=True):
            costs[bucket.name] += item.get("cost", 1)
        known = {one.name: found for one, is_leased in items if (found := self._admitted[one.name].get((request_id, is_leased)))}
        for name, found in known.items():
            if found.cost != costs[name] or (found.is_leased and found.ended is not None):
                return _MISMATCH if found.cost != costs[name] else _ENDED

        def decision() -> Reply:
            return _decision(
                [known[it.name].result if it.name in known else self._result(it, costs[it.name], has_lease) for it, _ in items]
            )

        status, answer = decision()
        if body.get("mode") == "peek":
            return status, answer
        if status != 200:
            told = zip(items, answer["results"], strict=True)
            return _decision([self._ban(bucket, costs[bucket.name], result) for (bucket, _), result in told])
        for bucket, is_leased in items:
            if bucket.name not in known:
                self._used[bucket.name] += 0 if is_leased or bucket.is_exempt else costs[bucket.name]
                known[bucket.name] = admitted = _Admitted(costs[bucket.name], is_leased, {})
                if request_id is not None:
                    self._admitted[bucket.name][request_id, is_leased] = admitted
                admitted.result = self._result(bucket, None, has_lease)
        return decision()

    def _ban(self, bucket: Bucket, cost: int, result: Json) -> Json:
        """Bans a key whose own spending has caused this result, and returns the result as it is then."""
        is_used_up = result.get("reason") == "rate" and 0 <= result["limit"] - cost < self._used[bucket.name]
        if is_used_up and bucket.ban_ms and not bucket.is_shadow:
            self._bans[bucket.name] = bucket.ban_ms
            return result | _banned(bucket.ban_ms)
        return result

    def put(self, policy: str, spec: Json) -> None:
        """A token bucket keeps its remaining tokens. Without `overrides`, blocked keys stay blocked."""
        blocks = {key: own for key, own in (self._specs.get(policy, {}).get("overrides") or {}).items() if own == "deny"}
        if blocks and spec.get("overrides") is None:
            spec["overrides"] = blocks
        items = [{"policy": policy, "key": key} for (name, key), used in self._used.items() if name == policy and used]
        before = list(map(self._bucket, items))
        self._specs[policy] = spec
        for old, new in zip(before, map(self._bucket, items), strict=True):
            if old.limit and new.limit and new.algorithm == "token_bucket":
                self._used[new.name] = max(self._used[new.name] + new.limit - old.limit, 0)

    def _lease(self, body: Json, settles: bool) -> Reply:
        refusal, results = None, []
        for item in body["checks"]:
            bucket = self._bucket(item)
            known = self._admitted[bucket.name].get((body["request_id"], True))
            if not known:
                refusal = problem(404, "not_found", "this request_id has no lease")
                continue
            cost = 0 if bucket.algorithm == "concurrency" or bucket.is_exempt else max(item.get("cost", known.cost), 0)
            if known.ended is not None:
                refusal = _ENDED if not settles else _MISMATCH if known.ended != cost else refusal
            elif settles:
                known.ended = cost
                self._used[bucket.name] += cost
            results.append(self._result(bucket, None, has_lease=False))
        return refusal or _decision(results)

    def refund(self, bucket: Bucket, body: Json) -> Reply:
        known = self._admitted[bucket.name].get((body.get("request_id"), False))
        known = known or (_Admitted(0, False, {}) if bucket.is_shadow else None)
        if not known:
            return problem(404, "not_found", "no check with this request_id was admitted")
        if known.ended is None:
            known.ended = credited = min(body.get("cost", 1), known.cost, self._used[bucket.name])
            self._used[bucket.name] -= credited
        usage = self.usage(bucket)
        return 200, {"credited": known.ended, "limit": usage["limit"], "remaining": usage["remaining"]}

    def reset(self, bucket: Bucket) -> Reply:
        self._used[bucket.name], self._admitted[bucket.name] = 0, {}
        self._bans.pop(bucket.name, None)
        return 204, {}

    def usage(self, bucket: Bucket) -> Json:
        leases = () if bucket.is_exempt else self._admitted[bucket.name].values()
        held = sum(one.cost for one in leases if one.is_leased and one.ended is None)
        limit, spent = (0, 0) if bucket.limit is None else (bucket.limit, self._used[bucket.name])
        used, reserved = (spent + held, 0) if bucket.algorithm == "concurrency" else (spent, held)
        terms = {"algorithm": bucket.algorithm, "plan": bucket.plan, "exempt": bucket.is_exempt, "assignment": bucket.assignment}
        numbers = {"limit": limit, "used": used, "reserved": reserved, "remaining": max(limit - spent - held, 0)}
        return terms | numbers | {"debt": max(spent - limit, 0), "reset_after_ms": 1000}

    def _result(self, bucket: Bucket, cost: int | None, has_lease: bool) -> Json:
        """With a `cost`, it says whether that fits."""
        usage, kind = self.usage(bucket), {"calendar": "quota", "concurrency": "slots"}.get(bucket.algorithm, "rate")
        tells_more = has_lease or kind != "rate" or bucket.plan or usage["reserved"] or bucket.name in self._bans
        told = ["limit", "remaining", "reset_after_ms", *(("plan", "used", "reserved", "debt") if tells_more else ())]
        result = {name: usage[name] for name in told if usage[name] is not None}
        result |= {"policy": bucket.name[0], "key": bucket.name[1], "allowed": True, "retry_after_ms": 0}
        if kind == "quota" and bucket.limit is not None and not bucket.is_exempt:
            result["period"] = _this_month()
        if cost is None or bucket.is_exempt:
            return result
        if bucket.name in self._bans:
            return result | _banned(self._bans[bucket.name]) | {"denied_by": "usage"}
        if bucket.limit is not None and cost <= usage["remaining"]:
            return result
        result |= {"allowed": False, "reason": "no_plan" if bucket.limit is None else kind, "retry_after_ms": None}
        # A limit of 0 stands for an empty bucket.
        if bucket.limit is not None and (cost <= bucket.limit or bucket.limit == 0):
            result["retry_after_ms"] = 1000
            if tells_more:
                result["denied_by"] = "reservations" if cost <= bucket.limit - usage["used"] else "usage"
        return result


def _this_month() -> Json:
    """It stands for the period of every quota, although none is ever renewed here."""
    start = datetime.now(timezone.utc).replace(day=1, hour=0, minute=0, second=0, microsecond=0)
    return {"start": start.isoformat(), "end": (start + timedelta(days=31)).replace(day=1).isoformat()}


def _banned(ban_ms: int) -> Json:
    return {"allowed": False, "reason": "banned", "remaining": 0, "retry_after_ms": ban_ms}


def _decision(results: list[Json]) -> Reply:
    if reasons := [result["reason"] for result in results if "reason" in result]:
        return 429, {"allowed": False, "code": "rate_limited", "reason": reasons[0], "results": results}
    return 200, {"allowed": True, "results": results}
