"""Idempotency keys. Their leases and results end by the real clock."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from .._clock import monotonic
from . import Json, Reply, problem


@dataclass
class _Record:
    begin: Json
    #: The end of the lease, or of the completion.
    ends_at: float
    completion: Json | None = None
    is_indeterminate: bool = False


class Keys:
    def __init__(self, publish: Callable[[str, Json], object]) -> None:
        self._publish = publish
        self._records: dict[tuple[str, str], _Record] = {}
        self._tokens: Counter[tuple[str, str]] = Counter()
        self._retired: set[tuple[tuple[str, str], object]] = set()

    def begin(self, body: Json) -> Reply:
        name = _name(body["account"], body["key"])
        if (name, body.get("attempt_id", "")) in self._retired:
            return problem(409, "fenced", "this attempt has abandoned the key")
        known = self._records.get(name)
        is_running = known is not None and monotonic() < known.ends_at
        if known and (is_running or not known.completion):
            if known.begin.get("fingerprint") != body.get("fingerprint"):
                return problem(422, "fingerprint_mismatch", "the key was used for another request")
            if known.completion:
                return 200, {"state": "completed", "response": known.completion["response"]}
            if is_running and known.begin.get("attempt_id") != body.get("attempt_id", ""):
                return problem(409, "in_progress", "another attempt holds the key")
            may_take_over = known.begin.get("on_lease_expiry") == body.get("on_lease_expiry") == "takeover"
            if not is_running and (known.is_indeterminate or not may_take_over):
                known.is_indeterminate = True
                return problem(409, "indeterminate", "an earlier attempt ended without an outcome")
        if not is_running:
            self._tokens[name] += 1
            self._records[name] = _Record(body, monotonic() + body.get("lease_ms", 30_000) / 1000)
        return 201, {"state": "started", "token": self._tokens[name]}

    def end(self, call: str, body: Json) -> Reply:
        name = _name(body["account"], body["key"])
        known = self._records.get(name)
        if call == "abandon" and "attempt_id" in body:
            return self._abandon_by_id(name, body["attempt_id"])
        if known is None or body.get("token") != self._tokens[name]:
            return problem(409, "fenced", "this token doesn't hold the key")
        if known.completion not in (None, body):
            return problem(409, "already_completed", "the key has another response")
        if call == "extend":
            known.ends_at, known.is_indeterminate = monotonic() + body.get("lease_ms", 30_000) / 1000, False
            return 200, {}
        if call == "abandon":
            if body.get("retire"):
                self._retired.add((name, known.begin.get("attempt_id")))
            del self._records[name]
            return 200, {"state": "abandoned"}
        if known.completion is None:
            known.completion, known.ends_at = body, monotonic() + known.begin.get("ttl_ms", 86_400_000) / 1000
            for message in body.get("messages", ()):
                self._publish(body["account"], message)
        return 200, {"state": "completed"}

    def _abandon_by_id(self, name: tuple[str, str], attempt_id: str) -> Reply:
        known = self._records.get(name)
        if known and known.completion and monotonic() < known.ends_at:
            return problem(409, "already_completed", "the key has a response")
        self._retired.add((name, attempt_id))
        if known and known.begin.get("attempt_id") == attempt_id:
            del self._records[name]
        return 200, {"state": "abandoned"}

    def delete(self, account: str, key: str) -> Reply:
        self._records.pop(_name(account, key), None)
        return 204, {}


def _name(account: str, key: str) -> tuple[str, str]:
    """A key in quotes is the same as without them."""
    return account, re.sub(r'^"(.*)"$', r"\1", str(key))
