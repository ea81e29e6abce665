"""What one check has taken, from the check until it is settled or refunded, for `check`, `reserve` and the middleware.

Neither a slot nor a quota may stay taken for work that never began. So a settlement or a refund goes on in the background if
the caller is cancelled or its deadline passes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple, TypeVar

from ._backlog import log_unstored
from ._calls import Pause, Steps, Unavailable
from ._clock import monotonic
from ._connections import Stop
from ._errors import Refused
from ._known_policies import known_policy
from ._limits import Check, Decision, Fields, Limit, Limits, decide, is_rate, lease_call, new_id, refund_call, results_of
from ._log import log
from ._nodes import TRY_MAX, Call, Nodes
from ._transport.exchange import Response

A = TypeVar("A")
#: The tokens of each policy and key.
Amounts = dict[tuple[str, str], int]


class _Ending(NamedTuple):
    """A settlement or a refund."""

    call: Call
    kind: str
    #: The policy, the key and the cost of each limit.
    costs: list[tuple[str, str, int]]

    def describe(self) -> str:
        items = (f"{cost} for the key {key!r} under the policy {policy!r}" for policy, key, cost in self.costs)
        return f"the {self.kind} of {', '.join(items)}"


class Charge:
    #: Whether a settlement or a refund may be due.
    is_open = False
    # The limits that were admitted, each with whether it is a quota.
    _held: Sequence[tuple[Fields, bool]] = ()
    # No shard has confirmed these, but one may have taken them and responded too late.
    _maybe_taken: Sequence[tuple[Fields, bool]] = ()
    _stop_renewing: Stop | None = None

    def __init__(self, nodes: Nodes, limits: Sequence[Fields], lease: float | None = None) -> None:
        self._nodes, self._limits, self.lease = nodes, limits, lease
        self.call = Check(nodes, limits, None if lease is None else new_id(), lease)

    def take(self, request: Steps[A], renew_for: float = math.inf) -> Steps[A]:
        """Returns what `request` gets for `call`, which is no `Response` if the work goes on unchecked.

        The lease of an admission is renewed until `settle`. If the work is refused, whatever may have been taken is refunded.
        """
        try:
            response = yield from request
        except GeneratorExit:
            raise
        except BaseException:
            self._refund()
            raise
        if not isinstance(response, Response):
            self._maybe_taken, self.is_open = self._unconfirmed(self._limits), self.call.may_have_applied
        elif response.status_code != 200:
            self._refund()
        elif results := results_of(response):
            for result in results:
                if self.lease is not None or "period" in result or result.get("degraded"):
                    self._hold(results, renew_for)
                    break
        return response

    def _hold(self, results: list[dict[str, Any]], renew_for: float) -> None:
        pairs = list(zip(self._limits, results, strict=False))
        self._held = [(limit, "period" in result) for limit, result in pairs if not result.get("degraded")]
        self._maybe_taken = self._unconfirmed(limit for limit, result in pairs if result.get("degraded"))
        self.is_open = True
        if self.lease is not None and (leased := _amounts(limit for limit, _ in self._held if self._is_leased(limit))):
            self._stop_renewing = self._nodes.start(self._renew(list(leased), self.lease, renew_for))

    def _unconfirmed(self, limits: Iterable[Fields]) -> list[tuple[Fields, bool]]:
        """Any stored policy may be a quota, unless it is known to be a rate."""
        return [(limit, not (is_rate(limit[0]) or known_policy(self._nodes.cluster, limit[0]).is_rate)) for limit in limits]

    def _is_leased(self, limit: Fields) -> bool:
        return self.lease is not None and limit[4]

    def settle(
        self, cost_of: Callable[[str, int], int], deadline: float, is_waived: bool = False, has_failed: bool = False
    ) -> Steps[None]:
        """`cost_of` gets a leased policy and its estimate. With `is_waived`, quotas cost nothing, whether leased or not.

        With `has_failed`, those without a lease cost nothing. Only the first call has an effect, and it waits up to `deadline`
        seconds.
        """
        if not self.is_open:
            return
        self.is_open = False
        if self._stop_renewing is not None:
            self._stop_renewing()
        for ending in self._endings(self._maybe_taken, cost_of, is_waived, has_failed):
            _queue_doubtful(self._nodes, ending)
        endings, end = self._endings(self._held, cost_of, is_waived, has_failed), monotonic() + deadline
        try:
            while endings:
                yield from _send(self._nodes, endings[0], max(end - monotonic(), 0))
                del endings[0]
        except GeneratorExit:
            raise
        except BaseException as error:
            for ending in endings:
                self._nodes.backlog.add(partial(_send, self._nodes, ending), ending.describe)
            if not isinstance(error, Unavailable):
                raise

    def _endings(
        self, limits: Sequence[tuple[Fields, bool]], cost_of: Callable[[str, int], int], is_waived: bool, has_failed: bool = False
    ) -> list[_Ending]:
        """The settlement of the leased limits, and a refund for each other quota if the work is waived or has failed."""
        if self.call.id is None:
            return []
        is_free = is_waived or has_failed
        free = _amounts(limit for limit, is_quota in limits if is_quota and is_free and not self._is_leased(limit))
        refunds = [_Ending(refund_call(*name, cost, self.call.id), "refund", [(*name, cost)]) for name, cost in free.items()]
        quotas = {limit[0] for limit, is_quota in limits if is_quota}
        costs = [
            (policy, key, 0 if is_waived and policy in quotas else cost_of(policy, estimate))
            for (policy, key), estimate in _amounts(limit for limit, _ in limits if self._is_leased(limit)).items()
        ]
        return [_Ending(lease_call(costs, self.call.id), "settlement", costs), *refunds] if costs else refunds

    def _refund(self) -> None:
        if self.call.may_have_applied:
            for ending in self._endings(self._unconfirmed(self._limits), lambda *_: 0, is_waived=True):
                _queue_doubtful(self._nodes, ending)

    def _renew(self, buckets: list[tuple[str, str]], lease: float, renew_for: float) -> Steps[None]:
        """Renews the lease three times in its length. It goes on after a refusal, because each bucket is renewed by itself."""
        end = monotonic() + renew_for
        while monotonic() < end:
            yield Pause(lease / 3)
            try:
                response = yield from self._nodes.request(lease_call(buckets, self.call.id or "", lease))
                # A renewal may be overtaken by the settlement.
                if response.status_code != 200 and self.is_open:
                    raise Refused(response)
            except (Unavailable, Refused) as error:
                log.warning("the lease of a limit was not renewed: %s", error)


def _send(nodes: Nodes, ending: _Ending, deadline: float) -> Steps[None]:
    response = yield from nodes.request(ending.call, deadline)
    if response.status_code != 200:
        log_unstored(ending.describe(), Refused(response))


def _queue_doubtful(nodes: Nodes, ending: _Ending, again_at: float | None = None) -> None:
    """Ends what a check with an unknown outcome may have taken. Most such checks have taken nothing."""

    def send(deadline: float) -> Steps[None]:
        if again_at is not None:
            yield Pause(max(again_at - monotonic(), 0))
        if (yield from nodes.request(ending.call, deadline)).status_code == 404 and again_at is None:
            # The check may still be on its way.
            _queue_doubtful(nodes, ending, monotonic() + TRY_MAX)

    nodes.backlog.add(send, lambda: f"{ending.describe()}, whose check may have arrived", is_doubtful=True)


def _amounts(limits: Iterable[Fields]) -> Amounts:
    """A node adds up the costs of limits on the same policy and key."""
    amounts: Amounts = {}
    for policy, key, cost, _, _ in limits:
        amounts[policy, key] = amounts.get((policy, key), 0) + (1 if cost is None else cost)
    return amounts


def check(nodes: Nodes, limits: Limits, request_id: str | None, lease: float | None) -> Steps[Decision]:
    items = [Limit(*limit) for limit in limits]
    if request_id is not None or lease is not None:
        # Only the caller knows whether it will retry with its id.
        return decide(nodes.request(Check(nodes, items, request_id, lease)))
    charge = Charge(nodes, items)
    return decide(charge.take(nodes.request(charge.call)))
