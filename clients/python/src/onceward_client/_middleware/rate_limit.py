"""Checks limits before a request reaches its handler."""

from __future__ import annotations

import ipaddress
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TypedDict

import httpx

from .._calls import Steps, Work
from .._connections import log
from .._errors import Refused
from .._leases import COST_MAX, Lease, check_length
from .._limits import Decision, Limit, check_call, decision_of, is_rate
from .._multipart import digest
from .._nodes import Call, Nodes
from .admission import COST, Admission, state_of, waive
from .idempotency import Attempt
from .messages import Headers, Reply, Request, name_of, problem, unavailable

# The longest key of a bucket. A longer one is replaced by its hash.
KEY_BYTES_MAX = 512
# While no node answers, one request asks again after this time, and the others don't wait for the nodes.
PROBE_AFTER = 1.0
# How long a lease is renewed. After that, the slot of a response that never ends is free again.
RENEW_MAX = 3_600.0
LEASE_DEFAULT = 30.0
CHECKS_MAX = 16


class LimitOptions(TypedDict, total=False):
    """docs/middleware.md explains them."""

    key: Callable[[Any], Any]
    cost: int | Callable[[Any], Any]
    when: Callable[[Any], Any]
    scope: str
    fail_open: bool
    timeout: float
    plan: str | Callable[[Any], Any]
    slots: str | Sequence[str]
    reserve: Mapping[str, int | Callable[[Any], Any]]
    counts: Collection[int]
    lease: float


@dataclass
class Limiter:
    nodes: Nodes
    limit: str | Sequence[str] = ()
    key: Callable[[Any], Any] | None = None
    cost: int | Callable[[Any], Any] = 1
    when: Callable[[Any], Any] | None = None
    scope: str = ""
    fail_open: bool = True
    timeout: float = 1.0
    plan: str | Callable[[Any], Any] | None = None
    slots: str | Sequence[str] = ()
    reserve: Mapping[str, int | Callable[[Any], Any]] = field(default_factory=dict)
    counts: Collection[int] | None = None
    lease: float | None = None

    def __post_init__(self) -> None:
        self._policies, self._slots = _listed(self.limit), _listed(self.slots)
        self._has_leases = bool(self._slots or self.reserve or self.counts)
        self._probe_at: float | None = None
        self._check_policies()
        self._check_options()

    def _check_policies(self) -> None:
        if not isinstance(self.reserve, Mapping) or not all(callable(it) or _is_estimate(it) for it in self.reserve.values()):
            raise TypeError('reserve must have an estimate of at least 1 or a function for each policy, like {"tokens": 4000}')
        names = [*self._policies, *self._slots, *self.reserve]
        if not names or not all(isinstance(name, str) for name in names):
            raise TypeError('a limit is the name of a policy, a rate like "100/minute", or a list of them')
        if len(names) > CHECKS_MAX or (self._has_leases and len(set(names)) < len(names)):
            raise ValueError(f"limit, slots and reserve may name up to {CHECKS_MAX} policies, and each of them once")
        if any(map(is_rate, self._slots)):
            raise ValueError("slots must name policies with the algorithm concurrency, not rates")
        if self.plan is not None and all(map(is_rate, names)):
            raise ValueError("plan needs a stored policy, because a rate has no plans")

    def _check_options(self) -> None:
        if self.timeout <= 0:
            raise ValueError("timeout must be more than 0 seconds")
        if not (self.plan is None or isinstance(self.plan, str) or callable(self.plan)):
            raise TypeError("plan must be the name of a plan, or a function")
        if self.cost != 1 and not self._policies:
            raise ValueError("cost needs a limit; reserve has its own estimates, and a request takes one slot")
        if self.counts is not None:
            statuses = self.counts if isinstance(self.counts, Collection) else ()
            if not statuses or not all(isinstance(status, int) and 100 <= status < 600 for status in statuses):
                raise ValueError("counts must be a list of statuses, like [401, 403]")
            if not (self._policies or self.reserve):
                raise ValueError("counts needs a limit or reserve, because a slot is freed with every status")
        if self.lease is not None:
            check_length(self.lease)
            if not self._has_leases:
                raise ValueError("lease needs slots, reserve or counts")

    def admit(self, request: Request, attempt: Attempt | None) -> Steps[Admission | Reply]:
        """An admission must be ended. A refusal frees the key of `attempt`."""
        admission = Admission(reserves=self.reserve, slots=self._slots, counts=self.counts, timeout=self.timeout)
        if self._has_leases:
            admission.cost = state_of(request).setdefault(COST, admission.cost)
            admission.cost._policies.update(self.reserve)
        verdict = yield from self._decide(request, admission)
        if isinstance(verdict, Reply):
            waive(request)
            if attempt is not None:
                attempt.release()
            return verdict
        admission.headers = verdict
        return admission

    def _limits(self, request: Request) -> Steps[list[Limit]]:
        def value(option: Any) -> Steps[Any]:
            return (yield Work(partial(option, request))) if callable(option) else option

        if self.when is not None and not (yield from value(self.when)):
            return []
        cost = yield from value(self.cost)
        costs = [(policy, cost, self.counts is not None) for policy in self._policies if cost != 0]
        costs += [(policy, 1, True) for policy in self._slots]
        for policy, option in self.reserve.items():
            estimate = yield from value(option)
            # Without a reservation, the real cost could not be settled.
            costs.append((policy, 1 if estimate == 0 else estimate, True))
        if not costs:
            return []
        key = self._bucket(request, (yield from value(self.key)))
        plan = name_of((yield from value(self.plan)), "plan")
        if any(cost is None for _, cost, _ in costs):
            raise TypeError("the function for a cost or an estimate must return a whole number, not None")
        return [Limit(policy, key, cost, None if is_rate(policy) else plan, reserve) for policy, cost, reserve in costs]

    def _decide(self, request: Request, admission: Admission) -> Steps[Headers | Reply]:
        limits = yield from self._limits(request)
        if not limits:
            return []
        if any(limit.reserve for limit in limits):
            lease = admission.lease = Lease(self.nodes, limits, self.lease or LEASE_DEFAULT)
            answer = yield from lease.take(self._ask(lease.call), RENEW_MAX)
        else:
            answer = yield from self._ask(check_call(limits))
        if answer is None:
            return [] if self.fail_open else unavailable("the limit can't be checked now")
        decision = decision_of(answer)
        if decision is None:
            # A limit that can never be checked must not let everything pass.
            log.error("a limit can't be checked: %s", Refused(answer))
            return unavailable("this API has a limit that can't be checked; its owner finds the reason in the log")
        if answer.status_code == 503:
            return unavailable("a policy denies while its shard is unavailable")
        return list(decision.headers.items()) if decision.allowed else _refusal(decision)

    def _bucket(self, request: Request, chosen: object) -> str:
        key = name_of(chosen, "key") or _address_key(request.client)
        encoded = (f"{self.scope}:{key}" if self.scope else key).encode(errors="backslashreplace")
        return digest([encoded]) if len(encoded) > KEY_BYTES_MAX else encoded.decode()

    def _ask(self, call: Call) -> Steps[httpx.Response | None]:
        """Asks each node at most once. Returns `None` if none of them decides."""
        count = len(self.nodes.urls)
        if (probe_at := self._probe_at) is not None:
            if time.monotonic() < probe_at:
                return None
            self._probe_at = time.monotonic() + self.timeout * count + PROBE_AFTER
        first, is_silent, denial = self.nodes.leaders.first(call.about), True, None
        for index in range(first, first + count):
            try:
                answer = yield from self.nodes.try_node(index, call, self.timeout)
            except httpx.TransportError:
                continue
            is_silent, self._probe_at = False, None
            if answer.status_code < 500:
                return answer
            if decision_of(answer) is not None:
                # A policy that denies without a quorum. Another node may still reach one.
                denial = answer
        if is_silent:
            self._probe_at = time.monotonic() + PROBE_AFTER
        if denial is None:
            log.warning("no node decides about a limit, so requests %s", "pass" if self.fail_open else "get 503")
        return denial


def with_limit_headers(headers: Headers, of_limit: Headers) -> Headers:
    """The headers of a limit further inside count more."""
    return headers if any(name.lower() == "ratelimit-limit" for name, _ in headers) else headers + of_limit


def _listed(names: Any) -> list[Any]:
    return list(names) if isinstance(names, list | tuple) else [names]


def _is_estimate(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and 1 <= value <= COST_MAX


def _refusal(decision: Decision) -> Reply:
    wait_ms = None if decision.retry_after is None else round(decision.retry_after * 1000)
    advice = "asking again does not help" if wait_ms is None else f"ask again in {wait_ms} ms"
    reply = problem(429, "rate_limited", f"too many requests; {advice}", wait_ms)
    return replace(reply, headers=list((dict(reply.headers) | dict(decision.headers)).items()))


def _address_key(client: str | None) -> str:
    """One customer has all addresses of an IPv6 /64. Clients without an address share one bucket."""
    try:
        address = ipaddress.IPv6Address(client)
    except ValueError:
        return client or "unknown"
    return str(address.ipv4_mapped or ipaddress.IPv6Network((int(address), 64), strict=False))
