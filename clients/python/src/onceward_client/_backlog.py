"""The completions, abandons, settlements and refunds that no node has confirmed. They are retried while the process lives.

A few threads or tasks send them in turn, so a long outage adds neither threads nor traffic.
"""

from __future__ import annotations

import atexit
import os
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ._calls import Pause, Steps, Unavailable, take
from ._clock import monotonic
from ._log import log

SENDERS_MAX = 16
# This many certain entries may wait, and as many doubtful ones.
WAITING_MAX = 10_000
# How long an entry is tried before the next one gets its turn, and the pause in between.
TURN = 10.0
PAUSE = 1.0
POLL = 0.01


@dataclass(eq=False)
class _Entry:
    #: It gets its deadline, and is called again if it raises `Unavailable`.
    steps: Callable[[float], Steps[Any]]
    describe: Callable[[], str]
    is_doubtful: bool


class Backlog:
    """That of one client. Its entries outlast an event loop, and are sent from the next one."""

    def __init__(self, start: Callable[[Steps[None]], object], wait_at_exit: float) -> None:
        self._start, self.wait_at_exit = start, wait_at_exit
        self._clear()

    def _clear(self) -> None:
        self._pid, self._permits = os.getpid(), threading.Semaphore(SENDERS_MAX)
        self._certain: deque[_Entry] = deque()
        self._doubtful: deque[_Entry] = deque()
        #: The entries that wait or are being sent.
        self._open: dict[_Entry, bool] = {}

    def _has_entries(self) -> bool:
        # The child of a fork leaves them to its parent.
        if self._pid != os.getpid():
            self._clear()
        return bool(self._open)

    def add(self, steps: Callable[[float], Steps[Any]], describe: Callable[[], str], is_doubtful: bool = False) -> None:
        """A doubtful entry undoes a call that may never have arrived. An outage causes many, so they wait for the others."""
        entry = _Entry(steps, describe, is_doubtful)
        if self._has_entries() and len(self._queue_of(entry)) >= WAITING_MAX:
            if not is_doubtful:
                log_unstored(describe(), "too many results wait for the cluster")
            return
        self._open[entry] = True
        _backlogs.add(self)
        self._queue_of(entry).append(entry)
        self._start(self._send_all())

    def _queue_of(self, entry: _Entry) -> deque[_Entry]:
        return self._doubtful if entry.is_doubtful else self._certain

    def resume(self) -> None:
        """Starts senders in the present event loop."""
        if self._has_entries():
            for _ in range(min(len(self._open), SENDERS_MAX)):
                self._start(self._send_all())

    def _send_all(self) -> Steps[None]:
        """If no permit is free, the threads or tasks that hold one send the entries."""
        permits = self._permits
        while (queue := self._certain or self._doubtful) and permits.acquire(blocking=False):
            try:
                yield from self._send_next(queue)
            finally:
                permits.release()

    def _send_next(self, queue: deque[_Entry]) -> Steps[None]:
        try:
            entry = queue.popleft()
        except IndexError:
            # Another thread has emptied the queue.
            return
        try:
            if entry in self._open:
                yield from entry.steps(TURN)
            self._end(entry)
        except Unavailable:
            yield Pause(PAUSE)
        except Exception as error:
            self._end(entry, error)
        finally:
            if entry in self._open:
                queue.append(entry)

    def _end(self, entry: _Entry, failure: object = None) -> None:
        if self._open.pop(entry, False) and failure is not None:
            log_unstored(entry.describe(), failure)
        if not self._open:
            _backlogs.discard(self)
            # Another thread may have added one meanwhile.
            if self._open:
                _backlogs.add(self)

    def finish(self, end: float) -> Steps[None]:
        """Waits for the entries, at most until `end`, and gives up the rest."""
        try:
            while self._has_entries() and monotonic() < end:
                yield Pause(POLL)
        finally:
            for entry in self._open.copy():
                self._end(entry, "the client has ended before a node confirmed it")


def log_unstored(what: str, why: object) -> None:
    log.error("not stored: %s: %s", what, why)


# Those with entries. They outlive their clients.
_backlogs: set[Backlog] = set()


@atexit.register
def _finish_at_exit() -> None:
    """Python ends the threads of the senders only after this."""
    started_at = monotonic()
    for backlog in _backlogs.copy():
        take(backlog.finish(started_at + backlog.wait_at_exit))
