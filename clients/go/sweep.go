package onceward

import (
	"context"
	"database/sql"
	"encoding/json"
	"net/http"
	"strings"
)

// Swept says what a sweep has done.
type Swept struct {
	Published int `json:"published"`
	// Refused counts the events that stay for the next sweep. Each is logged.
	Refused int `json:"refused"`
	// Deleted counts the receipts that had expired.
	Deleted int `json:"deleted"`
}

// Sweep publishes the events that crashed attempts have left in their receipts, and deletes expired receipts. The
// client does that every minute for each Database of its receipts. Call it yourself only if your process doesn't run
// between requests. Sweeps may run concurrently, also in other languages.
func (c *Client) Sweep(ctx context.Context, database *sql.DB) (swept Swept, err error) {
	for last := (unsentRow{}); ; {
		rows, err := unsentAfter(ctx, database, last)
		if err != nil {
			return swept, err
		} else if len(rows) == 0 {
			break
		}
		for _, last = range rows {
			if err := c.sweepRow(ctx, database, last, &swept); err != nil {
				return swept, err
			}
		}
	}
	for count := int64(1); count > 0 && err == nil; swept.Deleted += int(count) {
		count, err = execApart(ctx, database, deleteExpired)
	}
	return swept, err
}

type unsentRow struct {
	scope, account, key string
	unsent              sql.NullString
}

func unsentAfter(ctx context.Context, database *sql.DB, last unsentRow) (found []unsentRow, err error) {
	err = apart(ctx, database, func(tx *sql.Tx) error {
		rows, err := tx.QueryContext(ctx, listUnsent, last.scope, last.account, last.key)
		if err != nil {
			return err
		}
		defer rows.Close()
		for rows.Next() {
			if err := rows.Scan(&last.scope, &last.account, &last.key, &last.unsent); err != nil {
				return err
			}
			found = append(found, last)
		}
		return rows.Err()
	})
	return found, err
}

func (c *Client) sweepRow(ctx context.Context, database *sql.DB, row unsentRow, swept *Swept) error {
	refuse := func(err error) {
		c.log().ErrorContext(ctx, "onceward: an event of a receipt is not published", "account", row.account, "key", row.key, "error", err)
		swept.Refused++
	}
	events, err := decodeEvents(row.unsent)
	if err != nil {
		refuse(err)
		return nil
	}
	var left []json.RawMessage
	for _, event := range events {
		_, err := c.publish(ctx, row.account, withApplication(event, row.account))
		// Only this event has its id. A client in another language may have written its numbers differently.
		if refusal := refusalIn(err); err == nil || (refusal.Status == http.StatusConflict && strings.Contains(refusal.Detail, "eventId")) {
			swept.Published++
		} else if refusal.Status == 0 {
			return err
		} else {
			refuse(err)
			left = append(left, event)
		}
	}
	_, err = execApart(ctx, database, markSentUnlessLocked, row.scope, row.account, row.key, row.unsent, encodeEvents(left))
	return err
}

// apart runs statements in a transaction of their own, which makes no serializable transaction of the app fail.
func apart(ctx context.Context, database *sql.DB, statements func(*sql.Tx) error) error {
	tx, err := database.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	if err != nil {
		return err
	}
	if err := statements(tx); err != nil {
		_ = tx.Rollback()
		return err
	}
	return tx.Commit()
}

// execApart returns the number of rows that the statement has changed.
func execApart(ctx context.Context, database *sql.DB, statement string, values ...any) (count int64, err error) {
	err = apart(ctx, database, func(tx *sql.Tx) error {
		count, err = rowsAffected(tx.ExecContext(ctx, statement, values...))
		return err
	})
	return count, err
}

func rowsAffected(result sql.Result, err error) (int64, error) {
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}
