"""Publishes the events that receipts still have, and deletes the receipts that have expired."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from .._attempts import create_application
from .._calls import Steps, problem_of
from .._connections import log
from .._errors import Refused
from .._nodes import Call, Nodes
from . import _table
from ._transaction import Transaction, transaction_of

# Applications warn if nobody has swept for this many seconds.
SWEEP_WITHIN = 600
# A sweep leaves this mark in a table outside of its search path.
VISITED = "visited"


@dataclass
class Swept:
    published: int = 0
    #: The events that the cluster refuses stay, and the next sweep tries them again.
    refused: int = 0
    deleted: int = 0


def sweep(nodes: Nodes, database: Any) -> Steps[Swept]:
    transaction, swept = transaction_of(database, nodes.is_async), Swept()
    for schema, is_own in (yield transaction.aside("{tables}")) or [("", True)]:
        transaction.schema = schema
        # A table that has a sweep of its own may belong to another cluster.
        if is_own or all(mark == VISITED for (mark,) in (yield transaction.aside(_table.LAST_SWEEP))):
            yield from _sweep_table(nodes, transaction, "" if is_own else VISITED, swept)
        elif not (yield transaction.aside(_table.IS_SWEPT)):
            log.warning("the receipts in %s are left to a sweep of their own, which has not run for ten minutes", schema)
    return swept


def _sweep_table(nodes: Nodes, transaction: Transaction, mark: str, swept: Swept) -> Steps[None]:
    names = nobody = {"scope": "", "account": "", "key": ""}
    while rows := (yield transaction.aside(_table.UNSENT, **names)):
        for scope, account, key, unsent in rows:
            names, left = {"scope": scope, "account": account, "key": key}, []
            for message in json.loads(unsent):
                if (yield from _publish(nodes, account, message)):
                    swept.published += 1
                else:
                    left.append(message)
            swept.refused += len(left)
            yield transaction.aside(_table.MARK_SENT, **names, unsent=unsent, left=json.dumps(left) if left else None)
    yield transaction.aside(_table.STORE, **nobody, fingerprint="", response=mark, unsent=None, ttl=SWEEP_WITHIN)
    while rows := (yield transaction.aside(_table.DELETE)):
        swept.deleted += len(rows)


def _publish(nodes: Nodes, account: str, message: dict[str, Any]) -> Steps[bool]:
    call = Call("POST", f"/api/v1/app/{quote(account, safe='')}/msg", message, (account,))
    answer = yield from nodes.ask(call)
    if answer.status_code == 404 and (answer := (yield from create_application(nodes, account))).status_code < 300:
        answer = yield from nodes.ask(call)
    # Only this event has its id. A client in another language may have written its numbers differently.
    if answer.status_code == 202 or (answer.status_code == 409 and "eventId" in str(problem_of(answer).get("detail"))):
        return True
    log.error("the event %s of the account %r is not published: %s", message["eventId"], account, Refused(answer))
    return False
