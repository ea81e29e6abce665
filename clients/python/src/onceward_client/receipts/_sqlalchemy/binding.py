"""Binds a session to the transaction of a receipt, and decides what becomes of the changes that it has not committed."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from sqlalchemy import Connection, event
from sqlalchemy.orm import Session, SessionTransactionOrigin

from .connection import Bind, Options, RealTransaction, binds_of
from .fences import Strays
from .flushes import Flushes
from .held import AUTOCOMMIT, Claim, HeldConnection
from .leftovers import Leftovers
from .listeners import Listeners

_UNDECIDED = (
    "the session has changes since its last commit or rollback, and the receipt can't wait to see whether they are committed: "
    "call session.commit() or session.rollback() before you return"
)
_ROLLED_BACK = (
    "the session was rolled back after a handler that left its commit to the receipt: call session.commit() or "
    "session.rollback() in the handler"
)
_TAKEN = "with a receipt, a second connection would not see what the session committed: give one database one bind"
_UNCOVERED = (
    "the receipt can't cover the writes to {!r}, which a crash would repeat: write to one database through one bind, or do the "
    "other write in a task with a key of its own"
)


class Binding:
    """Patches a session so that it runs on `HeldConnection`s. `commit` and `rollback` undo the patches."""

    #: The connection that has the receipt.
    home: HeldConnection

    def __init__(self, session: Session) -> None:
        if "_onceward" in vars(session):
            raise RuntimeError("this session is already in the transaction of a receipt")
        self._session = session
        self._held: list[HeldConnection] = []
        self._flushes = Flushes(session, self._note_flush)
        self._failure: Exception | None = None
        self._undo: list[Callable[[], object]] = []
        #: Whether the session has committed, rolled back or closed. If not, the receipt commits for it.
        self._has_ended = False
        #: The context of the work, once that has returned.
        self._returned: Context | None = None
        #: What the handler has returned with, until that is committed.
        self._leftovers: Leftovers | None = None
        #: The transaction of a `with session.begin():` around the work.
        self._block: Any = None
        self._held_of: dict[Bind, HeldConnection] = {}
        #: Commits the receipt. It is set once the response only waits for the session.
        self.on_commit: Callable[[], None] | None = None
        #: Whether the work itself has committed a write.
        self.has_own_commits = False
        #: Whether the work has ended with a refusal, so that nothing is committed for it.
        self._is_refused = False
        self._has_committed_for_work = self._has_tasks = False
        self.strays = Strays(session)

    @property
    def is_at_work(self) -> bool:
        return self._returned is None

    def was_used(self) -> bool:
        return any(held.was_used for held in self._held) or bool(self._session.new)

    def at_end(self, function: Callable[[], object]) -> None:
        self._undo.append(function)

    def begin(self, bind: Bind, claim: Claim) -> None:
        """Opens the real transaction, or takes over that of the session."""
        session = self._session
        self._leave_savepoints()
        root = session._transaction
        for entry in set(root._connections.values()) if root else ():
            own = entry[0].engine if entry[3] else entry[0]
            held = self._hold(RealTransaction(own, entry), claim if own is bind else None)
            self._enter(root, self._held_of.setdefault(own, held))
            held.adopt()
        if not hasattr(self, "home"):
            with self._hold(RealTransaction(bind), claim).ours():
                owns_outer = session.join_transaction_mode == "control_fully"
                self.home.real.begin(getattr(session, "execution_options", {}), owns_outer=owns_outer)
                self._prepare_for_receipt()
        if self.home.real.is_autocommit:
            raise RuntimeError(AUTOCOMMIT)
        with self.home.ours():
            self.home.real.ensure_begun()

    def start_work(self) -> None:
        session, self.home.is_claimed = self._session, True
        names = [name for name in ("rollback", "close", "reset") if hasattr(session, name)]
        ends = {name: partial(self._end, name, getattr(session, name)) for name in names}
        self._patch(session, _onceward=self, begin=partial(self._begin, session.begin), **ends, **self._flushes.methods())
        self._listeners = Listeners(session, lambda: any(held.has_commits for held in self._held), self._fail)
        self._undo.append(self._listeners.restore)
        event.listen(session, "after_transaction_create", self._follow)
        self._undo.append(partial(event.remove, session, "after_transaction_create", self._follow))
        if session._transaction:
            self._follow(session, session._transaction)
        for held in self._held:
            if held.is_active:
                held.save()

    def end_work(self, is_final: bool) -> bool:
        """Returns whether code that runs after the work may yet commit or drop some of it."""
        if self._returned is None:
            self._returned = copy_context()
            if self._failure is None and not self._is_to_commit():
                has_flushed_rows = any(held.has_changed_rows() for held in self._held)
                self._leftovers = Leftovers(self._session, has_flushed_rows, self._flushes.attributes)
        if is_final and self._is_to_commit():
            self._commit_session()
        return self._failure is None and (self._is_to_commit() or self._has_changes())

    def end_refused_work(self, has_tasks: bool) -> bool:
        """Returns whether code that runs after the work may yet commit some of it."""
        self._is_refused, self._leftovers, self._has_tasks = True, None, has_tasks
        self._returned = self._returned or copy_context()
        # Background tasks would not see what the work has committed, or wait for its locks.
        return self._failure is None and self._has_changes() and not (has_tasks and self.keeps_refusal())

    def keeps_refusal(self) -> bool:
        # A dependency may end before the status is known.
        return any(held.has_commits for held in self._held) and (self.has_own_commits or not self._has_committed_for_work)

    def has_committed_rows(self) -> bool:
        return any(held.has_committed_rows for held in self._held)

    def prepare_commit(self, commits_rest: bool) -> None:
        """`commits_rest` also commits what the work has changed since its last commit or rollback."""
        session, self.on_commit = self._session, None
        if self._is_to_commit():
            self._commit_session()
        elif self._is_refused and not self._has_tasks:
            if self._failure is None and (not session.is_active or self._has_changes()):
                session.rollback()
        elif self._failure is None and self._has_changes():
            if not commits_rest:
                raise RuntimeError(_UNDECIDED)
            self._commit_session()
        self._listeners.check_notes()
        self._raise_failure()
        if self._leftovers:
            self._leftovers.report_loss()
        if transaction := session._transaction:
            # It has only read. Unlike a rollback, this leaves its objects loaded.
            for inner in list(transaction._iterate_self_and_parents()):
                if inner.parent is None:
                    for held in self._held:
                        if held.is_active:
                            held.commit()
                inner.close()
        self._raise_failure()
        for held in self._held:
            if held is not self.home and held.has_committed_rows:
                raise RuntimeError(_UNCOVERED.format(held.real.bind.engine.url))
        with self.home.ours():
            if not self.home.is_claimed:
                self._prepare_for_receipt()
                self.home.claim()

    def commit(self) -> None:
        others = [held for held in self._held if held is not self.home and held.has_commits]
        for phase in (RealTransaction.prepare, RealTransaction.commit):
            for held in (*others, self.home):
                with held.ours():
                    phase(held.real)
        self._unbind()
        self._listeners.call()

    def rollback(self) -> None:
        was_used = bool(self._undo) or any(held.is_active for held in self._held)
        try:
            self._unbind()
        finally:
            if was_used:
                # Also without a transaction, objects must forget what was not committed, and listeners their notes.
                self._session.expire_all()
                if self._session.in_transaction() or self._may_begin():
                    (self._session.get_transaction() or self._session.begin()).session.rollback()
                _outlast(self._block, self._session)

    def _may_begin(self) -> bool:
        return getattr(getattr(self._session, "_close_state", None), "name", "") != "CLOSED"

    def _unbind(self) -> None:
        while self._undo:
            self._undo.pop()()
        try:
            for held in self._held[1:]:
                held.release()
        finally:
            if self._held:
                self._held[0].release()

    def _is_to_commit(self) -> bool:
        is_left = not self._has_ended or (self._block is not None and self._block._trans_subject is not None)
        return is_left and self._session.in_transaction() and self._failure is None and not self._is_refused

    def _has_changes(self) -> bool:
        return self._has_writes() or self._listeners.has_new_notes()

    def _has_writes(self) -> bool:
        session = self._session
        is_dirty = session.new or session.deleted or any(map(session.is_modified, session.dirty))
        return bool(is_dirty) or any(held.has_writes() for held in self._held)

    def _note_flush(self) -> None:
        for held in self._held:
            held.note_flush()

    def _commit_session(self) -> None:
        session = self._session
        expires, session.expire_on_commit = session.expire_on_commit, False
        try:
            (self._returned or copy_context()).copy().run(session.commit)
        except Exception as error:
            self._fail(error)
        finally:
            session.expire_on_commit = expires

    def _end(self, name: str, end: Callable[[], None]) -> None:
        if self._returned is not None and not self._has_ended and self._is_to_commit():
            if name != "rollback":
                self._has_committed_for_work = True
                self._commit_session()
            elif self._has_changes() or not self._session.is_active:
                self._fail(RuntimeError(_ROLLED_BACK))
        self._has_ended = True
        self._listeners.note_rollback(lambda: name == "rollback" and (not self._session.is_active or self._has_writes()))
        end()

    def _begin(self, begin: Callable[[bool], Any], nested: bool = False) -> Any:
        """Where SQLAlchemy would raise because a transaction is open, this makes a savepoint, and commits at its end."""
        outer, has_ended = self._session._transaction, self._has_ended
        block = begin(nested or outer is not None)

        def commit(_to_root: bool = False) -> None:
            type(block).commit(block, _to_root=True)
            self._has_ended = has_ended or _to_root

        if not nested and outer is not None and outer.origin is SessionTransactionOrigin.AUTOBEGIN:
            block.commit = commit
        return block

    def _commit(self, root: Any, _to_root: bool = False) -> None:
        try:
            type(root).commit(root, _to_root)
        except Exception as error:
            # The response takes this commit for granted.
            if not self.is_at_work:
                self._fail(error)
            raise
        if self._leftovers and self._leftovers.transaction is root:
            self._leftovers = None
        self.has_own_commits |= self.is_at_work and any(held.has_commits for held in self._held)
        # Code that closes the session may be on its way out with an error, which must still roll the work back.
        if self.on_commit and self._undo and not self._has_committed_for_work:
            self.on_commit()

    def _follow(self, _: Session, transaction: Any) -> None:
        if transaction.parent is None:
            connect, close = partial(self._connect, transaction), partial(self._close, transaction)
            self._patch(transaction, _connection_for_bind=connect, close=close)
            transaction.commit = partial(self._commit, transaction)

    def _connect(self, root: Any, bind: Bind, options: Options | None) -> Connection:
        self._raise_failure()
        self.strays.note_caller()
        if root.is_active and bind not in root._connections:
            held = self._held_of[bind] = self._free_for(bind) or self._hold(RealTransaction(bind), None)
            held.begin(bind, options)
            self._enter(root, held)
            root._connections[bind], options = held.entry, None
            self._session.dispatch.after_begin(self._session, root, held.real.connection)
        connection: Connection = type(root)._connection_for_bind(root, bind, options)
        return connection

    def _free_for(self, bind: Bind) -> HeldConnection | None:
        """Only the connection that a bind has had sees what it has committed."""
        if (former := self._held_of.get(bind)) and not former.is_active:
            return former
        if former and former.has_commits:
            self._fail(RuntimeError(_TAKEN))
            self._raise_failure()
        taken = self._held_of.values() if binds_of(self._session) else ()
        free = (held for held in (self.home, *self._held) if not held.is_active and held not in taken)
        return next((held for held in free if _pool_of(held.real.bind) is _pool_of(bind)), None)

    def _close(self, root: Any, invalidate: bool = False) -> None:
        self._has_ended = True
        self._flushes.attributes.clear()
        type(root).close(root)
        if root is self._block:
            _outlast(root, self._session)

    def _hold(self, real: RealTransaction, claim: Claim | None) -> HeldConnection:
        self._held.append(held := HeldConnection(self._session, real, self._fail, claim, self._flushes))
        if claim:
            self.home = held
        return held

    @staticmethod
    def _enter(root: Any, held: HeldConnection) -> None:
        connection = held.real.connection
        root._connections[connection] = held.entry
        if root._connections.get(connection.engine, [None])[0] is connection:
            root._connections[connection.engine] = held.entry

    def _prepare_for_receipt(self) -> None:
        """Listeners may choose the schema or the role of each transaction."""
        session = self._session
        if session.dispatch.after_begin:
            # They may need what the work has yet to set.
            with suppress(LookupError, AttributeError):
                session.dispatch.after_begin(session, session._transaction or Session().begin(), self.home.real.connection)

    def _leave_savepoints(self) -> None:
        """A receipt must not be lost with a savepoint that began before it."""
        transaction = self._session._transaction
        for outer in transaction._iterate_self_and_parents() if transaction else ():
            if outer.nested:
                outer.commit()
                _outlast(outer, None)
            elif getattr(outer, "_trans_subject", None):
                self._block = outer

    def _patch(self, target: object, **values: object) -> None:
        own = vars(target)
        self._undo += [partial(own.update, {name: own[name]}) if name in own else partial(own.pop, name) for name in values]
        own.update(values)

    def _fail(self, error: Exception) -> None:
        """The receipt commits nothing then, also if the work catches the error."""
        self._failure = self._failure or error

    def _raise_failure(self) -> None:
        if self._failure is not None:
            raise self._failure


def _pool_of(bind: Bind) -> object:
    return getattr(bind, "pool", bind)


def _outlast(block: Any, session: Session | None) -> None:
    """Lets a `with` block whose transaction has ended go on, and end the transaction that the session has by then."""

    def end(name: str, **_: object) -> None:
        if session is not None and session.in_transaction():
            getattr(session, name)()

    if block is not None:
        vars(block).update(commit=partial(end, "commit"), rollback=partial(end, "rollback"))
        vars(block).update(_transaction_is_active=lambda: True, _rollback_can_be_called=lambda: True)
