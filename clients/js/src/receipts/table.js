// The table of receipts and its statements. docs/internals/receipts.md describes them for all clients.
//
// `response` is a stored response, and `unsent` a list of messages, both in JSON. `expires_at` is in seconds, by the clock
// of the database.
//
// Only SELECTs return rows, because ORMs differ in what they return for a write: TypeORM gives `[rows, count]`.

/** CREATE INDEX locks the table also if the index exists, and two processes can't create a table at once. */
const CREATE = `BEGIN IF to_regclass(quote_ident(current_schema()) || $$.onceward_receipts_unsent$$) IS NULL THEN
PERFORM pg_advisory_xact_lock(hashtextextended($$onceward_receipts$$, 0));
CREATE TABLE IF NOT EXISTS onceward_receipts (
  scope text NOT NULL, account text NOT NULL, key text NOT NULL,
  fingerprint text NOT NULL, response text NOT NULL, unsent text, expires_at bigint NOT NULL,
  PRIMARY KEY (scope, account, key));
CREATE INDEX IF NOT EXISTS onceward_receipts_expiry ON onceward_receipts (expires_at);
CREATE INDEX IF NOT EXISTS onceward_receipts_unsent ON onceward_receipts (scope, account, key) WHERE unsent IS NOT NULL;
END IF; END`;
/** It is one statement, also for tools that split SQL at each semicolon. */
export const RECEIPTS_MIGRATION = `DO E'${CREATE.replaceAll(";", "\\x3b")}'`;

const NOW = "extract(epoch FROM statement_timestamp())::bigint";
const NAMED = "scope = $1 AND account = $2 AND key = $3";
const MARKED = "scope = names[1] AND account = names[2] AND key = names[3]";
const INSERT = `INSERT INTO onceward_receipts (scope, account, key, fingerprint, expires_at, response, unsent) SELECT $1, $2, $3, $4, ${NOW} + $5::bigint, $6, $7`;
/** It tells the tables of different servers, databases and schemas apart. */
const LOCATION = "concat_ws(' ', inet_server_addr(), inet_server_port(), current_database(), 'onceward_receipts'::regclass::oid) AS location";
const EXPIRED = `FROM onceward_receipts WHERE expires_at < ${NOW} AND unsent IS NULL`;

/** With the lock, a retry doesn't hold a connection while it waits for a frozen transaction. */
export const TAKE = `WITH taken AS (${INSERT} WHERE pg_try_advisory_xact_lock(hashtextextended(ARRAY[$1, $2, $3]::text, 0)) ON CONFLICT DO NOTHING RETURNING 1)
  SELECT txid_current()::text AS id, ${LOCATION} FROM taken`;
export const LOCATE = `SELECT ${LOCATION}`;
export const READ = `SELECT fingerprint, response, unsent FROM onceward_receipts WHERE ${NAMED}`;
/** Under SERIALIZABLE, an UPDATE would read the index, and conflict with the receipts of other keys. */
export const STORE = `${INSERT} ON CONFLICT (scope, account, key) DO UPDATE SET response = excluded.response, unsent = excluded.unsent, expires_at = excluded.expires_at`;
export const OUTCOME = "SELECT txid_status($1::bigint) AS status";
/** Like DELETE, it skips the rows of another sweep, whose process may be frozen. */
export const MARK_SENT = `UPDATE onceward_receipts SET unsent = free.rest FROM (
  SELECT names, rest FROM json_to_recordset($1::json) AS mark (names text[], unsent text, rest text), onceward_receipts AS receipt
  WHERE ${MARKED} AND receipt.unsent = mark.unsent FOR UPDATE OF receipt SKIP LOCKED) AS free WHERE ${MARKED}`;
export const UNSENT = `SELECT scope, account, key, unsent FROM onceward_receipts
  WHERE unsent IS NOT NULL AND (scope, account, key) > ($1, $2, $3) ORDER BY scope, account, key LIMIT 100`;
export const DELETE = `WITH deleted AS (DELETE ${EXPIRED} AND (scope, account, key) IN (SELECT scope, account, key ${EXPIRED} LIMIT 1000 FOR UPDATE SKIP LOCKED) RETURNING 1)
  SELECT 'deleted' AS status FROM deleted`;

/** The columns of each statement that returns rows. All of them are text. */
export const COLUMNS = new Map([
  [TAKE, ["id", "location"]],
  [LOCATE, ["location"]],
  [READ, ["fingerprint", "response", "unsent"]],
  [OUTCOME, ["status"]],
  [UNSENT, ["scope", "account", "key", "unsent"]],
  [DELETE, ["status"]],
]);
