package onceward

// docs/internals/receipts.md explains the rows of events and their statements.

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
)

// A page of events has up to pageRowsMax rows, and ends with the row that reaches pageBytesMax. listEvents has both numbers.
const (
	pageRowsMax  = 500
	pageBytesMax = 1_000_000
)

const (
	insertInto = `INSERT INTO onceward_receipts (scope, account, key, fingerprint, response, unsent, expires_at) `
	eventRow   = `('onceward:events', $%d, (extract(epoch FROM statement_timestamp()) * 1000000)::bigint || $%d, '', '', $%d, ` + sqlNow + ` + 86400)`
	// sqlIdentity tells databases apart, also those of one name on two servers, by whichever address they are reached. Its
	// first md5Digits characters stand for the name.
	sqlIdentity      = `(md5(current_database()) || (date_part('epoch', pg_postmaster_start_time()) * 1000000)::bigint)`
	md5Digits        = 32
	identifyDatabase = `SELECT ` + sqlIdentity
	anyDatabase      = "%"
	// nameTable gives the full name of the table in the search_path. PostgreSQL refuses that name in any other database.
	nameTable = `SELECT format('%I.%s.%I', current_database(), relnamespace::regnamespace, relname) FROM pg_class
WHERE oid = 'onceward_receipts'::regclass`

	listEvents = `SELECT account, key, unsent FROM (
SELECT account, key, unsent, sum(octet_length(unsent)) OVER (ORDER BY account, key) AS bytes FROM onceward_receipts
WHERE scope = 'onceward:events' AND unsent IS NOT NULL AND account > $1 ORDER BY account, key LIMIT 500) AS page
WHERE bytes - octet_length(unsent) < 1000000 ORDER BY account, key`
	// $1 lists pairs of account and key in JSON. LATERAL looks each pair up, even if the statistics know of no backlog. The
	// timeout frees the rows of a process that freezes before its COMMIT, which would otherwise fill each page of the others.
	sqlListed = `(scope, account, key) IN (SELECT found.* FROM json_array_elements($1::text::json) AS pair, LATERAL (
SELECT scope, account, key FROM onceward_receipts
WHERE scope = 'onceward:events' AND account = pair->>0 AND key = pair->>1 FOR UPDATE SKIP LOCKED) AS found)
AND (SELECT set_config('idle_in_transaction_session_timeout', '5s', true)) IS NOT NULL`
	deleteEvents = `DELETE FROM onceward_receipts WHERE ` + sqlListed
	refuseEvents = `UPDATE onceward_receipts SET scope = 'onceward:refused' WHERE ` + sqlListed

	readUnsentAge = `SELECT greatest(max(` + sqlNow + ` + 86400 - expires_at), 0)::text FROM onceward_receipts WHERE unsent IS NOT NULL`
)

// A query returns all rows of a statement, as [Transaction] does.
type query = func(ctx context.Context, statement string, arguments ...any) ([][]string, error)

// insertEvents adds up to 100 events to a transaction in one statement, and returns the full name of the table that has them.
// In a database with another identity, it adds none and returns [sql.ErrNoRows].
func insertEvents(ctx context.Context, run query, identity string, events ...pendingEvent) (tableName string, err error) {
	var rows []string
	var arguments []any
	for place, event := range events {
		rows = append(rows, fmt.Sprintf(eventRow, 3*place+1, 3*place+2, 3*place+3))
		arguments = append(arguments, event.account, fmt.Sprintf("%02dx%s", place, newID()), "["+string(event.message())+"]")
	}
	statement := fmt.Sprintf("%sSELECT * FROM (VALUES %s) AS events WHERE %s LIKE $%d RETURNING (%s)",
		insertInto, strings.Join(rows, ", "), sqlIdentity, len(arguments)+1, nameTable)
	return onlyValue(run(ctx, statement, append(arguments, identity)...))
}

// onlyValue returns the first column of the first row.
func onlyValue(rows [][]string, err error) (string, error) {
	if err != nil {
		return "", err
	} else if len(rows) == 0 {
		return "", sql.ErrNoRows
	}
	return rows[0][0], nil
}
