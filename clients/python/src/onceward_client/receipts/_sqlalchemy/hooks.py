"""Calls functions when a connection or a session commits. A transaction that ends otherwise takes its functions with it."""

from __future__ import annotations

from collections.abc import Callable
from weakref import WeakKeyDictionary, WeakSet

from sqlalchemy import Connection, TwoPhaseTransaction, event
from sqlalchemy.orm import Session

_functions: WeakKeyDictionary[object, list[Callable[[], object]]] = WeakKeyDictionary()
# A listener can't remove itself, so each connection and session keeps one.
_heard: dict[str, WeakSet[object]] = {name: WeakSet() for name in ("commit", "commit_twophase", "after_commit")}


def before_commit(connection: Connection, function: Callable[[], object]) -> None:
    """SQLAlchemy has no event after the COMMIT of a connection."""
    name = "commit_twophase" if isinstance(connection.get_transaction(), TwoPhaseTransaction) else "commit"
    _add(connection, name, _call, function)


def after_commit(session: Session, function: Callable[[], object]) -> None:
    _add(session, "after_commit", session_committed, function)


def session_committed(session: Session) -> None:
    if not session.in_nested_transaction():
        _call(session)


def _add(target: Connection | Session, name: str, listener: Callable[..., None], function: Callable[[], object]) -> None:
    _functions.setdefault(target.get_transaction(), []).append(function)
    if target not in _heard[name]:
        _heard[name].add(target)
        event.listen(target, name, listener)


def _call(target: Connection | Session, *_: object) -> None:
    if (transaction := target.get_transaction()) is not None:
        for function in _functions.pop(transaction, ()):
            function()
