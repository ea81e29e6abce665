"""Tells autoflush from an explicit `flush()`. SQLAlchemy's events are the same for both."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from sqlalchemy.orm import Session

from .leftovers import changed_attributes

# Queries, lazy loads and expired attributes use `execute`. Only SQLModel's session has `exec`.
_AUTOFLUSHING_METHODS = ("execute", "scalar", "scalars", "refresh", "merge", "exec")
# A relationship with lazy="dynamic" calls `flush()` from this module before each of its queries.
_DYNAMIC = "sqlalchemy.orm.dynamic"


class Flushes:
    def __init__(self, session: Session, on_explicit_flush: Callable[[], None]) -> None:
        self._session, self._on_explicit_flush = session, on_explicit_flush
        self._is_querying = self.is_autoflushing = False
        #: The names of the attributes that autoflush has sent in the session's present transaction.
        self.attributes: set[str] = set()

    def methods(self) -> dict[str, Callable[..., Any]]:
        """Returns replacements for the session's methods, by name."""
        names = [name for name in _AUTOFLUSHING_METHODS if hasattr(self._session, name)]
        queries = {name: partial(self._query, getattr(self._session, name)) for name in names}
        return {**queries, "flush": partial(self._flush, self._session.flush)}

    def _query(self, query: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        was_querying, self._is_querying = self._is_querying, True
        try:
            return query(*arguments, **named)
        finally:
            self._is_querying = was_querying

    def _flush(self, flush: Callable[..., None], /, *arguments: Any, **named: Any) -> None:
        # An AsyncSession calls this at the bottom of a greenlet's stack.
        caller = sys._getframe().f_back
        is_automatic = self._is_querying or (caller is not None and caller.f_globals.get("__name__") == _DYNAMIC)
        if is_automatic:
            self.attributes |= changed_attributes(self._session)
        else:
            self._on_explicit_flush()
        self.is_autoflushing = is_automatic
        try:
            flush(*arguments, **named)
        finally:
            self.is_autoflushing = False
