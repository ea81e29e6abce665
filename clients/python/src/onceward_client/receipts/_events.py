"""Inserts events as rows of their own into a transaction that is open."""

from __future__ import annotations

import secrets
import uuid
from collections.abc import Mapping, Sequence
from typing import Any

from .._nodes import Nodes, to_bytes, to_json
from . import _table
from ._transaction import Transaction

#: The keys of the events for this process's fakes end with it, so that no fake consumes what real requests have left.
FOR_FAKES = secrets.token_hex(6)


def insert_events(nodes: Nodes, transaction: Transaction, messages: Sequence[Mapping[str, Any]]) -> str:
    """Each message names its `account`. Returns the schema of the table that has them."""
    values = {}
    for place, message in enumerate(messages):
        # The ids are random, because a receipt's key may be used again after its expiry.
        event_id = message.get("eventId") or uuid.uuid4().hex
        event = {"eventType": message["eventType"], "eventId": event_id, "payload": message["payload"]}
        values[f"account{place}"], values[f"unsent{place}"] = message["account"], to_bytes(to_json([event])).decode()
        values[f"key{place}"] = f"{place:02}x{secrets.token_hex(10)}{FOR_FAKES if nodes.is_fake else secrets.token_hex(6)}"
    return str(transaction.execute(_table.insert_events(len(messages)), scope=_table.EVENTS, **values)[0][0])
