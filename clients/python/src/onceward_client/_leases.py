"""The lease of one check, from the check to its settlement, for `reserve` and the middleware.

A slot must not stay taken for work that has ended or never began. So a settlement goes on in the background if the caller is
cancelled or its deadline passes.
"""

from __future__ import annotations

import math
import uuid
from collections.abc import Callable, Iterable
from contextlib import suppress

from ._attempts import BACKGROUND_MAX
from ._calls import Pause, Steps, Unavailable
from ._clock import monotonic
from ._connections import Stop, log
from ._errors import Refused
from ._limits import Decision, Limit, Limits, check_call, decision_of, lease_call
from ._nodes import TRY_MAX, Nodes
from ._transport.exchange import Answer

COST_MAX = 10**12

#: The tokens of each policy and key.
Amounts = dict[tuple[str, str], int]


class RateLimited(Refused):
    """A limit denies the reservation. Nothing was taken."""

    def __init__(self, answer: Answer, decision: Decision) -> None:
        super().__init__(answer)
        self.decision = decision


class Cost:
    """What the work has really cost. Until it is set, the estimates count."""

    def __init__(self, policies: Iterable[str] = ()) -> None:
        self._policies = set(policies)
        self._amounts: dict[str | None, int] = {}
        self._is_settled = False

    def set(self, cost: int, policy: str | None = None) -> None:
        """Sets the cost under one policy, or under all reserved ones that have none of their own. The last call counts."""
        if isinstance(cost, bool) or not isinstance(cost, int) or not 0 <= cost <= COST_MAX:
            raise ValueError(f"a cost must be a whole number from 0 to {COST_MAX}, not {cost!r}")
        if policy is not None and policy not in self._policies:
            raise ValueError(f"nothing is reserved under the policy {policy!r}")
        if self._is_settled:
            log.warning("a cost of %d comes too late: its reservation is settled", cost)
        self._amounts[policy] = cost

    def _settle(self, policy: str, estimate: int) -> int:
        self._is_settled = True
        return self._amounts.get(policy, self._amounts.get(None, estimate))


def check_length(lease: float) -> None:
    if not (isinstance(lease, int | float) and 0.1 <= lease <= 86_400):
        raise ValueError("lease must be 0.1 to 86400 seconds")


class Lease:
    def __init__(self, nodes: Nodes, limits: list[Limit], length: float) -> None:
        self._nodes, self._limits, self._length = nodes, limits, length
        self._id = uuid.uuid4().hex
        #: Each try of the check has the same request id.
        self.call = check_call(limits, self._id, length)
        self._held: Amounts = {}
        # No shard has confirmed these, but one may have taken them and answered too late.
        self._doubtful: Amounts = {}
        self._stop_renewing: Stop = lambda: None

    def take(self, ask: Steps[Answer], renew_for: float = math.inf) -> Steps[Answer]:
        """Returns what `ask` gets for `call`. An admission is renewed until `settle`, and anything else is given back."""
        try:
            answer = yield from ask
        except GeneratorExit:
            raise
        except BaseException:
            self._give_back()
            raise
        decision = decision_of(answer)
        degraded = [result.degraded is not None for result in decision.results] if decision is not None else []
        if answer.status_code == 200 and decision is not None:
            pairs = list(zip(self._limits, degraded, strict=True))
            self._held = _estimates(limit for limit, is_degraded in pairs if not is_degraded)
            self._doubtful = _estimates(limit for limit, is_degraded in pairs if is_degraded)
            if self._held:
                self._stop_renewing = self._nodes.start(self._renew(list(self._held), renew_for))
        elif self.call.tries > 1 or any(degraded):
            self._give_back()
        return answer

    def settle(self, cost_of: Callable[[str, int], int], deadline: float) -> Steps[None]:
        """`cost_of` gets a policy and its estimate. Only the first call has an effect, and it waits up to `deadline` seconds."""
        held, doubtful = (
            {bucket: cost_of(bucket[0], estimate) for bucket, estimate in estimates.items()}
            for estimates in (self._held, self._doubtful)
        )
        self._held, self._doubtful = {}, {}
        self._stop_renewing()
        if doubtful:
            self._nodes.start(self._settle_doubtful(doubtful))
        if not held:
            return
        try:
            yield from self._settle_held(held, deadline)
        except GeneratorExit:
            raise
        except BaseException as error:
            self._nodes.start(self._settle_later(held))
            if not isinstance(error, Unavailable):
                raise

    def _give_back(self) -> None:
        if self.call.tries:
            self._nodes.start(self._settle_doubtful(dict.fromkeys(_estimates(self._limits), 0)))

    def _renew(self, buckets: list[tuple[str, str]], renew_for: float) -> Steps[None]:
        """Renews the lease three times in its length. It goes on after a refusal, because each bucket is renewed by itself."""
        end = monotonic() + renew_for
        while monotonic() < end:
            yield Pause(self._length / 3)
            try:
                answer = yield from self._nodes.ask(lease_call(buckets, self._id, self._length))
                # A renewal may be overtaken by the settlement.
                if answer.status_code != 200 and self._held:
                    raise Refused(answer)
            except (Unavailable, Refused) as error:
                log.warning("the lease of a limit was not renewed: %s", error)

    def _send(self, costs: Amounts, deadline: float) -> Steps[Answer]:
        return self._nodes.ask(lease_call([(*bucket, cost) for bucket, cost in costs.items()], self._id), deadline)

    def _settle_held(self, costs: Amounts, deadline: float) -> Steps[None]:
        answer = yield from self._send(costs, deadline)
        if answer.status_code != 200:
            log.error("the lease of a limit was not settled: %s", Refused(answer))

    def _settle_later(self, costs: Amounts) -> Steps[None]:
        try:
            yield from self._settle_held(costs, BACKGROUND_MAX)
        except Unavailable as error:
            log.error("the lease of a limit was not settled: %s", error)

    def _settle_doubtful(self, costs: Amounts) -> Steps[None]:
        if not self._nodes.doubts.acquire(blocking=False):
            return
        try:
            with suppress(Unavailable):
                if (yield from self._send(costs, BACKGROUND_MAX)).status_code == 404:
                    # The check may still be on its way.
                    yield Pause(TRY_MAX)
                    yield from self._send(costs, BACKGROUND_MAX)
        finally:
            self._nodes.doubts.release()


def _estimates(limits: Iterable[Limit]) -> Amounts:
    """Limits on the same policy and key share one lease."""
    estimates: Amounts = {}
    for policy, key, cost, _, reserve in limits:
        if reserve:
            estimates[policy, key] = estimates.get((policy, key), 0) + (1 if cost is None else cost)
    return estimates


class Reservation:
    """The slots and estimates that a `with` block holds."""

    def __init__(self, lease: Lease, decision: Decision, cost: Cost) -> None:
        self.decision = decision
        self.cost = cost
        self._lease = lease

    def _settle(self, deadline: float) -> Steps[None]:
        return self._lease.settle(self.cost._settle, deadline)


def reserve(nodes: Nodes, limits: Limits, length: float) -> Steps[Reservation]:
    check_length(length)
    items = [Limit(*limit) for limit in limits]
    if not any(item.reserve for item in items):
        raise ValueError("name at least one limit to reserve")
    lease = Lease(nodes, items, length)
    answer = yield from lease.take(nodes.ask(lease.call))
    decision = decision_of(answer)
    if decision is None:
        raise Refused(answer)
    if not decision.allowed:
        raise RateLimited(answer, decision)
    return Reservation(lease, decision, Cost(item.policy for item in items if item.reserve))
