"""Sends the events of a client's tables after each commit, and sweeps those tables every minute, one after the other.

Each process has its own thread for that, and each event loop its own task. Neither keeps the process alive, but when the process
or the loop ends, they get the client's deadline for what is committed.
"""

from __future__ import annotations

import asyncio
import atexit
import math
import os
import threading
import weakref
from collections.abc import Callable, Hashable
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial

from .._calls import Pause, Steps, Unavailable, Work, take
from .._clock import monotonic
from .._errors import Refused
from .._log import log
from .._nodes import Nodes
from ._sending import Overtaken, send_events
from ._sweep import Swept, sweep_receipts
from ._transaction import Transaction, Wake

SWEEP_EVERY = 60.0
# How often the sweeper looks for tables that are due. A script or a test that ends sooner causes no sweep.
TICK = 1.0
# The shortest time between the starts of two rounds, so that a busy process sends batches.
SEND_EVERY = 0.05
RETRY_AFTER = 1.0
# How often it looks whether a COMMIT that is under way has ended.
COMMIT_POLL = 0.01
LOG_EVERY = 60.0
# Beyond this number, the tables that were used least recently are forgotten after their sweep, until their next use.
TABLES_MAX = 1_000


@dataclass
class _Table:
    transaction: Transaction
    due_at: float
    used_at: float = 0.0
    swept_at: float = -math.inf
    #: The earliest start of the next round.
    send_at: float = -math.inf
    #: When its transaction gives up the connection that it may have kept.
    rests_at: float = math.inf
    #: For each commit with events since the last round has begun, whether it has ended, and the client, which it keeps alive.
    commits: dict[Callable[[], bool], Nodes] = field(default_factory=dict)
    #: The client, for as long as committed events wait for a round that succeeds.
    waiting: Nodes | None = None


#: The database and the schema. Without a schema, the table has yet to be found.
_Name = tuple[Hashable, str | None]
_Runtime = tuple[int, asyncio.AbstractEventLoop | None]


def _has_ended() -> bool:
    return True


class Sweeper:
    """Any thread may add a table, and wake it."""

    def __init__(self, nodes: Nodes, loop: asyncio.AbstractEventLoop | None) -> None:
        self._client, self._loop = weakref.ref(nodes), loop
        self._tables: dict[_Name, _Table] = {}
        self._alarm = threading.Event() if loop is None else asyncio.Event()
        #: Whoever adds the first table takes it for good.
        self._starting = threading.Lock()
        self._is_finishing = self._is_stopped = False
        self._logged_at = -math.inf

    def add(self, transaction: Transaction, schema: str | None = None, is_early: bool = False) -> Wake | None:
        """Adds the table in this schema of the transaction's database. Returns `None` if it can't be swept in the background.

        `is_early` says that the process may yet fork its workers.
        """
        nodes, found = self._client(), transaction.for_sweeper(self._loop is not None, is_early)
        if nodes is None or found is None:
            return None
        name, own = (found[0], schema), found[1]
        self._use(name, own)
        if self._starting.acquire(blocking=False):
            # A task would inherit the request's context. Like a probe, it is not waited for when the client closes.
            self._in_runtime(lambda: nodes.start(self._run(), True))
        return partial(self._wake, nodes, name, own)

    def _use(self, name: _Name, transaction: Transaction) -> _Table:
        table = self._tables.get(name) or self._tables.setdefault(name, _Table(transaction, monotonic() + TICK))
        table.transaction, table.used_at = transaction, monotonic()
        return table

    def _wake(self, nodes: Nodes, name: _Name, transaction: Transaction, has_ended: Callable[[], bool] | None) -> None:
        self._use(name, transaction).commits[has_ended or _has_ended] = nodes
        self._ring()

    def _ring(self) -> None:
        if not self._alarm.is_set():
            self._in_runtime(self._alarm.set)

    def _in_runtime(self, function: Callable[[], object]) -> None:
        if self._loop is None:
            Context().run(function)
            return
        with suppress(RuntimeError):
            if asyncio.get_running_loop() is self._loop:
                Context().run(function)
                return
        # If the loop is closed, the events are left to another sweep.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(function, context=Context())

    def finish(self, end: float) -> Steps[None]:
        """Waits for the events that are committed, at most until `end`, and stops."""
        self._is_finishing = True
        for table in self._tables.copy().values():
            table.send_at = -math.inf
        self._ring()
        try:
            while self._has_events() and monotonic() < end:
                yield Pause(COMMIT_POLL)
            self._warn_of_events()
        finally:
            self.stop()

    def _warn_of_events(self) -> None:
        if self._has_events():
            log.warning("the client ends before its events are sent: they stay in the database, for the next sweep")

    def postpone(self) -> None:
        for table in self._tables.copy().values():
            table.due_at = monotonic() + SWEEP_EVERY

    def stop(self) -> None:
        self._is_stopped = True
        self._ring()

    def _has_events(self) -> bool:
        return any(table.commits or table.waiting for table in self._tables.copy().values())

    def _run(self) -> Steps[None]:
        """It ends when its client is closed or dropped, or with its loop."""
        try:
            yield from self._work(lambda: not self._is_stopped)
        except asyncio.CancelledError:
            if not self._is_stopped and self._has_events() and (nodes := self._client()):
                self._is_finishing = True
                with suppress(asyncio.TimeoutError):
                    yield Work(lambda: asyncio.wait_for(nodes.run(self._work(self._has_events)), nodes.deadline))
                self._warn_of_events()
            yield from self._rest(math.inf)
            raise
        yield from self._rest(math.inf)

    def _work(self, goes_on: Callable[[], bool]) -> Steps[None]:
        while goes_on() and self._client():
            self._alarm.clear()
            for name, table in self._tables.copy().items():
                yield from self._visit(name, table)
            yield from self._rest(monotonic())
            self._forget_unused()
            if goes_on():
                yield from self._wait()

    def _wait(self) -> Steps[None]:
        busy = [table.send_at for table in self._tables.copy().values() if table.commits or table.waiting]
        if busy:
            # More commits can't bring the next round forward, so they needn't wake it.
            self._alarm.set()
            yield Pause(min(max(min(busy) - monotonic(), COMMIT_POLL), SEND_EVERY))
        elif isinstance(self._alarm, threading.Event):
            yield Work(partial(self._alarm.wait, TICK))
        else:
            timer = asyncio.get_running_loop().call_later(TICK, self._alarm.set)
            yield Work(self._alarm.wait)
            timer.cancel()

    def _visit(self, name: _Name, table: _Table) -> Steps[None]:
        started_at, nodes = monotonic(), self._client()
        if nodes is None or self._is_stopped or started_at < table.send_at:
            return
        for ended in [has_ended for has_ended in table.commits.copy() if has_ended()]:
            table.waiting = nodes
            del table.commits[ended]
        is_due = table.due_at <= started_at and not self._is_finishing and table.transaction.may_sweep()
        if not (is_due or table.waiting):
            return
        (database, schema), transaction = name, table.transaction.another()
        table.send_at = started_at + SEND_EVERY
        if is_due:
            table.swept_at, table.due_at = started_at, started_at + SWEEP_EVERY
        try:
            if schema is not None:
                transaction.schema = schema
                yield from self._send(nodes, table, transaction)
                if is_due:
                    yield from sweep_receipts(nodes, transaction, Swept())
            elif (found := (yield transaction.own_schema())) is not None:
                self._tables.setdefault((database, found), _Table(transaction, -math.inf, table.used_at))
                self._alarm.set()
        except Exception as error:
            self._log("the sweep of the receipts has failed, and runs again within a minute: %s", error)
            table.send_at = monotonic() + RETRY_AFTER
            # The table may be gone for good.
            table.waiting = None if is_due else table.waiting
        finally:
            table.rests_at = monotonic() + TICK

    def _send(self, nodes: Nodes, table: _Table, transaction: Transaction) -> Steps[None]:
        started_at = monotonic()
        try:
            yield from send_events(nodes.request, transaction, gives_way=not self._is_finishing)
            table.waiting = None
        except Overtaken:
            pause = 0.0 if self._is_finishing else min(max(10 * (monotonic() - started_at), 0.2), 5.0)
            table.waiting, table.send_at = nodes, monotonic() + pause
        except (Unavailable, Refused) as error:
            self._log("events wait in the database, and are sent as soon as the cluster takes them: %s", error)
            table.waiting, table.send_at = nodes, monotonic() + RETRY_AFTER

    def _log(self, message: str, error: Exception) -> None:
        if monotonic() >= self._logged_at + LOG_EVERY and not self._is_stopped:
            self._logged_at = monotonic()
            log.warning(message, error)

    def _rest(self, now: float) -> Steps[None]:
        for table in self._tables.copy().values():
            if table.rests_at < now:
                table.rests_at = math.inf
                with suppress(Exception):
                    yield from table.transaction.rest()

    def _forget_unused(self) -> None:
        if (excess := len(self._tables) - TABLES_MAX) > 0:
            for name, table in sorted(self._tables.copy().items(), key=lambda item: item[1].used_at)[:excess]:
                if table.swept_at > table.used_at and not (table.commits or table.waiting):
                    del self._tables[name]


_sweepers: weakref.WeakKeyDictionary[Nodes, dict[_Runtime, Sweeper]] = weakref.WeakKeyDictionary()


def sweeper_of(nodes: Nodes) -> Sweeper | None:
    """That of the present process and loop. It runs from its first table on."""
    # A fake would consume the events that real requests have left.
    if nodes.is_fake:
        return None
    nodes = nodes.swept_by or nodes
    sweepers, runtime = _sweepers.setdefault(nodes, {}), _runtime_of(nodes)
    if known := sweepers.get(runtime):
        return known
    for pid, loop in list(sweepers):
        if pid != runtime[0] or (loop and loop.is_closed()):
            sweepers.pop((pid, loop), None)
    return sweepers.setdefault(runtime, Sweeper(nodes, runtime[1]))


def follow_loops(nodes: Nodes, transaction: Transaction, enter_loop: Callable[[], None]) -> None:
    """Lets an asynchronous client enter each event loop in which the application uses its database."""
    client, entering = weakref.ref(nodes), weakref.WeakMethod(enter_loop)

    def enter() -> None:
        # A thread has no running loop.
        with suppress(RuntimeError):
            if function := entering():
                function()

    def postpone() -> None:
        # The loop may be about to end. A connection that a sweep opened now would be of no use in the next loop.
        with suppress(RuntimeError):
            if (alive := client()) and (sweeper := sweeper_of(alive)):
                sweeper.postpone()

    transaction.listen(enter, postpone)


def _runtime_of(nodes: Nodes) -> _Runtime:
    return os.getpid(), asyncio.get_running_loop() if nodes.is_async else None


def sweep_in_background(nodes: Nodes, transaction: Transaction, schema: str | None = None, is_early: bool = False) -> Wake | None:
    sweeper = sweeper_of(nodes)
    return sweeper.add(transaction, schema, is_early) if sweeper else None


def finish_sweeping(nodes: Nodes) -> Steps[float]:
    """Sends what is committed. Returns what is left of the client's deadline."""
    end = monotonic() + nodes.deadline
    if sweeper := _sweepers.get(nodes, {}).pop(_runtime_of(nodes), None):
        yield from sweeper.finish(end)
    return max(end - monotonic(), 0.0)


def stop_sweeping(nodes: Nodes) -> None:
    for (pid, _), sweeper in _sweepers.pop(nodes, {}).items():
        if pid == os.getpid():
            sweeper.stop()


@atexit.register
def _finish_at_exit() -> None:
    """Python ends the threads of the sweepers only after this."""
    started_at = monotonic()
    for nodes, sweepers in list(_sweepers.items()):
        if sweeper := sweepers.get((os.getpid(), None)):
            take(sweeper.finish(started_at + nodes.deadline))
