"""What the text of a statement says about its effect."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from enum import IntEnum

from ._table import NAME
from ._transaction import Rows

#: From the weakest to the strongest.
LEVELS = ("READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
# The application's functions that may write. There is no row unless the transaction has locked a table as a write does.
_WRITERS = f"""
SELECT ARRAY(SELECT proname::text FROM pg_proc WHERE oid >= 16384 AND provolatile = 'v') WHERE EXISTS (
    SELECT FROM pg_locks JOIN pg_class ON pg_class.oid = relation WHERE pid = pg_backend_pid()
    AND mode NOT IN ('AccessShareLock', 'RowShareLock') AND relkind IN ('r', 'p', 'f', 'm') AND relname <> '{NAME}'
)
"""
_PLAIN = re.compile(r"[( ]*(SELECT|UPDATE|DELETE|LOCK|SET|SHOW|SAVEPOINT|RELEASE|ROLLBACK)\b[^;]*$")


class Effect(IntEnum):
    #: It may have to be the first statement of its transaction.
    SETS = 0
    READS = 1
    #: Only the database knows, as for `SELECT pay()`.
    UNKNOWN = 2
    WRITES = 3


class Change(IntEnum):
    """What the statements of a transaction have done to rows."""

    NONE = 0
    #: They have locked rows or undone a savepoint. PostgreSQL can't tell that from a write.
    LOCKED = 1
    #: Autoflush has updated them, perhaps with values that were set only for the response.
    AUTOFLUSHED = 2
    WRITTEN = 3


def normalized(statement: str) -> str:
    """In upper case, without leading comments and without the parentheses of parameters."""
    bare = re.sub(r"\A(?:\s|--.*|(?s:/\*.*?\*/))+|%\(\w+\)s", "", statement)
    return " ".join(bare.upper().split()).rstrip("; ")


def effect_of(words: str) -> Effect:
    if re.fullmatch(r"(SET|SHOW|PRAGMA|BEGIN)\b[^;]*|SELECT SET_CONFIG\([^(;]*", words):
        return Effect.SETS
    if re.fullmatch(r"(SELECT|SAVEPOINT|RELEASE|ROLLBACK TO) [^(;]*", words) and " INTO " not in words:
        return Effect.READS
    return Effect.UNKNOWN if words.startswith(("SELECT", "WITH", "(")) else Effect.WRITES


def is_write(words: str) -> bool:
    """Whether the statement exists to change rows. A SELECT doesn't, even if it locks them or calls a function."""
    verbs = "INSERT|UPDATE|DELETE|MERGE|REPLACE|TRUNCATE|CALL|DO"
    return re.match(rf"(WITH .*[()] ?)?({verbs}) ", words) is not None


def may_have_written(statements: Iterable[str], run: Callable[[str], Rows]) -> bool:
    """Whether they may have changed rows of PostgreSQL that their row counts leave out, as `SELECT pay()` does."""
    suspects = {words for words in statements if "(" in words or not _PLAIN.match(words)}
    if not (suspects and (rows := run(_WRITERS))):
        return False
    calls = [re.compile(rf'(?<!\w){re.escape(name.upper())}"? ?\(') for name in rows[0][0]]
    return any(not _PLAIN.match(words) or any(call.search(words) for call in calls) for words in suspects)


def locks_rows(words: str) -> bool:
    return re.search(r" FOR (NO KEY |KEY )?(UPDATE|SHARE)\b", words) is not None


def ends_transaction(words: str) -> bool:
    bare = re.sub(r"'[^']*'|(\$\w*\$).*?\1", "", words) if ";" in words else words
    # A later END may close the body of a trigger.
    return re.search(r"(^END|(^|; ?)(COMMIT|ABORT|ROLLBACK))\b(?![^;]* TO )", bare) is not None


def savepoint_in(words: str, verb: str) -> str | None:
    """The name of the savepoint, if the statement is this verb and a name."""
    found = re.fullmatch(rf"{verb} (?:SAVEPOINT )?(\w+)", words)
    return found[1] if found else None


def level_in(words: str) -> str | None:
    """The isolation level that a statement asks for."""
    return next((level for level in LEVELS if level in words), None) if words.startswith("SET TRANSACTION") else None
