"""Lets an attempt wait for the transactions that Django has opened around it, as `ATOMIC_REQUESTS` does."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any

from django.core.signals import request_finished
from django.db import connections, transaction

from ..receipts._django_blocks import is_in_block, is_to_commit
from .attempt import Attempt
from .django_messages import response_of
from .idempotency import KeyHandler
from .messages import Reply


class _OfThread(threading.local):
    def __init__(self) -> None:
        self.waiting: weakref.WeakSet[OuterTransactions] = weakref.WeakSet()


_of_thread = _OfThread()


class OuterTransactions:
    """It must be made before the view runs. A callback of the view that raises would otherwise drop those of the attempt."""

    def __init__(self, key_handler: KeyHandler) -> None:
        self._key_handler = key_handler
        #: The aliases whose transactions have neither committed nor rolled back.
        self._open = {one.alias for one in connections.all(initialized_only=True) if is_to_commit(one.alias)}
        self._waiting: tuple[Attempt, Any] | None = None
        for alias in self._open:
            committed: Callable[[], None] = partial(self._commit, alias)
            transaction.on_commit(committed, alias)
            # Django has no hook for a rollback, but it drops the callbacks then.
            weakref.finalize(committed, self._roll_back, alias)

    def complete_on_commit(self, attempt: Attempt, response: Any) -> bool:
        """Returns false if there is no commit to wait for."""
        self._open = set(filter(is_to_commit, self._open))
        if self._open and attempt._stored is not None:
            self._waiting = attempt, response
            _of_thread.waiting.add(self)
            request_finished.connect(_end_request)
        return self._waiting is not None

    def _commit(self, alias: str) -> None:
        self._open.discard(alias)
        if self._waiting and not self._open:
            (attempt, response), self._waiting = self._waiting, None
            if reply := self._key_handler.nodes.run(self._key_handler.complete(attempt)):
                _replace(response, reply)

    def _roll_back(self, alias: str) -> None:
        if self._waiting and alias in self._open:
            (attempt, _), self._waiting = self._waiting, None
            self._key_handler.nodes.start(attempt._rolled_back())
        self._open.discard(alias)


def _end_request(**_: object) -> None:
    """A transaction that outlasts its request is that of a test, which never commits."""
    while _of_thread.waiting:
        outer = _of_thread.waiting.pop()
        for alias in list(filter(is_in_block, outer._open)):
            outer._commit(alias)


def _replace(response: Any, reply: Reply) -> None:
    """Changes the response in place, because the view has returned it."""
    response.status_code, response.headers = reply.status, response_of(reply).headers
    setattr(response, *(("streaming_content", [reply.body]) if response.streaming else ("content", reply.body)))
