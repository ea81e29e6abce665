// The table of receipts and its statements. docs/internals/receipts.md describes them for all clients.
//
// `response` is a stored response, and `unsent` a list of messages, both in JSON. `expires_at` is in seconds, by the clock
// of the database.
//
// No UPDATE or DELETE returns rows, because ORMs differ in what they return for those: TypeORM gives `[rows, count]`.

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

const NOW = "date_part('epoch', statement_timestamp())::bigint";
const NAMED = "scope = $1 AND account = $2 AND key = $3";
const INTO = "INSERT INTO onceward_receipts (scope, account, key, fingerprint, expires_at, response, unsent)";
const RECEIPT = `$1, $2, $3, $4, ${NOW} + $5::bigint, $6, NULL`;
const LOCK = "pg_try_advisory_xact_lock(hashtextextended(ARRAY[$1, $2, $3]::text, 0))";
/** It tells the tables of different servers, databases and schemas apart. */
const LOCATION = "concat_ws(' ', inet_server_addr(), inet_server_port(), current_database(), 'onceward_receipts'::regclass::oid) AS location";
/** Its first 32 characters stand for the database's name. It tells databases apart, also those of one name on two servers, by whichever address they are reached. */
const IDENTITY = "(md5(current_database()) || (date_part('epoch', pg_postmaster_start_time()) * 1000000)::bigint)";
const EXPIRED = `FROM onceward_receipts WHERE expires_at < ${NOW} AND unsent IS NULL`;

/** With the lock, a retry doesn't hold a connection while it waits for a frozen transaction. */
export const TAKE = `WITH taken AS (${INTO} SELECT ${RECEIPT} WHERE ${LOCK} ON CONFLICT DO NOTHING RETURNING 1) SELECT txid_current()::text AS id, ${LOCATION} FROM taken`;
export const TAKE_LOCK = `SELECT ${LOCK} AS taken, current_setting('transaction_isolation') AS isolation, txid_current()::text AS id, ${LOCATION}`;
export const IDENTIFY = `SELECT txid_current()::text AS id, ${LOCATION}`;
export const LOCATE = `SELECT ${LOCATION}`;
export const IDENTIFY_DATABASE = `SELECT ${IDENTITY} AS status`;
export const READ = `SELECT fingerprint, response FROM onceward_receipts WHERE ${NAMED}`;
/** Under SERIALIZABLE, a look-up that finds nothing would conflict with the receipts of other keys. */
export const LOOK_UP = `${READ} AND current_setting('transaction_isolation') = 'read committed'`;
export const OUTCOME = "SELECT txid_status($1::bigint) AS status";

/** The scopes of the rows that are events. */
export const [EVENTS, REFUSED] = ["onceward:events", "onceward:refused"];
/** An event's row expires this long after its INSERT. */
const EVENT_TTL_S = 86_400;
export const [PAGE_ROWS, PAGE_BYTES] = [500, 1_000_000];

const MICROSECONDS = "(date_part('epoch', statement_timestamp()) * 1000000)::bigint";
/** @type {(after: number) => string} An event's row. Its parameters follow `after` others: the account, the end of the key, and `unsent`. */
const event = (after) => `'${EVENTS}', $${after + 1}, ${MICROSECONDS} || $${after + 2}, '', ${NOW} + ${EVENT_TTL_S}, '', $${after + 3}`;

/**
 * Inserts a receipt and events. The last parameter is the id of the transaction, so nothing is inserted if the work has ended that.
 * @param {"new" | "taken" | undefined} receipt Whether there is one, and whether `TAKE` has inserted its row.
 * @param {number} events
 * @returns {string}
 */
export function store(receipt, events) {
  const first = receipt ? 6 : 0;
  const rows = [...(receipt ? [RECEIPT] : []), ...Array.from({ length: events }, (_, at) => event(first + 3 * at))];
  // Under SERIALIZABLE, an UPDATE would read the index, and conflict with the receipts of other keys.
  const update = receipt === "taken" ? "ON CONFLICT (scope, account, key) DO UPDATE SET response = excluded.response, expires_at = excluded.expires_at" : "";
  return `${INTO} SELECT * FROM (VALUES (${rows.join("), (")})) AS rows WHERE txid_current()::text = $${first + 3 * events + 1} ${update}`;
}

/**
 * It inserts the event only if the transaction's id is like `$4`, and the database's identity like `$5`. A transaction that hasn't
 * written has no id, and neither has a statement that would be committed by itself. Then it assigns the id, with which a second
 * try finds the same transaction.
 *
 * The schema comes with its database, so that a sender in another database fails.
 */
export const ADD_EVENT = `WITH added AS (${INTO} SELECT ${event(0)} WHERE txid_current_if_assigned()::text LIKE $4 AND ${IDENTITY} LIKE $5 RETURNING tableoid AS id)
  SELECT txid_current()::text AS id, ${IDENTITY} AS identity, ${LOCATION}, quote_ident(current_database()) || '.' || (pg_identify_object('pg_class'::regclass, added.id, 0)).schema AS schema
  FROM (VALUES (1)) AS always LEFT JOIN added ON true`;

/** @type {(condition: string, rows: number) => string} A page of unsent rows. `bytes` counts those up to each row. */
const page = (condition, rows) => `SELECT scope, account, key, unsent, bytes::text FROM (
  SELECT *, sum(octet_length(unsent)) OVER (ORDER BY scope, account, key) AS bytes FROM (
  SELECT scope, account, key, unsent FROM onceward_receipts WHERE unsent IS NOT NULL AND ${condition} ORDER BY scope, account, key LIMIT ${rows}
  ) AS oldest) AS page WHERE bytes - octet_length(unsent) < ${PAGE_BYTES} ORDER BY scope, account, key`;
export const EVENTS_AFTER = page(`scope = '${EVENTS}' AND account > $1`, PAGE_ROWS);
export const EVENTS_OF = page(`scope = '${EVENTS}' AND account = $1`, PAGE_ROWS);
/** A receipt may have 16 messages, and a call 1000. */
export const UNSENT = page(`scope <> '${EVENTS}' AND (scope, account, key) > ($1, $2, $3)`, 60);

/** Like DELETE, this skips the rows of another sweep, whose process may be frozen. */
const CHOSEN = `(SELECT chosen.* FROM json_to_recordset($1::json) AS chosen (scope text, account text, key text, read text, rest text)
  JOIN onceward_receipts AS stored USING (scope, account, key) WHERE chosen.read IS NULL OR chosen.read = stored.unsent FOR UPDATE OF stored SKIP LOCKED) AS free
  WHERE (own.scope, own.account, own.key) = (free.scope, free.account, free.key)`;
export const DELETE_SENT = `WITH sent AS (DELETE FROM onceward_receipts AS own USING ${CHOSEN} RETURNING 1) SELECT count(*)::text AS status FROM sent`;
export const SET_ASIDE = `UPDATE onceward_receipts AS own SET scope = '${REFUSED}' FROM ${CHOSEN}`;
export const MARK_SENT = `UPDATE onceward_receipts AS own SET unsent = free.rest FROM ${CHOSEN}`;
export const UNSENT_AGE = `SELECT greatest(0, ${NOW} - min(expires_at) + ${EVENT_TTL_S})::text AS status FROM onceward_receipts WHERE unsent IS NOT NULL`;
export const DELETE = `WITH deleted AS (DELETE ${EXPIRED} AND (scope, account, key) IN (SELECT scope, account, key ${EXPIRED} LIMIT 1000 FOR UPDATE SKIP LOCKED) RETURNING 1)
  SELECT 'deleted' AS status FROM deleted`;

const OF_PAGE = ["scope", "account", "key", "unsent", "bytes"];
/** The columns of each statement that returns rows through an ORM. All of them are text. */
export const COLUMNS = new Map([
  [TAKE, ["id", "location"]],
  [IDENTIFY, ["id", "location"]],
  [LOCATE, ["location"]],
  [ADD_EVENT, ["id", "identity", "location", "schema"]],
  [READ, ["fingerprint", "response"]],
  ...[EVENTS_AFTER, EVENTS_OF, UNSENT].map((statement) => /** @type {[string, string[]]} */ ([statement, OF_PAGE])),
  ...[OUTCOME, IDENTIFY_DATABASE, DELETE_SENT, UNSENT_AGE, DELETE].map((statement) => /** @type {[string, string[]]} */ ([statement, ["status"]])),
]);

/** @type {(statement: string, schema?: string) => string} `schema` is quoted. Without one, the search path finds the table. */
export const inSchema = (statement, schema) => (schema ? statement.replace(/(?<= )onceward_receipts/g, (name) => `${schema}.${name}`) : statement);

/** @type {(value: unknown) => string} */
const literal = (value) => `E'${String(value).replace(/[\\']/g, "$&$&")}'::text`;

/** @type {(statement: string, values?: unknown[]) => string} Without parameters, a statement can share a round trip. But its values then show in the database's logs. */
export const withValues = (statement, values = []) => statement.replace(/\$(\d+)/g, (_, number) => literal(values[number - 1]));

/**
 * Returns the arguments of a template tag. The values are sent as text, which all libraries pass on alike.
 * @param {string} statement
 * @param {unknown[]} values
 * @returns {[TemplateStringsArray, ...string[]]}
 */
export function asTemplate(statement, values) {
  const parts = statement.replace(/\$\d+/g, "$&::text").split(/\$\d+/);
  return [Object.assign(parts, { raw: [...parts] }), ...[...statement.matchAll(/\$(\d+)/g)].map(([, number]) => String(values[Number(number) - 1]))];
}
