"""Checks limits before a request reaches its handler."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from inspect import isawaitable
from typing import Any, TypedDict

from .._calls import Steps, Unavailable, Work
from .._charges import Charge
from .._errors import Refused
from .._leases import COST_MAX, Cost, check_length
from .._limits import Check, Decision, Fields, ScopedAddress, decision_of, is_rate, limit_headers, results_of
from .._log import log
from .._multipart import digest
from .._nodes import Call, Nodes
from .._plain_json import plain_json
from .._warnings import Warnings
from . import cors, fallback
from .admission import COST, Admission, handling_of, state_of, waive
from .attempt import Attempt
from .checker import Checker, Undecided
from .client_address import UnknownAddress, client_address
from .messages import Reply, Request, name_of, too_many, unavailable
from .options import LIMIT_ADVICE, check_flag, check_function, check_names, check_statuses, is_number, limits_of, rate_name

# The longest key of a bucket. A longer one is replaced by its hash.
KEY_BYTES_MAX = 512
# How long a lease is renewed. After that, the slot of a response that never ends is free again.
RENEW_MAX = 3_600.0
LEASE_DEFAULT = 30.0
CHECKS_MAX = 16

SCOPED_ADDRESSES = (
    "with scope=%r, the keys of the limit %s are no addresses, so no exempt address or range of its policies matches; "
    "leave out scope, and give each app its own policy"
)
NOT_RESET = (
    "resets has cleared nothing, because key has returned nothing: put the limit behind whatever key needs, "
    "or leave such requests out with `when`"
)
NO_ADDRESS = (
    "a request has no key and no client address, as on a Unix socket, so all such requests share one bucket; "
    "set the option key, or let your proxy send X-Forwarded-For and set the client's option proxies"
)

NOT_CHECKED = unavailable("the limit can't be checked now")
NEVER_CHECKED = unavailable("this API has a limit that can't be checked; its owner finds the reason in the log")
DENIED_WITHOUT_SHARD = unavailable("a policy denies while its shard is unavailable")


class LimitOptions(TypedDict, total=False):
    """docs/middleware.md explains them."""

    key: Callable[[Any], Any]
    cost: int | Callable[[Any], Any]
    when: Callable[[Any], Any]
    scope: str
    fail_open: bool | None
    timeout: float
    plan: str | Callable[[Any], Any]
    slots: str | Sequence[str]
    reserve: Mapping[str, int | Callable[[Any], Any]]
    counts: Collection[int]
    resets: Collection[int]
    lease: float
    refusal: Callable[[Any, Decision], Any]


@dataclass(eq=False)
class Limiter:
    nodes: Nodes
    #: The CORS layer that the middleware's own responses would miss.
    layer: cors.Layer | None
    limit: str | Sequence[str] = ()
    key: Callable[[Any], Any] | None = None
    cost: int | Callable[[Any], Any] = 1
    when: Callable[[Any], Any] | None = None
    scope: str | None = None
    fail_open: bool | None = None
    timeout: float = 1.0
    plan: str | Callable[[Any], Any] | None = None
    slots: str | Sequence[str] = ()
    reserve: Mapping[str, int | Callable[[Any], Any]] = field(default_factory=dict)
    counts: Collection[int] | None = None
    resets: Collection[int] | None = None
    lease: float | None = None
    refusal: Callable[[Any, Decision], Any] | None = None

    @classmethod
    def of(cls, nodes: Nodes, options: Mapping[str, Any], layer: cors.Layer | None = None) -> Limiter:
        check_names(options, ["limit", *LimitOptions.__annotations__])
        return cls(nodes, layer, **options)

    def __post_init__(self) -> None:
        self._policies, self._slots = limits_of(self.limit), limits_of(self.slots)
        #: Whether a request gets a `Cost`.
        self.has_leases = bool(self._slots or self.reserve or self.counts)
        self._check_policies()
        self._check_functions()
        self._check_options()
        self._checker = Checker(self.nodes, self.timeout, self.fail_open, {*self._slots, *self.reserve})
        self._warnings = Warnings()
        if self.scope and self.key is None and self._stored:
            log.warning(SCOPED_ADDRESSES, self.scope, self._names)

    def _check_policies(self) -> None:
        if not isinstance(self.reserve, Mapping) or not all(callable(it) or _is_cost(it, 1) for it in self.reserve.values()):
            raise TypeError('reserve must have an estimate of at least 1 or a function for each policy, like {"tokens": 4000}')
        if len(limits_of(list(self.reserve))) > len(self.reserve):
            raise ValueError("reserve must have an estimate for each of its rates")
        names = self._names = [*self._policies, *self._slots, *self.reserve]
        if not names:
            raise TypeError(LIMIT_ADVICE)
        if len(names) > CHECKS_MAX or (self.has_leases and len(set(names)) < len(names)):
            raise ValueError(f"limit, slots and reserve may name up to {CHECKS_MAX} policies, and each of them once")
        if any(map(is_rate, self._slots)):
            raise ValueError("slots must name policies with the algorithm concurrency, not rates")
        self._stored = [name for name in names if not is_rate(name)]
        #: The inline rates as they are written, by the names that tell their buckets apart.
        self.rates = {rate_name(name): name for name in names if is_rate(name)}
        self.has_stored_policy = bool(self._stored)
        if self.plan is not None and not self._stored:
            raise ValueError("plan needs a stored policy, because a rate has no plans")

    def _check_functions(self) -> None:
        if not (self.plan is None or isinstance(self.plan, str) or callable(self.plan)):
            raise TypeError("plan must be the name of a plan, or a function")
        if not (callable(self.cost) or _is_cost(self.cost, 0)):
            raise TypeError(f"cost must be a whole number from 0 to {COST_MAX}, or a function")
        for name, option in [("key", self.key), ("when", self.when)]:
            if option is not None:
                check_function(name, option)
        for name, value in [("cost", self.cost), ("plan", self.plan), *(("reserve", it) for it in self.reserve.values())]:
            if callable(value):
                check_function(name, value)
        if self.refusal is not None:
            check_function("refusal", self.refusal, ("request", "decision"))

    def _check_options(self) -> None:
        check_flag("fail_open", self.fail_open)
        name_of(self.scope, "scope")
        if not is_number(self.timeout, 0, 86_400) or not self.timeout:
            raise ValueError("timeout must be more than 0 seconds, and at most 86400")
        if self.cost != 1 and not self._policies:
            raise ValueError("cost needs a limit; reserve has its own estimates, and a request takes one slot")
        if self.counts is not None:
            check_statuses("counts", self.counts or None)
            if not (self._policies or self.reserve):
                raise ValueError("counts needs a limit or reserve, because a slot is freed with every status")
        if self.resets is not None:
            check_statuses("resets", self.resets or None)
            if self.key is None or self.has_leases:
                raise ValueError("resets needs a key that names the user, and no counts, slots or reserve")
        if self.lease is not None:
            check_length(self.lease)
            if not self.has_leases:
                raise ValueError("lease needs slots, reserve or counts")

    def admit(self, request: Request, attempt: Attempt | None, route: str = "") -> Steps[Admission | Reply]:
        """An admission must be ended. A refusal frees the key of `attempt`. `route` is the default scope of rates."""
        admission = Admission()
        if self.has_leases:
            cost = state_of(request).setdefault(COST, Cost())
            cost._policies.update(self.reserve)
            admission = Admission(cost, self.reserve, self._slots, self.counts)
        limits: list[Fields] | Reply
        try:
            if self.when is not None and not (yield from _value(self.when, request)):
                return admission
            if request.method == "OPTIONS" and (preflight := (yield from cors.preflight(request, self.layer))):
                waive(request)
                return preflight
            limits = yield from self._limits(request, route, admission)
        except UnknownAddress as error:
            limits = unknown_address(self.nodes, error)
        verdict = limits if isinstance(limits, Reply) else (yield from self._decide(limits, admission)) if limits else None
        if verdict is None:
            if admission.charge is not None or admission.passed is not None:
                admission.handling, admission.timeout = handling_of(request), self.timeout
            return admission
        waive(request)
        if attempt is not None:
            attempt.release()
        reply = verdict if isinstance(verdict, Reply) else (yield from self._refuse(request, verdict))
        return (yield from cors.readable(reply, request, self.layer))

    def _limits(self, request: Request, route: str, admission: Admission) -> Steps[list[Fields]]:
        cost = (yield from _value(self.cost, request)) if callable(self.cost) else self.cost
        costs = [(policy, cost, self.counts is not None) for policy in self._policies] if cost != 0 else []
        if self.has_leases:
            costs += [(policy, 1, True) for policy in self._slots]
            for policy, option in self.reserve.items():
                estimate = (yield from _value(option, request)) if callable(option) else option
                # Without a reservation, the real cost could not be settled.
                costs.append((policy, 1 if estimate == 0 else estimate, True))
        if not costs:
            return []
        chosen = None if self.key is None else (yield from _value(self.key, request))
        if (name := name_of(chosen, "key")) is None:
            name = client_address(request, self.nodes.proxies)
            if name == "unknown":
                self._warnings.once(NO_ADDRESS)
        # A stored policy knows its keys, for example their plans. So they get no scope that the caller has not asked for.
        key = _bucket(self.scope, name)
        if self.scope and not name_of(chosen, "key"):
            key = ScopedAddress(key)
        key_of_rates = _bucket(route, name) if route and self.scope is None else key
        plan = name_of((yield from _value(self.plan, request)), "plan") if callable(self.plan) else self.plan or None
        limits = []
        for policy, amount, reserve in costs:
            if amount is None:
                raise TypeError("the function for a cost or an estimate must return a whole number, not None")
            if isinstance(amount, int) and amount > COST_MAX:
                # A node takes a greater cost for a mistake, but it is only one more that can never fit.
                amount = COST_MAX
            if policy in self._stored:
                limits.append((policy, key, amount, plan, reserve))
            else:
                limits.append((policy, key_of_rates, amount, None, reserve))
        # Anybody could clear the count of an address by logging in to an account of their own.
        if self.resets:
            admission.resets = dict.fromkeys(self.resets, partial(self._reset, limits if name_of(chosen, "key") else None))
        return limits

    def _decide(self, limits: list[Fields], admission: Admission) -> Steps[Decision | Reply | None]:
        """Returns `None` if the request may pass."""
        lease = (self.lease or LEASE_DEFAULT) if self.has_leases and any(reserve for *_, reserve in limits) else None
        try:
            if lease is None and not self._stored:
                response = yield from self._checker.request(Check(self.nodes, limits), has_lease=False)
            else:
                charge = Charge(self.nodes, limits, lease)
                response = yield from charge.take(self._checker.request(charge.call, lease is not None), RENEW_MAX)
                if charge.is_open:
                    admission.charge = charge
        except Undecided:
            return NOT_CHECKED
        if isinstance(response, fallback.Passed):
            admission.passed = response if self.counts or self.resets else None
            return None
        if not (results := results_of(response)):
            return NEVER_CHECKED
        if response.status_code >= 500:
            return DENIED_WITHOUT_SHARD
        for result in results:
            if not result["allowed"]:
                return decision_of(response)
        admission.headers = limit_headers(response)
        return None

    def _reset(self, limits: list[Fields] | None, is_outage: bool) -> Steps[None]:
        """If this fails, the key only keeps its count."""
        if limits is None:
            self._warnings.once(NOT_RESET)
            return
        fallback.reset(self.nodes.cluster, limits)
        if is_outage:
            return
        for policy, key, *_ in limits:
            call = Call("POST", "/v1/limits/reset", {"rate" if is_rate(policy) else "policy": policy, "key": key})
            try:
                if (response := (yield from self.nodes.request(call, self.timeout))).status_code != 204:
                    raise Refused(response)
            except (Unavailable, Refused) as error:
                log.warning("a limit was not reset: %s", error)

    def _refuse(self, request: Request, decision: Decision) -> Steps[Reply]:
        wait_ms = None if decision.retry_after is None else round(decision.retry_after * 1000)
        reply = too_many(decision.reason, decision.limit, wait_ms)
        headers = dict(reply.headers) | dict(decision.headers)
        own = None if self.refusal is None else (yield from _value(self.refusal, request, decision))
        if own is not None:
            body, headers["content-type"] = _own_body(own)
            reply = replace(reply, body=body)
        return replace(reply, headers=list(headers.items()))


def unknown_address(nodes: Nodes, error: UnknownAddress) -> Reply:
    nodes.warnings.once(str(error))
    return unavailable(str(error))


def _bucket(scope: str | None, name: str) -> str:
    key = f"{scope}:{name}" if scope else name
    if key.isascii() and len(key) <= KEY_BYTES_MAX:
        return key
    encoded = key.encode(errors="backslashreplace")
    return digest([encoded]) if len(encoded) > KEY_BYTES_MAX else encoded.decode()


def _value(function: Callable[..., Any], *arguments: Any) -> Steps[Any]:
    """Calls the function of an option. Only a result that has to be awaited costs a step."""
    value = function(*arguments)
    return value if type(value) is str or not isawaitable(value) else (yield Work(lambda: value))


def _is_cost(value: object, least: int) -> bool:
    return isinstance(value, int) and is_number(value, least, COST_MAX)


def _own_body(body: object) -> tuple[bytes, str]:
    """The bytes and the media type of what `refusal` has returned."""
    match body:
        case tuple((str() | bytes() | dict() | list() as content, str() as kind)) if re.fullmatch(r"[!-~][ -~]*", kind):
            return _own_body(content)[0], kind
        case str():
            return body.encode(), "text/plain; charset=utf-8"
        case bytes():
            return body, "application/octet-stream"
        case dict() | list():
            return json.dumps(plain_json(body)).encode(), "application/json"
    allowed = "a dict, a list, a str, bytes, a pair of one of them and its media type, or None"
    raise TypeError(f"refusal must return {allowed}, not a {type(body).__name__}")
