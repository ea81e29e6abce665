"""What the fallback knows about single keys: their last results, and their counts during an outage. It is bounded.

All clients of a process share it. Remembering a result is part of each check, so it takes no lock unless counts must be dropped.
"""

from __future__ import annotations

import os
import threading
from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from ._clock import monotonic

# The results and the counts together.
KEYS_MAX = 50_000
# A full memory is searched for counts whose window has ended at most once in this time.
SWEEP_EVERY = 5.0

#: The cluster, the policy or the name of the rate, and the key.
Bucket = tuple[str, str, str]


class LastResult(NamedTuple):
    #: The header `RateLimit-Policy`, which is parsed only in an outage. It is empty if it doesn't describe this key.
    header: str = ""
    is_exempt: bool = False
    #: When the key's ban ends. It is infinite for a blocked key.
    refused_until: float = 0.0


@dataclass(slots=True)
class Count:
    """The tokens that a key has taken in a fixed window."""

    ends_at: float
    used: int = 0


class KeyMemory:
    def __init__(self) -> None:
        # In both, the entry that was used longest ago is the first.
        self.results: OrderedDict[Bucket, LastResult] = OrderedDict()
        self.counts: OrderedDict[Bucket, Count] = OrderedDict()
        self._sweep_at = 0.0
        self.renew_lock()

    def renew_lock(self) -> None:
        #: It guards the counts.
        self.lock = threading.RLock()

    def result(self, bucket: Bucket) -> LastResult | None:
        try:
            self.results.move_to_end(bucket)
            return self.results[bucket]
        except KeyError:
            return None

    def remember(self, bucket: Bucket, result: LastResult) -> None:
        self.results[bucket] = result
        self.result(bucket)
        self._shrink()

    def count(self, bucket: Bucket, now: float) -> Count | None:
        """Returns the count, unless its window has ended. The caller holds the lock."""
        count = self.counts.get(bucket)
        if count is None or count.ends_at <= now:
            return None
        self.counts.move_to_end(bucket)
        return count

    def keep(self, bucket: Bucket, count: Count) -> None:
        """The caller holds the lock."""
        self.counts[bucket] = count
        self.counts.move_to_end(bucket)
        self._shrink()
        if len(self.counts) > KEYS_MAX:
            self.counts.popitem(last=False)

    def forget_count(self, bucket: Bucket) -> None:
        with self.lock:
            self.counts.pop(bucket, None)

    def _shrink(self) -> None:
        """Drops counts that have ended, and then results. A result never displaces a running count."""
        if len(self.results) + len(self.counts) <= KEYS_MAX:
            return
        if self.counts and (now := monotonic()) >= self._sweep_at:
            with self.lock:
                self._sweep_at = now + SWEEP_EVERY
                self.counts = OrderedDict(entry for entry in self.counts.items() if entry[1].ends_at > now)
        with suppress(KeyError):
            while len(self.results) + len(self.counts) > KEYS_MAX:
                self.results.popitem(last=False)


memory = KeyMemory()
if hasattr(os, "register_at_fork"):
    # Another thread of the parent may hold the lock.
    os.register_at_fork(after_in_child=memory.renew_lock)
