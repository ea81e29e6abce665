"""What one check has taken, from the check until it is settled or refunded, for `check`, `reserve` and the middleware.

Neither a slot nor a quota may stay taken for work that never began. So a settlement or a refund goes on in the background if
the caller is cancelled or its deadline passes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, TypeVar

from ._attempts import BACKGROUND_MAX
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

_NOT_SETTLED = "a limit was not settled or refunded: %s"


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

    def settle(self, cost_of: Callable[[str, int], int], deadline: float, is_waived: bool = False) -> Steps[None]:
        """`cost_of` gets a leased policy and its estimate. With `is_waived`, quotas cost nothing, whether leased or not.

        Only the first call has an effect, and it waits up to `deadline` seconds.
        """
        if not self.is_open:
            return
        self.is_open = False
        if self._stop_renewing is not None:
            self._stop_renewing()
        if refunds := self._calls(self._maybe_taken, cost_of, is_waived):
            _queue_refunds(self._nodes, refunds)
        calls = self._calls(self._held, cost_of, is_waived)
        try:
            yield from self._send(calls, deadline)
        except GeneratorExit:
            raise
        except BaseException as error:
            self._nodes.start(self._send_later(calls))
            if not isinstance(error, Unavailable):
                raise

    def _calls(self, limits: Sequence[tuple[Fields, bool]], cost_of: Callable[[str, int], int], is_waived: bool) -> list[Call]:
        """The settlement of the leased limits, and a refund for each other quota that is waived."""
        if self.call.id is None:
            return []
        free = _amounts(limit for limit, is_quota in limits if is_quota and is_waived and not self._is_leased(limit))
        refunds = [refund_call(*bucket, cost, self.call.id) for bucket, cost in free.items()]
        quotas = {limit[0] for limit, is_quota in limits if is_quota}
        costs = [
            (policy, key, 0 if is_waived and policy in quotas else cost_of(policy, estimate))
            for (policy, key), estimate in _amounts(limit for limit, _ in limits if self._is_leased(limit)).items()
        ]
        return [lease_call(costs, self.call.id), *refunds] if costs else refunds

    def _refund(self) -> None:
        if self.call.may_have_applied and (calls := self._calls(self._unconfirmed(self._limits), lambda *_: 0, is_waived=True)):
            _queue_refunds(self._nodes, calls)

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

    def _send(self, calls: list[Call], deadline: float) -> Steps[None]:
        """Removes each call from the list once it has its response."""
        end = monotonic() + deadline
        while calls:
            response = yield from self._nodes.request(calls[0], max(end - monotonic(), 0))
            del calls[0]
            if response.status_code != 200:
                log.error(_NOT_SETTLED, Refused(response))

    def _send_later(self, calls: list[Call]) -> Steps[None]:
        try:
            yield from self._send(calls, BACKGROUND_MAX)
        except Unavailable as error:
            log.error(_NOT_SETTLED, error)


def _queue_refunds(nodes: Nodes, calls: list[Call]) -> None:
    nodes.pending_refunds.append((calls, monotonic() + BACKGROUND_MAX))
    nodes.start(_drain_refunds(nodes))


def _drain_refunds(nodes: Nodes) -> Steps[None]:
    """Sends the pending refunds. If no permit is free, the threads or tasks that hold one send them."""
    while nodes.pending_refunds and nodes.refund_permits.acquire(blocking=False):
        try:
            # Another thread may have emptied the queue.
            with suppress(Unavailable, IndexError):
                yield from _send_refunds(nodes, *nodes.pending_refunds.popleft())
        finally:
            nodes.refund_permits.release()


def _send_refunds(nodes: Nodes, calls: list[Call], expires_at: float) -> Steps[None]:
    unknown = []
    for call in calls:
        if (left := expires_at - monotonic()) > 0 and (yield from nodes.request(call, left)).status_code == 404:
            unknown.append(call)
    if unknown:
        # The check may still be on its way.
        yield Pause(TRY_MAX)
    for call in unknown:
        yield from nodes.request(call, BACKGROUND_MAX)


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
