"""Reservations: slots and estimates that are held while work runs, and the real cost that the work sets."""

from __future__ import annotations

from collections.abc import Iterable

from ._calls import Steps
from ._charges import Charge
from ._errors import Refused
from ._limits import Decision, Limit, Limits, decision_of
from ._log import log
from ._nodes import Nodes
from ._transport.exchange import Response

COST_MAX = 10**12


class RateLimited(Refused):
    """A limit denies the reservation. Nothing was taken."""

    def __init__(self, answer: Response, decision: Decision) -> None:
        super().__init__(answer)
        self.decision = decision


class Cost:
    """What the work has really cost. If it isn't set, the estimates count, unless the work fails."""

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

    def _is_set(self, policy: str) -> bool:
        return policy in self._amounts or None in self._amounts

    def _settle(self, policy: str, default: int) -> int:
        self._is_settled = True
        return self._amounts.get(policy, self._amounts.get(None, default))


def check_length(lease: float) -> None:
    if not (isinstance(lease, int | float) and 0.1 <= lease <= 86_400):
        raise ValueError("lease must be 0.1 to 86400 seconds")


class Reservation:
    """The slots and estimates that a `with` block holds."""

    def __init__(self, lease: Charge, decision: Decision, cost: Cost) -> None:
        self.decision = decision
        self.cost = cost
        self._lease = lease
        self._has_failed = False

    def _settle(self, deadline: float) -> Steps[None]:
        return self._lease.settle(self._cost_of, deadline, has_failed=self._has_failed and not self.cost._amounts)

    def _cost_of(self, policy: str, estimate: int) -> int:
        return self.cost._settle(policy, 0 if self._has_failed else estimate)


def reserve(nodes: Nodes, limits: Limits, length: float) -> Steps[Reservation]:
    check_length(length)
    items = [Limit(*limit) for limit in limits]
    if not any(item.reserve for item in items):
        raise ValueError("name at least one limit to reserve")
    charge = Charge(nodes, items, length)
    response = yield from charge.take(nodes.request(charge.call))
    decision = decision_of(response)
    if decision is None:
        raise Refused(response)
    if not decision.allowed:
        raise RateLimited(response, decision)
    return Reservation(charge, decision, Cost(item.policy for item in items if item.reserve))
