package onceward

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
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
func (c *Client) Sweep(ctx context.Context, database Database) (Swept, error) {
	driver, err := driverOf(database)
	if err != nil {
		return Swept{}, fmt.Errorf("onceward: %w", err)
	} else if driver == nil {
		return Swept{}, errors.New("onceward: Sweep needs a database")
	}
	return c.sweep(ctx, driver)
}

func (c *Client) sweep(ctx context.Context, database Driver) (swept Swept, err error) {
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
		count, err = execAlone(ctx, database, deleteExpired)
	}
	return swept, err
}

type unsentRow struct {
	scope, account, key, unsent string
}

func unsentAfter(ctx context.Context, database Driver, last unsentRow) (found []unsentRow, err error) {
	err = inOwnTransaction(ctx, database, func(tx Transaction) error {
		rows, err := tx.Query(ctx, listUnsent, last.scope, last.account, last.key)
		for _, row := range rows {
			found = append(found, unsentRow{row[0], row[1], row[2], row[3]})
		}
		return err
	})
	return found, err
}

func (c *Client) sweepRow(ctx context.Context, database Driver, row unsentRow, swept *Swept) error {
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
	_, err = execAlone(ctx, database, markSentUnlessLocked, row.scope, row.account, row.key, row.unsent, orNull(encodeEvents(left)))
	return err
}

// inOwnTransaction runs statements in a transaction that makes no serializable transaction of the app fail.
func inOwnTransaction(ctx context.Context, database Driver, statements func(Transaction) error) error {
	tx, err := database.BeginTransaction(ctx, sql.LevelReadCommitted)
	if err != nil {
		return err
	}
	if err := statements(tx); err != nil {
		_ = tx.Rollback(ctx)
		return err
	}
	return tx.Commit(ctx)
}

// execAlone returns the number of rows that the statement has changed.
func execAlone(ctx context.Context, database Driver, statement string, arguments ...any) (count int64, err error) {
	err = inOwnTransaction(ctx, database, func(tx Transaction) error {
		count, err = tx.Exec(ctx, statement, arguments...)
		return err
	})
	return count, err
}
