"""Sends the check of a request to the nodes, and tells an outage from overload.

It is an outage only if no node responds at all. Anything else without a decision must not let a request pass, because a flood
can cause it.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Collection
from dataclasses import dataclass, field

from .._calls import Steps, problem_of, retry_after
from .._clock import monotonic
from .._errors import Refused
from .._fail_open import report_fail_open
from .._limits import Check, results_of
from .._log import log
from .._nodes import Nodes
from .._probes import is_known_silent, is_outage, watch
from .._transport.exchange import Response
from .._transport.failures import LOSSES, Cause, NoResponse
from . import fallback

# How often a check is sent to each URL.
ROUNDS_MAX = 3
# A policy waits this long for an election by default, and a node gives up at 80 % of the timeout. So a check that a node has held
# for nearly as long gets another round within this time. A node without a majority responds at once.
ELECTION_MAX = 2.0
HELD_SHARE = 0.75
# A check that is this much older than the timeouts of all nodes is not sent any more.
QUEUED_MAX = 10.0
# The same message is logged once in this time.
LOG_EVERY = 10.0
# After this many refusals in a row within a second, the same check is refused for a moment without a call.
REFUSALS_MIN = 10
REFUSALS_WITHIN = 1.0
REFUSE_FOR = 0.1
# With more refused checks than this, the count starts again.
REFUSED_MAX = 1_000


class Undecided(Exception):
    """No node has decided, and the request must not pass."""


@dataclass
class _Failures:
    """Why no URL has decided."""

    reasons: list[str] = field(default_factory=list)
    #: Whether each try failed in the network, so that another connection may work.
    are_losses: bool = True
    has_retry_after: bool = False
    #: Whether a node has waited for its shard until the timeout, or has lost its leader during the check.
    may_be_election: bool = False
    #: The response of a policy that denies without a quorum.
    denial: Response | None = None


class _Refusals:
    """The refusals in a row of one check."""

    def __init__(self, now: float, response: Response) -> None:
        self.first_at, self.response = now, response
        self.count = 0
        self.holds_until = 0.0


def _unchecked(call: Check, response: Response) -> list[str]:
    """The policies that a node has let pass because of `on_unavailable: allow`."""
    results = results_of(response) if response.status_code == 200 else []
    return [limit[0] for limit, result in zip(call.limits, results, strict=False) if result.get("degraded") == "allowed"]


class Checker:
    def __init__(self, nodes: Nodes, timeout: float, fail_open: bool | None, reserved: Collection[str]) -> None:
        """`reserved` has the policies of `slots` and `reserve`."""
        self._nodes, self._timeout, self._fail_open, self._reserved = nodes, timeout, fail_open, reserved
        self._refused: dict[bytes, _Refusals] = {}
        self._logged_at: dict[str, float] = {}

    def request(self, call: Check, has_lease: bool) -> Steps[Response | fallback.Passed]:
        """Returns a node's response, or in an outage what this process decides. Otherwise it raises `Undecided`."""
        nodes, now = self._nodes, monotonic()
        refusals = self._refused.get(call.cache_key)
        if refusals is not None and now < refusals.holds_until:
            return refusals.response
        for rounds_left in reversed(range(ROUNDS_MAX)):
            outcome = yield from self._request_each(call)
            if isinstance(outcome, Response):
                if nodes.on_fail_open is not None and (unchecked := _unchecked(call, outcome)):
                    yield from report_fail_open(nodes.on_fail_open, unchecked)
                return self._decided(call, outcome, None if has_lease else now)
            if outcome.may_be_election and rounds_left and monotonic() - now < ELECTION_MAX:
                continue
            if outcome.denial is not None:
                return outcome.denial
            reasons = "; ".join(outcome.reasons)
            if outcome.are_losses and (yield from is_outage(nodes.all, nodes.start, now)):
                return (yield from self._decide_in_outage(call, reasons))
            if outcome.has_retry_after or not outcome.are_losses:
                break
        self._log_throttled(logging.WARNING, "no node decides about a limit, so requests get 503", reasons)
        raise Undecided

    def _decide_in_outage(self, call: Check, reasons: str) -> Steps[Response | fallback.Passed]:
        nodes, has_default = self._nodes, self._fail_open is None
        if fallback.fails_closed(nodes.cluster, call.limits, self._reserved) if has_default else not self._fail_open:
            self._log_throttled(logging.WARNING, "no node answers about a limit, so requests get 503", reasons)
            raise Undecided
        outcome = fallback.take(nodes.cluster, call.limits) if has_default else fallback.Passed()
        is_counted = isinstance(outcome, Response) or outcome.taken
        effect = "this process counts requests by itself" if is_counted else "requests pass unchecked"
        self._log_throttled(logging.WARNING, f"no node answers about a limit, so {effect}", reasons)
        if isinstance(outcome, fallback.Passed) and nodes.on_fail_open is not None:
            yield from report_fail_open(nodes.on_fail_open, [limit[0] for limit in call.limits])
        return outcome

    def _request_each(self, call: Check) -> Steps[Response | _Failures]:
        """Tries each URL at most once."""
        nodes, now = self._nodes, monotonic()
        failures = _Failures()
        reasons = failures.reasons
        for index in nodes.order(call, now):
            node = nodes.all[index]
            if is_known_silent(node, self._timeout):
                watch(node, nodes.start)
                reasons.append(f"{node.name}: {Cause.SILENT.value}")
                continue
            try:
                expires_at = now + self._timeout * len(nodes.all) + QUEUED_MAX
                sent_at = monotonic()
                outcome = yield from nodes.try_node(index, call, self._timeout, expires_at)
            except Exception as error:
                reasons.append(f"{node.name}: {error!r}")
                failures.are_losses = False
                continue
            if isinstance(outcome, NoResponse):
                reasons.append(outcome.reason)
                failures.are_losses &= outcome.cause in LOSSES
                continue
            if outcome.status_code < 500:
                return outcome
            was_held = monotonic() - sent_at >= HELD_SHARE * self._timeout
            failures.may_be_election |= outcome.is_from_node and (was_held or (outcome.status_code == 504 and bool(call.id)))
            if results_of(outcome):
                # Another node may still reach a quorum.
                failures.denial = outcome
            else:
                reasons.append(f"{node.name}: status {outcome.status_code}, {problem_of(outcome).get('detail', 'no detail')}")
                failures.are_losses &= not outcome.is_from_node
                failures.has_retry_after |= retry_after(outcome) > 0
        return failures

    def _decided(self, call: Check, response: Response, requested_at: float | None) -> Response:
        results = results_of(response)
        if not results:
            # A limit that can never be checked must not let everything pass.
            self._log_throttled(logging.ERROR, "a limit can't be checked", str(Refused(response)))
            return response
        # The fake cluster is no node. Its refusals end with `reset`, and nothing may outlast them.
        is_refusal = response.status_code == 429 and response.is_from_node and not any(one.get("degraded") for one in results)
        if is_refusal and requested_at is not None:
            waits_ms = [one["retry_after_ms"] for one in results if not one["allowed"]]
            self._count_refusal(call, response, math.inf if None in waits_ms else requested_at + max(waits_ms, default=0) / 1000)
        elif self._refused:
            self._refused.pop(call.cache_key, None)
        return response

    def _count_refusal(self, call: Check, response: Response, wait_ends_at: float) -> None:
        now, refusals = monotonic(), self._refused.get(call.cache_key)
        if refusals is None or now - refusals.first_at > REFUSALS_WITHIN:
            if len(self._refused) >= REFUSED_MAX:
                self._refused = {}
            refusals = self._refused[call.cache_key] = _Refusals(now, response)
        refusals.count += 1
        if refusals.count >= REFUSALS_MIN:
            refusals.response, refusals.holds_until = response, min(now + REFUSE_FOR, wait_ends_at)

    def _log_throttled(self, level: int, what: str, why: str) -> None:
        now = monotonic()
        if now - self._logged_at.get(what, -math.inf) >= LOG_EVERY:
            self._logged_at[what] = now
            log.log(level, "%s: %s", what, why)
