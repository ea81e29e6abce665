"""Calls a session's `after_commit` listeners after the real commit, so that the tasks that they queue find their rows."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from typing import Any, NamedTuple

from sqlalchemy.orm import Session

from ..._log import log
from .._commits import note_commit
from .hooks import session_committed

# The others wait with `after_commit`, because they often clear what it needs.
_EVENTS = ("after_commit", "after_rollback", "after_soft_rollback", "after_transaction_end")
_ADVICE = (
    "with a receipt, after_commit listeners run at the end, and could not tell this transaction from an earlier one: commit "
    "once, as the last use of the session"
)


#: What the application keeps in the session, by whether it is in `info` and its name: the value, and a copy of it.
Notes = dict[tuple[bool, Any], tuple[Any, Any]]
#: Objects with their attributes, by their id.
Loaded = dict[int, tuple[object, dict[str, Any]]]


class _Call(NamedTuple):
    listener: Callable[..., object]
    arguments: tuple[Any, ...]
    transaction: Any
    loaded: Loaded


class Listeners:
    def __init__(self, session: Session, is_commit_held: Callable[[], bool], fail: Callable[[Exception], object]) -> None:
        self._session, self._is_commit_held, self._fail = session, is_commit_held, fail
        self._calls: list[_Call] = []
        #: The number of calls up to the last commit, and the objects and notes at that time.
        self._committed_calls = 0
        self._loaded: Loaded = {}
        self._committed: Notes = {}
        self._has_dropped_notes = False
        self._own_names = {*vars(session), *dir(type(session))}
        self._context = copy_context()
        dispatch: Any = session.dispatch
        self._collections = {name: getattr(dispatch, name).for_modify(dispatch) for name in _EVENTS}
        for name, collection in self._collections.items():
            setattr(dispatch, name, _Diverted(collection, self._fire))

    def has_new_notes(self) -> bool:
        """Whether the work has left something for the listeners of a further commit."""
        return bool(self._calls) and not self._has_dropped_notes and not _has_all(self._committed, self._notes())

    def note_rollback(self, has_written: Callable[[], bool]) -> None:
        self._has_dropped_notes |= self.has_new_notes()
        # Such listeners may keep their notes anywhere.
        would_clear = self._collections["after_rollback"] or self._collections["after_soft_rollback"]
        if self._calls and would_clear and has_written():
            self._fail(RuntimeError(_ADVICE))

    def check_notes(self) -> None:
        """The listeners must find them as they were at the last commit."""
        for (_, name), (value, old) in self._committed.items():
            if not (_extends(_copy(value), old) and _extends(old, _copy(value))):
                self._fail(RuntimeError(f"{_ADVICE}, or keep {name!r} outside of it and its info"))

    def restore(self) -> None:
        for name, collection in self._collections.items():
            setattr(self._session.dispatch, name, collection)

    def call(self) -> None:
        if self._calls:
            with self._as_committed():
                self._call_each(self._calls[: self._committed_calls])
            self._call_each(self._calls[self._committed_calls :])

    def _call_each(self, calls: list[_Call]) -> None:
        session = self._session
        for listener, arguments, transaction, loaded in calls:
            present, session._transaction = session._transaction, transaction or session._transaction
            try:
                # The first call may also find the notes of later commits.
                with _with_attributes(self._loaded | loaded):
                    self._context.run(listener, *arguments)
            except Exception:
                log.exception("a listener of the session has failed after the commit of its receipt")
            finally:
                if transaction:
                    session._transaction = present

    @contextmanager
    def _as_committed(self) -> Iterator[None]:
        def put(notes: Notes) -> None:
            for is_info, name in changed:
                place = self._session.info if is_info else vars(self._session)
                place.pop(name, None)
                if note := notes.get((is_info, name)):
                    place[name] = note[0]

        old, new = self._committed, self._notes()
        changed = [name for name in old | new if name not in old or name not in new or old[name][0] is not new[name][0]]
        put(old)
        try:
            yield
        finally:
            put(new)

    def _fire(self, collection: Any, *arguments: Any) -> None:
        has_listeners = any(one not in (note_commit, session_committed) for one in collection)
        if collection.name == "after_commit" and has_listeners and self._is_commit_held():
            notes = self._notes()
            if self._has_dropped_notes or not _has_all(notes, self._committed):
                self._fail(RuntimeError(_ADVICE))
            self._committed, self._context, self._committed_calls = notes, copy_context(), len(self._calls) + len(collection)
            known = self._loaded
            self._loaded = known | {id(one): (one, known.get(id(one), (one, {}))[1] | vars(one)) for one in self._session}
        elif not self._calls:
            collection(*arguments)
            return
        elif collection.name == "after_rollback":
            self.note_rollback(self._session.in_nested_transaction)
        self._calls += [_Call(listener, arguments, self._session._transaction, self._loaded) for listener in collection]

    def _notes(self) -> Notes:
        added = {(False, name): value for name, value in vars(self._session).items() if name not in self._own_names}
        added |= {(True, name): value for name, value in self._session.info.items()}
        return {name: (value, _copy(value)) for name, value in added.items()}


@contextmanager
def _with_attributes(loaded: Loaded) -> Iterator[None]:
    """A commit has expired the objects after its listeners would have read them."""
    present = [dict(vars(one)) for one, _ in loaded.values()]
    for one, attributes in loaded.values():
        vars(one).update(attributes)
    try:
        yield
    finally:
        for (one, attributes), own in zip(loaded.values(), present, strict=True):
            for name in attributes.keys() - own.keys():
                vars(one).pop(name, None)
            vars(one).update(own)


class _Diverted:
    """Stands for the listeners of one event. They can still be added and removed."""

    def __init__(self, collection: Any, fire: Callable[..., None]) -> None:
        self._collection, self._fire = collection, fire

    def __call__(self, *arguments: Any) -> None:
        self._fire(self._collection, *arguments)

    def __iter__(self) -> Iterator[Any]:
        yield from self._collection

    def __getattr__(self, name: str) -> Any:
        return getattr(self._collection, name)


def _has_all(new: Notes, old: Notes) -> bool:
    """A list that was replaced is lost, also if the new one is equal."""
    kept = {name: copy for name, (value, copy) in new.items() if name in old and (value is old[name][0] or value is copy)}
    return all(_extends(kept.get(name), copy) for name, (_, copy) in old.items())


def _copy(value: Any, depth: int = 3) -> Any:
    if depth and isinstance(value, dict):
        return {name: _copy(item, depth - 1) for name, item in value.items()}
    return list(value) if isinstance(value, list | deque) else set(value) if isinstance(value, set) else value


def _extends(new: Any, old: Any) -> bool:
    """Whether everything in `old` is still in `new`."""
    if new is old or (isinstance(old, dict | list | set) and not old):
        return True
    if isinstance(old, dict) and isinstance(new, dict):
        return all(_extends(new.get(name), item) for name, item in old.items())
    if isinstance(old, list) and isinstance(new, list):
        return new[: len(old)] == old
    return old <= new if isinstance(old, set) and isinstance(new, set) else bool(old == new)
