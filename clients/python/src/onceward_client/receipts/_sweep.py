"""Publishes the events that a table still has, and deletes the receipts that have expired."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from .._calls import Steps, Unavailable
from .._log import log
from .._nodes import Call, Nodes
from . import _table
from ._databases import database_of
from ._sending import LEFT, CallRefused, Event, Result, post, send_events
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
    transaction, swept = database_of(database, nodes.is_async), Swept()
    own = yield transaction.own_schema()
    schemas = [schema for schema, _ in (yield transaction.aside("{tables}"))]
    for schema in schemas or [""]:
        transaction.schema = schema
        if schema == own or not schemas:
            try:
                swept.published += yield from send_events(nodes.request, transaction)
            except CallRefused as error:
                _note_refusal(error, swept)
            yield from sweep_receipts(nodes, transaction, swept)
        # A table that has a sweep of its own may belong to another cluster.
        elif not (yield transaction.aside(_table.HAS_OWN_SWEEP)):
            yield from sweep_receipts(nodes, transaction, swept, is_own=False)
    return swept


def unsent_age(nodes: Nodes, database: Any) -> Steps[int]:
    transaction = database_of(database, nodes.is_async)
    transaction.schema = (yield transaction.own_schema()) or ""
    return max(int((yield transaction.aside(_table.UNSENT_AGE))[0][0] or 0), 0)


def sweep_receipts(nodes: Nodes, transaction: Transaction, swept: Swept, is_own: bool = True) -> Steps[None]:
    """All of a table's sweep that follows the round over its events."""
    try:
        yield from _publish_other_rows(nodes, transaction, swept, is_own)
    except CallRefused as error:
        _note_refusal(error, swept)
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
        yield transaction.aside(_table.STORE, False, **row, ttl=MARK_TTL)
    except Exception as error:
        if not is_conflict(error):
            raise


def _is_unknown(nodes: Nodes, account: str, key: str) -> Steps[bool]:
    # In quotes, a key may be ".." or begin with a quote.
    path = f"/v1/idempotency/{quote(account, safe='')}/{quote(json.dumps(key), safe='')}"
    response = yield from nodes.request(Call("GET", path))
    return response.status_code == 404


def _publish_other_rows(nodes: Nodes, transaction: Transaction, swept: Swept, is_own: bool) -> Steps[None]:
    """These are the refused events, and the receipts of version 0.8.0, which have their events in their own row."""
    names, has_left = {"scope": "", "account": "", "key": ""}, False
    while rows := (yield transaction.aside(_table.UNSENT, **names, events=_table.EVENTS)):
        for scope, account, key, unsent in rows:
            names = {"scope": scope, "account": account, "key": key}
            # An event whose key this cluster doesn't know may be that of another cluster's app.
            if not is_own and (scope == _table.REFUSED or (yield from _is_unknown(nodes, account, key))):
                continue
            events = [Event(account, text, scope != _table.REFUSED) for text in _texts_of(unsent)]
            results = (yield from post(nodes.request, events)) if events else []
            swept.published += results.count(Result.PUBLISHED)
            swept.refused += results.count(Result.REFUSED)
            has_left |= Result.UNSENT in results
            left = ",".join(event.text for event, result in zip(events, results, strict=True) if result is not Result.PUBLISHED)
            if not left or Result.PUBLISHED in results:
                yield transaction.aside(_table.MARK_SENT, **names, unsent=unsent, left=f"[{left}]" if left else None)
    if has_left:
        raise Unavailable(LEFT)


def _texts_of(unsent: str) -> list[str]:
    """Splits a list in JSON. A text that is none stays whole, for the cluster to refuse."""
    texts: list[str] = []
    end = 0
    try:
        while (start := unsent.find("{", end)) >= 0:
            end = json.JSONDecoder().raw_decode(unsent, start)[1]
            texts.append(unsent[start:end])
    except ValueError:
        return [unsent.strip().removeprefix("[").removesuffix("]")]
    return texts


def _note_refusal(error: CallRefused, swept: Swept) -> None:
    log.error("the events are not published: %s", error)
    swept.refused += error.count
