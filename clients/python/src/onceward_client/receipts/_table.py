"""The table of receipts and its statements. docs/internals/receipts.md describes them for all clients.

`response` is a stored response, and `unsent` a list of messages, both in JSON. `expires_at` is in seconds, by the clock of the
database.
"""

import re

NAME = "onceward_receipts"
#: The scopes of the rows that are events.
EVENTS, REFUSED = "onceward:events", "onceward:refused"
EVENT_TTL = 86_400
#: A page of events ends with the row that reaches either number.
PAGE_ROWS, PAGE_BYTES = 500, 1_000_000

#: The statements that make the table, for PostgreSQL and SQLite.
MIGRATION = (
    "CREATE TABLE IF NOT EXISTS onceward_receipts (scope text NOT NULL, account text NOT NULL, key text NOT NULL, "
    "fingerprint text NOT NULL, response text NOT NULL, unsent text, expires_at bigint NOT NULL, "
    "PRIMARY KEY (scope, account, key))",
    "CREATE INDEX IF NOT EXISTS onceward_receipts_expiry ON onceward_receipts (expires_at)",
    "CREATE INDEX IF NOT EXISTS onceward_receipts_unsent ON onceward_receipts (scope, account, key) WHERE unsent IS NOT NULL",
)

#: What the statements have in braces, for each database. In SQLite, the first write locks the whole file.
DIALECTS = {
    "postgresql": {
        "now": "CAST(extract(epoch FROM statement_timestamp()) AS bigint)",
        "lock": "pg_try_advisory_xact_lock(hashtextextended(CAST(ARRAY[CAST(:scope AS text), :account, :key] AS text), 0))",
        "tables": "SELECT CAST(CAST(relnamespace AS regnamespace) AS text), pg_table_is_visible(oid) FROM pg_class "
        "WHERE relname = 'onceward_receipts' AND relpersistence <> 't' AND has_schema_privilege(relnamespace, 'USAGE') "
        "AND relhasindex AND has_table_privilege(oid, 'DELETE') ORDER BY 2 DESC, 1",
        "visible": "SELECT CAST(CAST(relnamespace AS regnamespace) AS text), (SELECT count(*) > 1 FROM pg_class "
        "WHERE relname = 'onceward_receipts') FROM pg_class WHERE oid = to_regclass('onceward_receipts')",
        "schema": "(pg_identify_object(CAST('pg_class' AS regclass), tableoid, 0)).schema",
        "unlocked": "FOR UPDATE SKIP LOCKED",
        "moment": "CAST(CAST(extract(epoch FROM statement_timestamp()) * 1000000 AS bigint) AS text)",
        "bytes": "octet_length(unsent)",
        # The planner expects few events, so a join would read the whole backlog for each row.
        "given": "SELECT found.* FROM json_array_elements(CAST(CAST(:rows AS text) AS json)) AS given, LATERAL ("
        "SELECT scope, account, key FROM onceward_receipts WHERE scope = :scope AND account = given.value ->> 0 "
        "AND key = given.value ->> 1 FOR UPDATE SKIP LOCKED) AS found",
    },
    "sqlite": {
        "now": "CAST((julianday('now') - 2440587.5) * 86400 AS integer)",
        "lock": "TRUE",
        "tables": "SELECT '', TRUE FROM sqlite_master WHERE name = 'onceward_receipts'",
        "visible": "SELECT '', FALSE FROM sqlite_master WHERE name = 'onceward_receipts'",
        "schema": "''",
        "unlocked": "",
        "moment": "substr('000000000000000' || (SELECT coalesce(max(rowid), 0) + 1 FROM onceward_receipts), -16)",
        "bytes": "length(CAST(unsent AS blob))",
        "given": "SELECT :scope, json_extract(value, '$[0]'), json_extract(value, '$[1]') FROM json_each(:rows)",
    },
}

# The schema of the table in the search path, or else the first of these that has one.
FIND = (
    "SELECT CAST(CAST(relnamespace AS regnamespace) AS text) FROM pg_class "
    "WHERE oid = coalesce(to_regclass('onceward_receipts'), "
    "(SELECT found FROM unnest(CAST(:schemas AS text[])) WITH ORDINALITY AS given (name, place), "
    "to_regclass(quote_ident(name) || '.onceward_receipts') AS found WHERE found IS NOT NULL ORDER BY place LIMIT 1))"
)
_NAMED = "scope = :scope AND account = :account AND key = :key"
_COLUMNS = "(scope, account, key, fingerprint, response, unsent, expires_at)"
_INSERT = f"INSERT INTO onceward_receipts {_COLUMNS} SELECT :scope, :account, :key, :fingerprint, :response, NULL, {{now}} + :ttl"
# With the lock, a retry doesn't hold a connection while it waits for a frozen transaction.
TAKE = _INSERT + " WHERE {lock} ON CONFLICT DO NOTHING RETURNING {schema}"
GIVE_BACK = f"DELETE FROM onceward_receipts WHERE {_NAMED}"
READ = f"SELECT fingerprint, response FROM onceward_receipts WHERE {_NAMED}"
# Under SERIALIZABLE, an UPDATE would read the index, and conflict with the receipts of other keys.
STORE = (
    f"{_INSERT} WHERE TRUE ON CONFLICT (scope, account, key) "
    "DO UPDATE SET response = excluded.response, unsent = excluded.unsent, expires_at = excluded.expires_at"
)
# A sweep skips the rows of another one, whose process may be frozen.
_AMONG = "(scope, account, key) IN (SELECT scope, account, key"
MARK_SENT = (
    f"UPDATE onceward_receipts SET unsent = :left WHERE {_AMONG} "
    f"FROM onceward_receipts WHERE {_NAMED} AND unsent = :unsent {{unlocked}})"
)
# No account is empty, so the row with empty names can say that a table has a sweep of its own.
HAS_OWN_SWEEP = "SELECT 1 FROM onceward_receipts WHERE scope = '' AND account = '' AND key = '' AND response = ''"
UNSENT = (
    "SELECT scope, account, key, unsent FROM onceward_receipts WHERE unsent IS NOT NULL AND scope <> :events "
    "AND (scope, account, key) > (:scope, :account, :key) ORDER BY scope, account, key LIMIT 100"
)
_EXPIRED = "FROM onceward_receipts WHERE expires_at < {now} AND unsent IS NULL"
ANY_EXPIRED = f"SELECT 1 {_EXPIRED} LIMIT 1"
DELETE = f"DELETE {_EXPIRED} AND {_AMONG} {_EXPIRED} LIMIT 1000 {{unlocked}}) RETURNING 1"
# Each row also has the bytes of the page up to its end.
PAGE = (
    "SELECT account, key, unsent, total FROM (SELECT *, sum(size) OVER (ORDER BY account, key) AS total FROM ("
    "SELECT account, key, unsent, {bytes} AS size FROM onceward_receipts WHERE scope = :scope AND unsent IS NOT NULL "
    f"AND account > :after AND key LIKE :keys ORDER BY account, key LIMIT {PAGE_ROWS}) AS oldest) AS summed "
    f"WHERE total - size < {PAGE_BYTES} ORDER BY account, key"
)
# `rows` is a list of pairs of an account and a key, in JSON.
DELETE_EVENTS = "DELETE FROM onceward_receipts WHERE (scope, account, key) IN ({given}) RETURNING 1"
REFUSE = "UPDATE onceward_receipts SET scope = :refused WHERE (scope, account, key) IN ({given})"
# With a plain `min`, the planner would read all receipts in the order of their expiry.
UNSENT_AGE = f"SELECT {{now}} - min(expires_at - {EVENT_TTL}) FROM onceward_receipts WHERE unsent IS NOT NULL"


def insert_events(count: int) -> str:
    rows = (f"(:scope, :account{n}, {{moment}} || :key{n}, '', '', :unsent{n}, {{now}} + {EVENT_TTL})" for n in range(count))
    return f"INSERT INTO onceward_receipts {_COLUMNS} VALUES {', '.join(rows)} RETURNING {{schema}}"


def in_schema(statement: str, schema: str) -> str:
    """`schema` is quoted, or empty for the search path."""
    return re.sub(f"(?<= ){NAME}", lambda _: f"{schema}.{NAME}", statement) if schema else statement
