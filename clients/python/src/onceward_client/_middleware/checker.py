"""Asks the nodes about the check of a request, and tells an outage from overload.

It is an outage only if no node answers at all. Anything else without a decision must not let a request pass, because a flood
can cause it.
"""

from __future__ import annotations

import logging
import math
from time import monotonic

from .._calls import Steps, problem_of
from .._connections import log
from .._errors import Refused
from .._limits import results_of
from .._nodes import Call, Nodes
from .._transport.exchange import Answer
from .._transport.failures import OUTAGES, NoAnswer

# A check that is this much older than the timeouts of all nodes is not sent any more.
QUEUED_MAX = 10.0
# The same complaint is logged once in this time.
LOG_EVERY = 10.0
# After this many refusals in a row within a second, the same check is refused for a moment without a call.
REFUSALS_MIN = 10
REFUSALS_WITHIN = 1.0
REFUSE_FOR = 0.1
# With more refused checks than this, the count starts again.
REFUSED_MAX = 1_000


class Undecided(Exception):
    """No node has decided."""

    def __init__(self, is_outage: bool) -> None:
        self.is_outage = is_outage


class _Refusals:
    """The refusals in a row of one check."""

    def __init__(self, now: float, answer: Answer) -> None:
        self.first_at, self.answer = now, answer
        self.count = 0
        self.holds_until = 0.0


class Checker:
    def __init__(self, nodes: Nodes, timeout: float, fail_open: bool) -> None:
        self._nodes, self._timeout, self._fail_open = nodes, timeout, fail_open
        self._refused: dict[bytes | None, _Refusals] = {}
        self._logged_at: dict[str, float] = {}

    def ask(self, call: Call, has_lease: bool) -> Steps[Answer]:
        """Asks each node at most once. Returns an answer with results, or raises `Undecided`."""
        nodes, now = self._nodes, monotonic()
        refusals = self._refused.get(call.content)
        if refusals is not None and now < refusals.holds_until:
            return refusals.answer
        reasons: list[str] = []
        is_outage, denial = True, None
        for index in nodes.order(call, now):
            node = nodes.all[index]
            if node.silent_until and monotonic() < node.silent_until and node.silent_for >= self._timeout:
                reasons.append(f"{node.name}: no answer for {node.silent_for:.0f} s")
                continue
            try:
                expires_at = now + self._timeout * len(nodes.all) + QUEUED_MAX
                outcome = yield from nodes.try_node(index, call, self._timeout, expires_at)
            except Exception as error:
                reasons.append(f"{node.name}: {error!r}")
                is_outage = False
                continue
            if isinstance(outcome, NoAnswer):
                reasons.append(outcome.reason)
                is_outage &= outcome.cause in OUTAGES
            elif outcome.status_code < 500:
                return self._decided(call, outcome, None if has_lease else now)
            elif results_of(outcome):
                # A policy that denies without a quorum. Another node may still reach one.
                denial = outcome
            else:
                reasons.append(f"{node.name}: status {outcome.status_code}, {problem_of(outcome).get('detail', 'no detail')}")
                is_outage &= not outcome.is_from_node
        if denial is not None:
            return denial
        if is_outage:
            effect = "pass unchecked" if self._fail_open else "get 503"
            self._complain(logging.WARNING, f"no node answers about a limit, so requests {effect}", "; ".join(reasons))
        else:
            self._complain(logging.WARNING, "no node decides about a limit, so requests get 503", "; ".join(reasons))
        raise Undecided(is_outage)

    def _decided(self, call: Call, answer: Answer, asked_at: float | None) -> Answer:
        results = results_of(answer)
        if not results:
            # A limit that can never be checked must not let everything pass.
            self._complain(logging.ERROR, "a limit can't be checked", str(Refused(answer)))
            return answer
        # The fake cluster is no node. Its refusals end with `reset`, and nothing may outlast them.
        is_refusal = answer.status_code == 429 and answer.is_from_node and not any(one.get("degraded") for one in results)
        if is_refusal and asked_at is not None:
            waits_ms = [one["retry_after_ms"] for one in results if not one["allowed"]]
            self._count_refusal(call, answer, math.inf if None in waits_ms else asked_at + max(waits_ms, default=0) / 1000)
        elif self._refused:
            self._refused.pop(call.content, None)
        return answer

    def _count_refusal(self, call: Call, answer: Answer, wait_ends_at: float) -> None:
        now, refusals = monotonic(), self._refused.get(call.content)
        if refusals is None or now - refusals.first_at > REFUSALS_WITHIN:
            if len(self._refused) >= REFUSED_MAX:
                self._refused = {}
            refusals = self._refused[call.content] = _Refusals(now, answer)
        refusals.count += 1
        if refusals.count >= REFUSALS_MIN:
            refusals.answer, refusals.holds_until = answer, min(now + REFUSE_FOR, wait_ends_at)

    def _complain(self, level: int, what: str, why: str) -> None:
        now = monotonic()
        if now - self._logged_at.get(what, -math.inf) >= LOG_EVERY:
            self._logged_at[what] = now
            log.log(level, "%s: %s", what, why)
