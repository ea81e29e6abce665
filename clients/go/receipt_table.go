package onceward

// docs/internals/receipts.md explains the table and the statements.

// ReceiptsMigration creates the table of receipts in PostgreSQL. Each process may run it when it starts.
//
// CREATE INDEX locks the table even if the index exists, and two processes can't create a table at once. So it looks
// first, and takes a lock.
const ReceiptsMigration = `DO $migration$ BEGIN IF to_regclass(quote_ident(current_schema()) || '.onceward_receipts_unsent') IS NULL THEN
PERFORM pg_advisory_xact_lock(hashtextextended('onceward_receipts', 0));
` + createTable + `
END IF; END $migration$`

const (
	createTable = `CREATE TABLE IF NOT EXISTS onceward_receipts (
  scope text NOT NULL, account text NOT NULL, key text NOT NULL,
  fingerprint text NOT NULL, response text NOT NULL, unsent text, expires_at bigint NOT NULL,
  PRIMARY KEY (scope, account, key));
CREATE INDEX IF NOT EXISTS onceward_receipts_expiry ON onceward_receipts (expires_at);
CREATE INDEX IF NOT EXISTS onceward_receipts_unsent ON onceward_receipts (scope, account, key) WHERE unsent IS NOT NULL;`

	sqlNow    = `extract(epoch FROM statement_timestamp())::bigint`
	sqlNamed  = `scope = $1 AND account = $2 AND key = $3`
	sqlInsert = `INSERT INTO onceward_receipts (scope, account, key, fingerprint, expires_at, response, unsent)
SELECT $1::text, $2::text, $3::text, $4::text, ` + sqlNow + ` + $5::bigint, $6::text, $7::text `
	sqlExpired = `FROM onceward_receipts WHERE expires_at < ` + sqlNow + ` AND unsent IS NULL`

	takeReceipt  = sqlInsert + `WHERE pg_try_advisory_xact_lock(hashtextextended(ARRAY[$1, $2, $3]::text, 0)) ON CONFLICT DO NOTHING`
	readReceipt  = `SELECT fingerprint, response, unsent FROM onceward_receipts WHERE ` + sqlNamed
	openGuard    = `DECLARE onceward CURSOR WITH HOLD FOR SELECT current_setting('only the receipt may commit')`
	closeGuard   = `CLOSE onceward`
	storeReceipt = sqlInsert + `ON CONFLICT (scope, account, key)
DO UPDATE SET response = excluded.response, unsent = excluded.unsent, expires_at = excluded.expires_at`
	markSent = `UPDATE onceward_receipts SET unsent = $5 WHERE ` + sqlNamed + ` AND unsent = $4`
	// Whoever has locked the row may be frozen. If it fails to mark the events, a later sweep does.
	markSentUnlessLocked = markSent + ` AND EXISTS (SELECT 1 FROM onceward_receipts WHERE ` + sqlNamed + ` FOR UPDATE SKIP LOCKED)`

	// The work may change its role and its search_path. The receipt and its events are stored under those that the transaction
	// began with, and the work's own return for its deferred triggers. With a key, all of this travels with other statements.
	saveSettings = `SELECT set_config('onceward.role', current_setting('role'), true),
set_config('onceward.search_path', current_setting('search_path'), true)`
	restoreSettings = `SELECT set_config('onceward.work_role', current_setting('role'), true),
set_config('onceward.work_search_path', current_setting('search_path'), true);
SELECT set_config(name, current_setting('onceward.' || name), true) FROM unnest(ARRAY['role', 'search_path']) AS name
WHERE current_setting('onceward.' || name) <> ''`
	returnToWorkSettings = `set_config('role', current_setting('onceward.work_role'), true),
set_config('search_path', current_setting('onceward.work_search_path'), true)`

	listUnsent = `SELECT scope, account, key, unsent FROM onceward_receipts
WHERE unsent IS NOT NULL AND scope <> 'onceward:events' AND (scope, account, key) > ($1, $2, $3) ORDER BY scope, account, key LIMIT 100`
	deleteExpired = `DELETE ` + sqlExpired + ` AND (scope, account, key) IN (SELECT scope, account, key ` + sqlExpired + ` LIMIT 1000 FOR UPDATE SKIP LOCKED)`
)
