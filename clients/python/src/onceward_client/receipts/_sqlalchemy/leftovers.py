"""What a handler has changed since its last commit or rollback. Only the code that cleans up after it can still commit that."""

from __future__ import annotations

from functools import cache

from sqlalchemy import inspect
from sqlalchemy.orm import Session

from ..._log import log

_ROWS = (
    "the handler has added, deleted or flushed rows since the last commit or rollback of its session, and nothing has committed "
    "them: before you return, call session.commit() to keep them, or session.rollback() to drop them"
)
_ATTRIBUTE = (
    "a handler has changed %s since the last commit or rollback of its session, and nothing has committed that: call "
    "session.commit() if it should be saved"
)


class Leftovers:
    def __init__(self, session: Session, has_flushed_rows: bool, autoflushed_attributes: set[str]) -> None:
        self.transaction = session.get_transaction()
        self._has_rows = has_flushed_rows or bool(session.new or session.deleted) or _has_related_rows(session)
        self._attributes = sorted(autoflushed_attributes | changed_attributes(session))

    def report_loss(self) -> None:
        """Raises for rows. An attribute causes only a warning, because handlers also change objects just for their response."""
        if self._has_rows:
            raise RuntimeError(_ROWS)
        for name in self._attributes:
            _warn_once(name)


def changed_attributes(session: Session) -> set[str]:
    return {
        f"{state.class_.__name__}.{attribute.key}"
        for state in map(inspect, session.dirty)
        for attribute in (*state.mapper.column_attrs, *state.mapper.relationships)
        if state.attrs[attribute.key].history.has_changes()
    }


def _has_related_rows(session: Session) -> bool:
    """Whether a flush would add or delete a many-to-many link, or delete an orphan. `new` and `deleted` list neither."""
    for state in map(inspect, session.dirty):
        for relation in state.mapper.relationships:
            history = state.attrs[relation.key].history
            if (relation.secondary is not None and history.has_changes()) or (relation.cascade.delete_orphan and history.deleted):
                return True
            parents = relation.mapper.relationships
            if [*history.added] == [None] and relation.back_populates and parents[relation.back_populates].cascade.delete_orphan:
                return True
    return False


@cache
def _warn_once(attribute: str) -> None:
    log.warning(_ATTRIBUTE, attribute)
