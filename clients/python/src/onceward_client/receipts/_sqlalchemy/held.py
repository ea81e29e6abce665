"""A connection on which the session's commits wait for the receipt.

Until the session commits a write, each of its transactions is a real one, with its own isolation level and snapshot. From then
on, the real transaction stays open, and the later ones are savepoints in it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NoReturn, Protocol

from sqlalchemy import Connection, event
from sqlalchemy.orm import Session

from .._statements import (
    LEVELS,
    Change,
    Effect,
    effect_of,
    ends_transaction,
    is_write,
    level_in,
    locks_rows,
    may_have_written,
    normalized,
    savepoint_in,
)
from .._transaction import state_of
from .connection import BUFFERED, Bind, Entry, Options, RealTransaction
from .flushes import Flushes

# A savepoint that has written has a transaction id of its own, and a lock on that.
_HAS_WRITTEN = "SELECT count(*) > 1 FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'transactionid'"
_ONLY_SESSION = "only the receipt may end this transaction: use session.commit() and session.rollback()"
# A commit runs the query of this cursor, which fails with the advice.
_GUARD = f"DECLARE onceward CURSOR WITH HOLD FOR SELECT current_setting('{_ONLY_SESSION}')"
# The cursor ends with a savepoint that the work rolls back.
_HAS_GUARD = "SELECT 1 FROM pg_cursors WHERE name = 'onceward'"
_BROKEN = (
    "a statement has failed, or the driver has ended the transaction: call session.rollback() after an error, and commit only "
    "with session.commit()"
)
_LEVEL = (
    "with a receipt, all commits are one transaction: ask for the isolation level {} before any dependency uses the session "
    "and any write is committed, or set it on the engine"
)
AUTOCOMMIT = "a receipt needs a transaction, so its session must not have the isolation level AUTOCOMMIT"


class Claim(Protocol):
    """The receipt's row. A real transaction must have it before it writes."""

    def take(self) -> None: ...

    def give_back(self) -> None: ...

    def lock(self) -> None:
        """Keeps other attempts out, and writes nothing."""


class HeldConnection:
    """The session gets this object in the place of its connection's transaction."""

    def __init__(
        self, session: Session, real: RealTransaction, fail: Callable[[Exception], object], claim: Claim | None, flushes: Flushes
    ) -> None:
        self._session, self._fail, self._claim, self._flushes = session, fail, claim, flushes
        #: Whether the session has committed writes that wait for the receipt.
        self.has_commits = real.is_inner
        #: Whether those have changed rows. They may only have locked some.
        self.has_committed_rows = False
        #: Whether a transaction of the session is open on it.
        self.is_active = False
        #: Whether the work has run a statement on it.
        self.was_used = False
        self.is_claimed = self._has_savepoint = self._is_read_only = self._is_ours = self._has_error = self._is_guarded = False
        self._has_adopted_writes = False
        #: Those of the session's open transaction.
        self._statements: set[str] = set()
        self._effect = Effect.SETS
        self._change = Change.NONE
        #: The value of `_change` at each savepoint of the work, by name. A rollback to the savepoint restores it.
        self._change_at: dict[str, Change] = {}
        self._watch(real)

    @property
    def entry(self) -> Entry:
        return self.real.connection, self, True, False

    def adopt(self) -> None:
        """The session's transaction began before the receipt."""
        self.is_active, self._effect = True, Effect.UNKNOWN
        with self.ours():
            if self.real.connection.dialect.name == "postgresql":
                has_written = self.real.run("SELECT txid_current_if_assigned()")[0][0]
            else:
                has_written = self.real.connection.dialect.name != "sqlite" or self.real.is_begun_in_sqlite()
        if has_written:
            self._effect, self._has_adopted_writes = Effect.WRITES, True

    def begin(self, bind: Bind, given: Options | None) -> None:
        """Begins a transaction of the session."""
        options = {**getattr(self._session, "execution_options", {}), **(given or {})}
        wanted = {**bind.get_execution_options(), **options}
        if self.has_commits:
            self._check_level(str(wanted.get("isolation_level", "")).upper().replace("_", " "), may_be_weaker=True)
            self.real.connection._execution_options = bind._execution_options.union(options)
        else:
            self.restart(bind, options)
        self.is_active, self._effect, self._change = True, Effect.SETS, Change.NONE
        self._is_read_only = bool(wanted.get("postgresql_readonly")) and not self.has_commits
        if self.has_commits:
            self.save()

    def restart(self, bind: Bind, options: Options) -> None:
        """Begins a new real transaction. Nothing of the session's is in the present one."""
        with self.ours():
            self.is_claimed = False
            self.real.rollback()
            present = self.real.connection.get_execution_options()
            # The pool resets the options of a connection.
            if bind is not self.real.bind or not present.items() <= {**bind.get_execution_options(), **options}.items():
                self.release()
                self._watch(RealTransaction(bind))
            self.real.begin(options, is_twophase=self._session.twophase)
            if self._claim and self.real.is_autocommit:
                self._refuse(AUTOCOMMIT)

    def save(self) -> None:
        if self._has_savepoint or self._is_read_only or self.real.is_autocommit:
            return
        with self.ours():
            self.claim()
            self._savepoint("do_savepoint")
            self._has_savepoint = True

    def claim(self) -> None:
        self.real.ensure_begun()
        if self._claim and not self.is_claimed:
            self._claim.take()
            self.is_claimed = True

    def has_writes(self) -> bool:
        """Whether the session's open transaction has written."""
        if not (self.is_active and self._has_savepoint):
            return False
        if self._has_error:
            return True
        if self._effect is Effect.UNKNOWN and self.real.connection.dialect.name == "postgresql":
            with self.ours():
                return bool(self.real.run(_HAS_WRITTEN)[0][0])
        return self._effect is Effect.WRITES

    def has_changed_rows(self) -> bool:
        """Whether a statement has changed rows that a rollback would lose."""
        if not (self.is_active and self._has_savepoint) or self._change in (Change.LOCKED, Change.AUTOFLUSHED):
            return False
        if self._has_error or self._is_silent() or self._effect < Effect.UNKNOWN:
            return self._change is Change.WRITTEN
        # A function, a CALL or the driver's own cursor reports no row count, and may only have read.
        with self.ours():
            return bool(self.real.run(_HAS_WRITTEN)[0][0])

    def note_flush(self) -> None:
        """An explicit flush also asks for the updates that autoflush has sent before it."""
        if self._change is Change.AUTOFLUSHED:
            self._change = Change.WRITTEN

    def prepare(self) -> None:
        """Both phases of a commit wait."""

    def commit(self) -> None:
        self.has_commits = self.has_commits or self.has_writes()
        if self.has_commits and not self.has_committed_rows:
            self.has_committed_rows = self._has_adopted_writes or self._change >= Change.AUTOFLUSHED or self.has_changed_rows()
            # A row lock hides what a function has written.
            if self._claim and not (self.has_committed_rows or self._is_silent()) and self.has_writes():
                with self.ours():
                    self.has_committed_rows = may_have_written(self._statements, self.real.run)
        with self.ours():
            self._end_savepoint(commits=True)
            if not self.has_commits:
                if self._claim and self.is_claimed:
                    self._claim.give_back()
                self.real.commit()
                self._wait()

    def rollback(self) -> None:
        if not self.is_active:
            return
        with self.ours():
            self._end_savepoint(commits=False)
            if not self.has_commits:
                self._wait()

    close = rollback

    def release(self) -> None:
        self.is_active = False
        if vars(connection := self.real.connection).pop("_held", None):
            connection.__class__ = self._class
            event.remove(connection, "before_cursor_execute", self._before_statement)
            event.remove(connection, "after_cursor_execute", self._after_statement)
            self.real.close()

    @contextmanager
    def ours(self) -> Iterator[None]:
        """Marks the statements in this block as the receipt's own. If one fails, the receipt commits nothing."""
        was_ours, self._is_ours = self._is_ours, True
        try:
            yield
        except Exception as error:
            if state_of(error) in ("25P01", "25P02", "34000", "3B001"):
                self._refuse(_BROKEN)
            self._fail(error)
            raise
        finally:
            self._is_ours = was_ours

    def _wait(self) -> None:
        self.restart(self.real.bind, {})
        if self._claim:
            self._claim.lock()

    def _end_savepoint(self, commits: bool) -> None:
        had_savepoint, self.is_active, self._has_savepoint, self._has_error = self._has_savepoint, False, False, False
        was_guarded, self._is_guarded, self._has_adopted_writes = self._is_guarded, False, False
        self._statements.clear()
        if was_guarded and commits and self.real.run(_HAS_GUARD):
            self.real.run("CLOSE onceward")
        if had_savepoint and (commits or self.has_commits or not self.real.connection.invalidated):
            if not commits:
                self._savepoint("do_rollback_to_savepoint")
            self._savepoint("do_release_savepoint")

    def _savepoint(self, action: str) -> None:
        connection, options = self.real.connection, self.real.connection._execution_options
        connection._execution_options = options.union(BUFFERED)
        try:
            getattr(connection.dialect, action)(connection, "onceward")
        finally:
            connection._execution_options = options

    def _watch(self, real: RealTransaction) -> None:
        self.real, self._class = real, type(real.connection)
        vars(real.connection)["_held"] = self
        real.connection.__class__ = _Watched
        event.listen(real.connection, "before_cursor_execute", self._before_statement)
        event.listen(real.connection, "after_cursor_execute", self._after_statement)

    def _before_statement(self, _connection: object, _cursor: object, statement: str, *_: object) -> None:
        if self._is_ours:
            return
        words = normalized(statement)
        if ends_transaction(words):
            self._refuse(_ONLY_SESSION)
        if self._has_savepoint:
            self._check_level(level_in(words), may_be_weaker=False)
        self._has_error &= not words.startswith("ROLLBACK")
        self._is_read_only |= words.startswith("SET TRANSACTION") and "READ ONLY" in words
        effect = effect_of(words)
        # Of the other databases, none can be asked, and a SELECT writes nothing.
        self._expect(Effect.READS if self._is_silent() and words.startswith("SELECT") else effect)

    def _after_statement(self, _connection: object, cursor: Any, statement: str, *_: object) -> None:
        if self._is_ours:
            return
        words = normalized(statement)
        self._statements.add(words)
        if name := savepoint_in(words, "SAVEPOINT"):
            self._change_at[name] = self._change
        elif name := savepoint_in(words, "ROLLBACK TO"):
            self._change = max(self._change_at.get(name, self._change), Change.LOCKED)
        # SQLite counts the rows of a RETURNING only once they are fetched.
        elif is_write(words) and (cursor.rowcount != 0 or (self._is_silent() and cursor.description)):
            is_attribute = self._flushes.is_autoflushing and words.startswith("UPDATE")
            self._change = max(self._change, Change.AUTOFLUSHED if is_attribute else Change.WRITTEN)
        elif locks_rows(words):
            self._change = max(self._change, Change.LOCKED)

    def _is_silent(self) -> bool:
        return self.real.connection.dialect.name != "postgresql"

    def _expect(self, effect: Effect) -> None:
        if self._is_ours or effect is Effect.SETS:
            return
        self.was_used = True
        if self.is_active:
            self.save()
            self._effect = max(self._effect, Effect.WRITES if effect is Effect.UNKNOWN and self._is_silent() else effect)
        elif effect > Effect.READS:
            # The work uses the connection that its session is bound to.
            with self.ours():
                self.claim()
            self.has_commits = self.has_committed_rows = True

    def _note_driver_access(self) -> None:
        self._expect(Effect.UNKNOWN)
        if not self._is_ours:
            self._change = Change.WRITTEN
        if self._has_savepoint and not (self._is_ours or self._has_error or self._is_silent()):
            with self.ours():
                if not (self._is_guarded and self.real.run(_HAS_GUARD)):
                    self.real.run(_GUARD)
            self._is_guarded = True

    def _note_error(self, error: BaseException) -> None:
        self._has_error = self.is_active
        # The work would try again for ever, with the same snapshot.
        if self.has_commits and state_of(error) == "40001":
            conflict = RuntimeError("the transaction of the receipt has met another one, so all of the work must run again")
            conflict.__cause__ = error
            self._fail(conflict)

    def _check_level(self, level: str | None, may_be_weaker: bool) -> None:
        if level == "AUTOCOMMIT":
            self._refuse(AUTOCOMMIT)
        if level in LEVELS:
            with self.ours():
                present = self.real.connection.get_isolation_level()
            if level != present and not (may_be_weaker and present in LEVELS[LEVELS.index(level) :]):
                self._refuse(_LEVEL.format(level))

    def _refuse(self, advice: str) -> NoReturn:
        self._fail(error := RuntimeError(advice))
        raise error


class _Watched(Connection):
    """Reports what SQLAlchemy has no event of a single connection for."""

    _held: HeldConnection

    @property
    def connection(self) -> Any:
        self._held._note_driver_access()
        return super().connection

    @property
    def info(self) -> Any:
        return super().connection.info

    def _commit_impl(self) -> None:
        self._refuse_work()
        super()._commit_impl()

    def _rollback_impl(self) -> None:
        self._refuse_work()
        super()._rollback_impl()

    def _refuse_work(self) -> None:
        if not self._held._is_ours:
            self.invalidate()
            self._held._refuse(_ONLY_SESSION)

    def _handle_dbapi_exception(self, error: BaseException, *arguments: Any, **named: Any) -> NoReturn:  # type: ignore[override]
        self._held._note_error(error)
        super()._handle_dbapi_exception(error, *arguments, **named)
