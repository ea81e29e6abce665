"""Lets an attempt wait for the transactions that Django has opened around it, as `ATOMIC_REQUESTS` does."""

from __future__ import annotations

import weakref
from typing import Any

from django.db import connections

from .attempt import Attempt
from .django_messages import response_of
from .idempotency import KeyHandler
from .messages import Reply


def complete_on_commit(key_handler: KeyHandler, attempt: Attempt, response: Any) -> bool:
    """Returns false if there is no commit to wait for."""
    waiting = [connection for connection in connections.all(initialized_only=True) if _is_to_commit(connection)]
    if not waiting or attempt._stored is None:
        return False

    def committed() -> None:
        waiting.pop()
        if not waiting and rollback.detach() and (reply := key_handler.nodes.run(key_handler.complete(attempt))):
            _replace(response, reply)

    # Django has no hook for a rollback, but it drops the callbacks then.
    rollback = weakref.finalize(committed, lambda: key_handler.nodes.start(attempt._rolled_back()))
    for connection in waiting:
        connection.on_commit(committed)
        # A callback of the view that raises would drop this one, although the work is committed.
        connection.run_on_commit.insert(0, connection.run_on_commit.pop())
    return True


def _is_to_commit(connection: Any) -> bool:
    # Django's TestCase never commits its own transaction.
    is_in_test = any(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)
    return bool(connection.in_atomic_block) and not (connection.needs_rollback or is_in_test)


def _replace(response: Any, reply: Reply) -> None:
    """Changes the response in place, because the view has returned it."""
    response.status_code, response.headers = reply.status, response_of(reply).headers
    setattr(response, *(("streaming_content", [reply.body]) if response.streaming else ("content", reply.body)))
