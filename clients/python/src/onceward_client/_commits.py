"""Notes whether a session of SQLAlchemy commits in the context of a request."""

from __future__ import annotations

import sys
from contextvars import ContextVar
from threading import Event
from typing import Any

_has_committed: ContextVar[Event] = ContextVar("onceward_has_committed")


def watch_commits(has_committed: Event) -> None:
    _has_committed.set(has_committed)
    if kind := getattr(sys.modules.get("sqlalchemy.orm"), "Session", None):
        from sqlalchemy import event

        if not event.contains(kind, "after_commit", note_commit):
            event.listen(kind, "after_commit", note_commit)


def note_commit(session: Any) -> None:
    if (has_committed := _has_committed.get(None)) and not session.in_nested_transaction():
        has_committed.set()
