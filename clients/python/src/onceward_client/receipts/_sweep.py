"""Publishes the events that receipts still have, and deletes the receipts that have expired."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from .._calls import Steps, problem_of
from .._errors import Refused
from .._log import log
from .._messages import with_application
from .._nodes import Call, Nodes
from . import _table
from ._databases import transaction_of
from ._transaction import Transaction, is_conflict

# The seconds for which a table says that it has a sweep of its own.
MARK_TTL = 600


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
        if is_own or not (yield transaction.aside(_table.HAS_OWN_SWEEP)):
            yield from sweep_table(nodes, transaction, swept, is_own)
    return swept


def sweep_table(nodes: Nodes, transaction: Transaction, swept: Swept, is_own: bool = True) -> Steps[None]:
    names = {"scope": "", "account": "", "key": ""}
    while rows := (yield transaction.aside(_table.UNSENT, **names)):
        for scope, account, key, unsent, is_expired in rows:
            names, left = {"scope": scope, "account": account, "key": key}, []
            # A cluster keeps the key of a receipt until that expires, so an unknown key is that of another cluster's app.
            if not (is_own or is_expired) and (yield from _is_unknown(nodes, account, key)):
                continue
            for message in json.loads(unsent):
                if (yield from _publish(nodes, account, message)):
                    swept.published += 1
                else:
                    left.append(message)
            swept.refused += len(left)
            yield transaction.aside(_table.MARK_SENT, **names, unsent=unsent, left=json.dumps(left) if left else None)
    for schema, has_others in (yield transaction.aside("{visible}")):
        if has_others and transaction.schema in ("", schema):
            yield from _mark(transaction)
    # In SQLite, even a DELETE without rows would lock the requests out.
    if (yield transaction.aside(_table.ANY_EXPIRED)):
        while rows := (yield transaction.aside(_table.DELETE)):
            swept.deleted += len(rows)


def _mark(transaction: Transaction) -> Steps[None]:
    """Says that the table has a sweep of its own, unless another sweep holds that row."""
    row = dict.fromkeys(("scope", "account", "key", "fingerprint", "response"), "")
    try:
        yield transaction.aside(_table.STORE, False, **row, unsent=None, ttl=MARK_TTL)
    except Exception as error:
        if not is_conflict(error):
            raise


def _is_unknown(nodes: Nodes, account: str, key: str) -> Steps[bool]:
    # In quotes, a key may be ".." or begin with a quote.
    path = f"/v1/idempotency/{quote(account, safe='')}/{quote(json.dumps(key), safe='')}"
    response = yield from nodes.request(Call("GET", path))
    return response.status_code == 404


def _publish(nodes: Nodes, account: str, message: dict[str, Any]) -> Steps[bool]:
    (sent,) = with_application(account, [message])
    response = yield from nodes.request(Call("POST", f"/api/v1/app/{quote(account, safe='')}/msg", sent, (account,)))
    # Only this event has its id. A client in another language may have written its numbers differently.
    if response.status_code == 202 or (response.status_code == 409 and "eventId" in str(problem_of(response).get("detail"))):
        return True
    log.error("the event %s of the account %r is not published: %s", message["eventId"], account, Refused(response))
    return False
