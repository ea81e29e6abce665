"""Tries the binding once in each process, on SQLite in memory. It relies on private parts of SQLAlchemy, which may change.

A name that is gone raises an error here, and a patch that no longer takes effect gives a wrong result. Either stops the setup.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from functools import cache
from importlib.util import find_spec
from typing import Any

import sqlalchemy
from sqlalchemy import StaticPool, event, text
from sqlalchemy.orm import Session, scoped_session

from ..._libraries import unsupported
from ..._log import log
from . import pools, registries
from .binding import Binding

NEWEST_TESTED = (2, 1)

_WRITE = text("INSERT INTO payments VALUES (1)")


@cache
def check_binding() -> None:
    if tuple(map(int, re.findall(r"\d+", sqlalchemy.__version__)[:2])) > NEWEST_TESTED:
        advice = "upgrade onceward-client, or use SQLAlchemy %d.%d"
        untested = f"receipts are not tested with SQLAlchemy %s, and rely on its internals: {advice}"
        log.warning(untested, sqlalchemy.__version__, *NEWEST_TESTED)
    if find_spec("_sqlite3") is None:
        log.warning("this Python has no SQLite, so nothing checks that receipts work with its release of SQLAlchemy")
        return
    for ability, check in _CHECKS.items():
        try:
            with _trial() as trial:
                is_right = Context().run(check, trial)
        except Exception as error:
            raise unsupported("SQLAlchemy", ability) from error
        if not is_right:
            raise unsupported("SQLAlchemy", ability)


class _Trial:
    """A database and a session. It is also the claim of a receipt that has no row."""

    def __init__(self) -> None:
        self.engine = sqlalchemy.create_engine("sqlite://", poolclass=StaticPool)
        self.sessions: Any = scoped_session(lambda: _muted(Session(self.engine)), scopefunc=str)  # type: ignore[arg-type]
        for target in self.engine, self.engine.pool, self.engine.dialect:
            _muted(target)
        self.session = self.sessions()
        with self.engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE payments (id)")
            self.driver: Any = connection.connection.driver_connection
        self.binding = Binding(self.session)

    def begin(self) -> None:
        self.binding.begin(self.engine, self)
        registries.watch()
        self.binding.start_work()

    def commit(self) -> None:
        self.binding.prepare_commit(commits_rest=True)
        self.binding.commit()

    def committed_rows(self) -> int | None:
        return None if self.driver.in_transaction else len(self.driver.execute("SELECT * FROM payments").fetchall())

    def take(self) -> None:
        pass

    give_back = lock = take


def _muted(target: Any) -> Any:
    """Keeps out the listeners that the application has for all sessions, engines or pools."""
    for name in target.dispatch._event_names:
        getattr(target.dispatch, name).for_modify(target.dispatch).parent_listeners = ()
    return target


@contextmanager
def _trial() -> Iterator[_Trial]:
    trial = _Trial()
    try:
        yield trial
    finally:
        with suppress(Exception):
            trial.binding.rollback()
            trial.session.close()
        trial.engine.dispose()


def _holds_commits(trial: _Trial) -> bool:
    found: list[int | None] = []
    event.listen(trial.session, "after_commit", lambda _: found.append(trial.committed_rows()))
    trial.begin()
    trial.session.execute(_WRITE)
    trial.session.commit()
    trial.session.execute(_WRITE)
    trial.session.rollback()
    is_held = trial.committed_rows() is None
    trial.commit()
    return is_held and found == [1]


def _refuses(end: str) -> Callable[[_Trial], bool]:
    def check(trial: _Trial) -> bool:
        trial.begin()
        trial.session.execute(_WRITE)
        try:
            getattr(trial.session.connection(), end)()
        except RuntimeError:
            return True
        return False

    return check


def _notices_errors(trial: _Trial) -> bool:
    trial.begin()
    with suppress(sqlalchemy.exc.OperationalError):
        trial.session.execute(text("SELECT * FROM missing"))
    return trial.binding.home.has_writes()


def _keeps_session(trial: _Trial) -> bool:
    trial.begin()
    trial.sessions.remove()
    return trial.sessions() is trial.session


def _commits_inner_block(trial: _Trial) -> bool:
    trial.begin()
    trial.session.execute(text("SELECT 1"))
    with trial.session.begin():
        trial.session.execute(_WRITE)
    trial.session.rollback()
    trial.commit()
    return trial.committed_rows() == 1


def _outlasts_outer_block(trial: _Trial) -> bool:
    with trial.session.begin():
        trial.begin()
        trial.session.execute(_WRITE)
        trial.commit()
        before = trial.committed_rows()
        trial.session.execute(_WRITE)
    return (before, trial.committed_rows()) == (1, 2)


def _ends_closed_session(trial: _Trial) -> bool:
    # SQLAlchemy has this option from 2.0.22 on.
    with suppress(TypeError):
        trial.session = _muted(Session(trial.engine, close_resets_only=False))
    trial.binding = Binding(trial.session)
    trial.begin()
    trial.session.execute(_WRITE)
    trial.session.close()
    trial.binding.rollback()
    return trial.committed_rows() == 0


def _sees_waiting_threads(trial: _Trial) -> bool:
    changes: list[int] = []
    pools.watch()
    pools.on_waiting.set(changes.append)
    trial.engine.connect().close()
    return changes == [1, -1]


_CHECKS: dict[str, Callable[[_Trial], bool]] = {
    "hold a session's commit and its listeners back": _holds_commits,
    "refuse a commit that bypasses the session": _refuses("commit"),
    "refuse a rollback that bypasses the session": _refuses("rollback"),
    "notice a failed statement": _notices_errors,
    "keep the session of a scoped_session": _keeps_session,
    "commit a block that begins after a read": _commits_inner_block,
    "keep a block around the work open": _outlasts_outer_block,
    "roll a closed session back": _ends_closed_session,
    "see that a thread waits for a connection": _sees_waiting_threads,
}
