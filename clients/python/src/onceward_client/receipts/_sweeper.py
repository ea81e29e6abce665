"""Sweeps the tables of a client's receipts in the background, one after the other.

Each process has its own thread for that, and each event loop its own task. Neither keeps the process alive.
"""

from __future__ import annotations

import asyncio
import math
import os
import weakref
from collections.abc import Hashable
from contextvars import Context
from dataclasses import dataclass

from .._calls import Pause, Steps
from .._clock import monotonic
from .._log import log
from .._nodes import Nodes
from ._sweep import Swept, sweep_table
from ._transaction import Transaction

SWEEP_EVERY = 60.0
# How often the sweeper looks for tables that are due. A script or a test that ends sooner causes no sweep.
TICK = 1.0
# Beyond this number, the tables that were used least recently are forgotten after their sweep, until their next receipt.
TABLES_MAX = 1_000


@dataclass
class _Table:
    transaction: Transaction
    due_at: float = -math.inf
    used_at: float = 0.0
    swept_at: float = -math.inf


#: By database and schema. Without a schema, the table has yet to be found in the search path.
_Tables = dict[tuple[Hashable, str | None], _Table]
_Runtime = tuple[int, asyncio.AbstractEventLoop | None]

_sweepers: weakref.WeakKeyDictionary[Nodes, dict[_Runtime, _Tables]] = weakref.WeakKeyDictionary()


def sweep_in_background(nodes: Nodes, transaction: Transaction, schema: str | None = None) -> None:
    """Adds the table in this schema of the transaction's database."""
    # A fake would consume the events that real requests have left.
    if nodes.is_fake or (found := transaction.for_sweeper()) is None:
        return
    database, own = found
    runtimes = _sweepers.setdefault(nodes, {})
    runtime = os.getpid(), asyncio.get_running_loop() if nodes.is_async else None
    new: _Tables = {}
    tables = runtimes.setdefault(runtime, new)
    table = tables.setdefault((database, schema), _Table(own))
    table.transaction, table.used_at = own, monotonic()
    if tables is new:
        for pid, loop in list(runtimes):
            if pid != runtime[0] or (loop and loop.is_closed()):
                runtimes.pop((pid, loop), None)
        # A task would inherit the request's context. Like a probe, it is not waited for when the client closes.
        Context().run(nodes.start, _run(weakref.ref(nodes), runtime, tables), True)


def stop_sweeping(nodes: Nodes) -> None:
    _sweepers.pop(nodes, None)


def _run(client: weakref.ref[Nodes], runtime: _Runtime, tables: _Tables) -> Steps[None]:
    """It ends when its client is closed or dropped."""
    while True:
        yield Pause(TICK)
        for name, table in list(tables.items()):
            if (nodes := client()) is None or _sweepers.get(nodes, {}).get(runtime) is not tables:
                return
            if table.due_at <= monotonic():
                yield from _visit(nodes, tables, name, table)
            del nodes
        if (excess := len(tables) - TABLES_MAX) > 0:
            for name, table in sorted(tables.copy().items(), key=lambda item: item[1].used_at)[:excess]:
                if table.swept_at > table.used_at:
                    del tables[name]


def _visit(nodes: Nodes, tables: _Tables, name: tuple[Hashable, str | None], table: _Table) -> Steps[None]:
    (database, schema), transaction = name, table.transaction.another()
    table.swept_at, table.due_at = monotonic(), monotonic() + SWEEP_EVERY
    try:
        if schema is not None:
            transaction.schema = schema
            yield from sweep_table(nodes, transaction, Swept())
        elif rows := (yield transaction.aside("{visible}")):
            tables.setdefault((database, rows[0][0]), _Table(transaction, used_at=table.used_at))
    except Exception as error:
        log.warning("the sweep of the receipts has failed, and runs again in a minute: %s", error)
