package onceward

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

var errOtherDatabase = errors.New("its transaction belongs to another database than Config.Database, from which events are " +
	"sent. Use a client for each database")

// ownDatabase finds out whether a transaction belongs to Config.Database, by the results of identifyDatabase.
type ownDatabase struct {
	// confirmed is the identity that the pool has last reported.
	confirmed atomic.Value
	// checks has a *databaseCheck for each identity that is confirmed, or that the pool is being asked about.
	checks sync.Map
}

type databaseCheck struct {
	// over ends with the pool's answer, or after a time, because its last connection may be that of the waiting transaction.
	over    context.Context
	isOther atomic.Bool
}

// insertInOwnDatabase is insertEvents for a transaction that must belong to Config.Database.
func (c *Client) insertInOwnDatabase(ctx context.Context, run query, event pendingEvent) (tableName string, err error) {
	if identity, ok := c.ownDatabase.confirmed.Load().(string); ok {
		if tableName, err = insertEvents(ctx, run, identity, event); !errors.Is(err, sql.ErrNoRows) {
			return tableName, err
		}
	}
	identity, err := onlyValue(run(ctx, identifyDatabase))
	if err != nil {
		return "", err
	}
	check := c.checkDatabase(identity)
	select {
	case <-check.over.Done():
	case <-ctx.Done():
		return "", ctx.Err()
	}
	if check.isOther.Load() {
		return "", errOtherDatabase
	}
	return insertEvents(ctx, run, identity, event)
}

func (c *Client) checkDatabase(identity string) *databaseCheck {
	over, end := context.WithTimeout(context.Background(), max(c.deadline/10, 500*time.Millisecond))
	check := &databaseCheck{over: over}
	confirmed, isKnown := c.ownDatabase.confirmed.Load().(string)
	check.isOther.Store(isKnown && confirmed[:md5Digits] != identity[:md5Digits])
	if running, ok := c.ownDatabase.checks.LoadOrStore(identity, check); ok {
		end()
		return running.(*databaseCheck)
	}
	go func() {
		defer end()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		own, err := onlyValue(table{database: c.database}.query(ctx, identifyDatabase))
		if err == nil {
			c.ownDatabase.confirmed.Store(own)
			check.isOther.Store(own != identity)
		}
		if own != identity {
			c.ownDatabase.checks.Delete(identity)
		}
	}()
	return check
}
