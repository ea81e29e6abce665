"""Calls functions when a connection or a session commits. A transaction that ends otherwise takes its functions with it."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache
from weakref import WeakKeyDictionary, WeakSet, ref

from sqlalchemy import Connection, TwoPhaseTransaction, event
from sqlalchemy.orm import Session

from ..._log import log

_functions: WeakKeyDictionary[object, list[Callable[[], object]]] = WeakKeyDictionary()
# A listener can't remove itself, so each connection and session keeps one.
_heard: dict[str, WeakSet[object]] = {name: WeakSet() for name in ("commit", "commit_twophase", "after_commit")}
# The transactions of sessions that have events, until they commit or are rolled back.
_undecided: WeakSet[object] = WeakSet()


def before_commit(connection: Connection, function: Callable[[], object]) -> None:
    """SQLAlchemy has no event after the COMMIT of a connection."""
    name = "commit_twophase" if isinstance(connection.get_transaction(), TwoPhaseTransaction) else "commit"
    _add(connection, name, _call, function)


def after_commit(session: Session, function: Callable[[], object]) -> None:
    _add(session, "after_commit", session_committed, function)


def session_committed(session: Session) -> None:
    if not session.in_nested_transaction():
        _call(session)


def warn_if_dropped(session: Session, connection: Connection) -> None:
    """A session begins a transaction by itself, so a `publish` that follows the last commit looks like any other."""
    _listen_for_ends()
    _undecided.add(transaction := session.get_transaction())
    weak = ref(transaction)
    before_commit(connection, lambda: _undecided.discard(weak() or weak))


@cache
def _listen_for_ends() -> None:
    @event.listens_for(Session, "after_rollback")
    def note_rollback(session: Session) -> None:
        _undecided.discard(session.get_transaction() or session)

    @event.listens_for(Session, "after_transaction_end")
    def note_end(_session: Session, transaction: object) -> None:
        if transaction in _undecided and sys.exc_info()[1] is None:
            log.warning("an event is not sent, because its session was closed without a commit: publish before commit()")


def _add(target: Connection | Session, name: str, listener: Callable[..., None], function: Callable[[], object]) -> None:
    _functions.setdefault(target.get_transaction(), []).append(function)
    if target not in _heard[name]:
        _heard[name].add(target)
        event.listen(target, name, listener)


def _call(target: Connection | Session, *_: object) -> None:
    if (transaction := target.get_transaction()) is not None:
        for function in _functions.pop(transaction, ()):
            function()
