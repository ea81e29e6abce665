"""What receipts need of a database. An adapter for each library has the rest."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import partial
from typing import Any

from .._calls import Steps, Work
from .._libraries import is_instance
from ._table import DIALECTS

Rows = Sequence[Sequence[Any]]
#: Tells a sweeper of a commit with events. If the COMMIT is still to come, it gets a function that says whether that has ended.
Wake = Callable[[Callable[[], bool] | None], None]


class OtherAttempt(RuntimeError):
    sqlstate = "55P03"

    def __init__(self, text: str = "another attempt has taken the receipt of this key, so this one is rolled back") -> None:
        super().__init__(text)


class Transaction(ABC):
    """One transaction. Its methods block, so they are called within `step`."""

    #: What a fence guards: Django's alias, or a weak reference to the session.
    database: object
    #: The quoted schema of the table. It is empty for the search path.
    schema = ""
    #: Whether the application has a transaction around it.
    is_inner = False
    #: Whether it was begun again during the work.
    was_interrupted = False

    def __init__(self, dialect: str) -> None:
        if dialect not in DIALECTS:
            raise ValueError(f"receipts need PostgreSQL or SQLite, not {dialect}")
        self.dialect = dialect

    @abstractmethod
    def step(self, function: Callable[[], Any]) -> Work:
        """A step that calls the function where it may use the database."""

    @abstractmethod
    def begin(self) -> None: ...

    @abstractmethod
    def run(self, statement: str, values: Mapping[str, Any]) -> Rows: ...

    @abstractmethod
    def commit(self) -> None: ...

    @abstractmethod
    def rollback(self) -> None:
        """It does nothing if the transaction has not begun, or has ended."""

    @abstractmethod
    def another(self) -> Transaction: ...

    def for_sweeper(self, is_async: bool, is_early: bool) -> tuple[Hashable, Transaction] | None:
        """The database's name, and a transaction that shares no connection with a request. `None` if there can be none.

        With `is_early`, it leaves no connection in a pool, because the process may yet fork.
        """
        return None

    def may_sweep(self) -> bool:
        """Whether a sweeper may use this transaction now."""
        return True

    def rest(self) -> Steps[None]:
        """A sweeper has no more statements for now."""
        yield from ()

    def find_schema(self) -> str | None:
        """The schema of the table that a receipt or an event would go to."""
        rows = self.execute("{visible}")
        return rows[0][0] if rows else None

    def listen(self, on_use: Callable[[], None], on_disposal: Callable[[], None]) -> None:  # noqa: B027
        """The functions are to be called when the application takes a connection of this database, and when it closes all."""

    def bears_other_writers(self) -> bool:
        """False if a write in the background could make the application's transactions fail."""
        return True

    def start_work(self, row: Mapping[str, Any]) -> None:  # noqa: B027
        """Hands the transaction to the caller's work, which must not be able to end it."""

    def keep(self) -> None:  # noqa: B027
        """The work is to be committed although it ends with an error. Any thread may call this."""

    def end_work(self, is_final: bool) -> bool:
        """Returns whether code that runs after the work may yet commit or drop some of it. `is_final` commits it now."""
        return False

    def end_refused_work(self, has_tasks: bool) -> bool:
        """Like `end_work`, but nothing is committed for the work that the application doesn't commit."""
        return False

    def keeps_refusal(self) -> bool:
        """Whether refused work has anything that would be committed without a receipt."""
        return False

    def has_changed_rows(self) -> bool:
        """Whether a commit may change rows of the application."""
        return False

    def was_used(self) -> bool:
        """False if the work has run no statement in it, and may have written elsewhere."""
        return True

    def has_commits(self) -> bool:
        """Whether the work has asked for the commit of a write."""
        return False

    def on_commit(self, commit: Callable[[], None]) -> None:  # noqa: B027
        """The function is to be called if code that runs after the work commits."""

    def expect_more_work(self) -> None:  # noqa: B027
        """Background tasks will go on where the work has stopped."""

    def keep_strays_out(self) -> None:  # noqa: B027
        """The fence is closed. Any thread may call this."""

    def prepare_commit(self) -> None:  # noqa: B027
        """Takes the transaction back from the work, and flushes its writes."""

    def execute(self, statement: str, **values: Any) -> Rows:
        return self.run(statement.format_map(DIALECTS[self.dialect]), values)

    def aside(self, statement: str, waits_for_locks: bool = True, /, **values: Any) -> Work:
        """A step that commits one statement by itself. It makes no serializable transaction of the application fail."""
        return self._aside(lambda other: other.execute(statement, **values), waits_for_locks)

    def own_schema(self) -> Work:
        """`find_schema` as a step with a transaction of its own."""
        return self._aside(lambda other: other.find_schema(), True)

    def _aside(self, function: Callable[[Transaction], Any], waits_for_locks: bool) -> Work:
        other = self.another()
        other.schema = self.schema

        def run() -> Any:
            try:
                other.begin()
                if other.dialect == "postgresql" and not other.is_inner:
                    other.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
                    # If the database loses this commit, the next sweep repeats it.
                    other.execute("SET LOCAL synchronous_commit = off")
                    # A frozen process must not keep the rows of events locked.
                    other.execute("SET LOCAL idle_in_transaction_session_timeout = 5000")
                    if not waits_for_locks:
                        other.execute("SET LOCAL lock_timeout = 1")
                result = function(other)
                other.commit()
                return result
            finally:
                other.rollback()

        return other.step(run)


class CallersTransaction(Transaction):
    """A transaction that the application begins and ends."""

    @abstractmethod
    def join(self) -> None:
        """Raises `RuntimeError` if a statement would commit by itself."""

    @abstractmethod
    def wake_at_commit(self, wake: Wake) -> None: ...

    @abstractmethod
    def send_at_commit(self, send: partial[None]) -> None:
        """For tests: the function runs before the commit returns, with a transaction that blocks and sees the events."""


def state_of(error: BaseException | None) -> str:
    """The SQLSTATE of an error, or of the one that it wraps. It is empty if the database has not responded."""
    if error is None:
        return ""
    if is_instance(error, "sqlite3", "Error"):
        return "55P03" if "locked" in str(error) else "HY000"
    return str(getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or state_of(error.__cause__))


def is_conflict(error: BaseException | None) -> bool:
    """Whether it is a serialization failure, a deadlock or the timeout of a lock. A retry may then succeed."""
    return state_of(error) in ("40001", "40P01", "55P03")
