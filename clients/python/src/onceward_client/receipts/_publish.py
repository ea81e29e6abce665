"""`publish` with a `transaction`: the event is a row in the caller's own transaction, and is sent after its commit."""

from __future__ import annotations

import uuid
from functools import partial
from typing import Any

from .._calls import Steps
from .._messages import checked_account, checked_event_id, checked_message
from .._nodes import Nodes
from ._databases import callers_transaction
from ._events import insert_events
from ._sending import send_blocking
from ._sweeper import sweeper_of

# How long a commit waits for the cluster if the sweep can send its events later.
_WAIT_MAX = 0.5


def publish(nodes: Nodes, app: Any, event_type: str, payload: Any, event_id: Any, given: Any) -> Steps[str]:
    event_id = checked_event_id(event_id) or uuid.uuid4().hex
    message = checked_message(event_type, payload) | {"account": checked_account(app), "eventId": event_id}
    transaction, sweeper = callers_transaction(given, nodes.is_async, nodes.is_fake), sweeper_of(nodes)

    def insert() -> None:
        transaction.join()
        transaction.schema = insert_events(nodes, transaction, [message])
        wake = sweeper and sweeper.add(transaction, transaction.schema)
        if wake and transaction.bears_other_writers():
            transaction.wake_at_commit(wake)
        else:
            transaction.send_at_commit(partial(send_blocking, nodes, _WAIT_MAX if wake else None))

    yield transaction.step(insert)
    return str(event_id)
