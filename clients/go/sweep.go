package onceward

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"
)

// Swept says what a sweep has done.
type Swept struct {
	Published int `json:"published"`
	// Refused counts the events that stay for the next sweep. Each is logged.
	Refused int `json:"refused"`
	// Deleted counts the receipts that had expired.
	Deleted int `json:"deleted"`
}

// Sweep publishes the unsent events of the table in the database's search_path, and deletes its expired receipts. The
// client does that every minute for each Database in its options. Call it yourself only if your process doesn't run
// between requests. Sweeps may run concurrently, also in other languages.
func (c *Client) Sweep(ctx context.Context, database Database) (Swept, error) {
	table, err := tableOf(database, "Sweep")
	if err != nil {
		return Swept{}, err
	}
	events := round{client: c, table: table}
	err = events.run(ctx)
	swept := Swept{Published: events.published}
	err = cmp.Or(err, c.sweepReceipts(ctx, table, &swept))
	return swept, err
}

// UnsentAge returns how long the oldest unsent event has waited in the table in the database's search_path, in whole
// seconds. Refused events count too. Without any, it returns 0. It calls no node.
func (c *Client) UnsentAge(ctx context.Context, database Database) (time.Duration, error) {
	table, err := tableOf(database, "UnsentAge")
	if err != nil {
		return 0, err
	}
	text, err := onlyValue(table.query(ctx, readUnsentAge))
	if err != nil {
		return 0, err
	}
	seconds, err := strconv.ParseInt(text, 10, 64)
	return time.Duration(seconds) * time.Second, err
}

func tableOf(database Database, caller string) (table, error) {
	driver, err := driverOf(database)
	if err != nil {
		return table{}, fmt.Errorf("onceward: %w", err)
	} else if driver == nil {
		return table{}, errors.New("onceward: " + caller + " needs a database")
	}
	return table{database: driver}, nil
}

// sweepReceipts is the part of a sweep that follows its round. It deletes what has expired even while the cluster is down.
func (c *Client) sweepReceipts(ctx context.Context, table table, swept *Swept) (err error) {
	failure := c.publishOtherRows(ctx, table, swept)
	for count := int64(1); count > 0 && err == nil; swept.Deleted += int(count) {
		count, err = table.exec(ctx, deleteExpired)
	}
	return cmp.Or(failure, err)
}

// publishOtherRows publishes what no round does: refused events, and those that version 0.8.0 has stored in a receipt's own row.
func (c *Client) publishOtherRows(ctx context.Context, table table, swept *Swept) (left error) {
	for last := []string{"", "", ""}; ; {
		rows, err := table.query(ctx, listUnsent, last[0], last[1], last[2])
		if err != nil || len(rows) == 0 {
			return cmp.Or(err, left)
		}
		if err = c.publishRows(ctx, table, rows, swept); err != nil && !errors.Is(err, errMessageLeft) {
			return err
		}
		last, left = rows[len(rows)-1], cmp.Or(left, err)
	}
}

// publishRows takes rows of listUnsent.
func (c *Client) publishRows(ctx context.Context, table table, rows [][]string, swept *Swept) error {
	refuse := func(row []string, err error) {
		c.logRefusal(ctx, row[1], row[2], err)
		swept.Refused++
	}
	var posted []*message
	messages := make([][]*message, len(rows))
	for index, row := range rows {
		found, err := messagesIn(row[1], row[3])
		if err != nil {
			refuse(row, err)
			continue
		}
		for _, message := range found {
			message.isInReceipt = row[0] != "onceward:refused"
		}
		// Unlike that of a row that can't be read, this list is never nil.
		messages[index], posted = append([]*message{}, found...), append(posted, found...)
	}
	failure := c.postMessages(ctx, posted)
	for index, row := range rows {
		var left []json.RawMessage
		for _, message := range messages[index] {
			if message.isPublished {
				swept.Published++
			} else if left = append(left, message.text); message.refusal != nil {
				refuse(row, message.refusal)
			}
		}
		if messages[index] == nil || (len(left) > 0 && len(left) == len(messages[index])) {
			continue
		}
		if _, err := table.exec(ctx, markSentUnlessLocked, row[0], row[1], row[2], row[3], unsentOf(left)); err != nil {
			return err
		}
	}
	return failure
}

// unsentOf returns the value of the column unsent, which is NULL without events.
func unsentOf(events []json.RawMessage) any {
	if len(events) == 0 {
		return nil
	}
	encoded, _ := marshal(events)
	return string(encoded)
}
