package onceward

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"reflect"
)

var errNoDatabase = errors.New("set Config.Database to the transaction's pool, from which the event is sent. " +
	"Only a receipt's transaction needs none, if you pass the receipt's context")

// SQLTx is a [*sql.Tx], or a type that has one in its field Tx, like a *sqlx.Tx or the Statement.ConnPool of a
// transaction in GORM.
type SQLTx interface {
	QueryContext(ctx context.Context, statement string, arguments ...any) (*sql.Rows, error)
}

// PublishTx inserts an event in your transaction, so it is sent if and only if that commits. It returns the event's ID, and
// calls no node. app is the id or uid of an application, which is created if need be. For pgx, see the module onceward/pgx.
//
// The transaction must belong to [Config.Database], unless it is that of the receipt in ctx. Otherwise, or if a node
// would refuse the event, PublishTx returns an error and leaves the transaction as it is.
func (c *Client) PublishTx(ctx context.Context, tx SQLTx, app string, event Event) (string, error) {
	inner := sqlTxIn(tx)
	if inner == nil {
		return "", notPublished(event.Type, fmt.Errorf("PublishTx needs an open transaction, not this %T: pass a *sql.Tx, a *sqlx.Tx, "+
			"or tx.Statement.ConnPool inside GORM's Transaction", tx))
	}
	return c.PublishDriverTx(ctx, sqlTransaction{inner}, app, event)
}

// sqlTxIn returns nil if value is no [SQLTx] as that is described.
func sqlTxIn(value any) *sql.Tx {
	if tx, ok := value.(*sql.Tx); ok {
		return tx
	}
	if wrapper := reflect.Indirect(reflect.ValueOf(value)); wrapper.Kind() == reflect.Struct {
		if field, ok := wrapper.Type().FieldByName("Tx"); ok {
			if inner, err := wrapper.FieldByIndexErr(field.Index); err == nil && inner.CanInterface() {
				return sqlTxIn(inner.Interface())
			}
		}
	}
	return nil
}

// A DriverTx is a transaction or a savepoint that the app has from the library of a [Driver].
type DriverTx interface {
	// Query is like that of a [Transaction].
	Query(ctx context.Context, statement string, arguments ...any) ([][]string, error)
	// IsPartOf returns whether this is the receipt's transaction, or a savepoint in it.
	IsPartOf(receipt Transaction) bool
}

// PublishDriverTx is [Client.PublishTx] for the PublishTx function of a [Driver].
func (c *Client) PublishDriverTx(ctx context.Context, tx DriverTx, app string, event Event) (string, error) {
	database := c.database
	receipt, _ := ctx.Value(bindingKey{}).(*binding)
	isInReceipt := receipt != nil && tx.IsPartOf(receipt.held.tx)
	if isInReceipt {
		database = receipt.held.database
	} else if database == nil {
		return "", notPublished(event.Type, errNoDatabase)
	}
	pending, err := newPendingEvent(app, event.Type, cmp.Or(event.ID, newID()), event.Payload)
	if err != nil {
		return "", notPublished(event.Type, err)
	}
	var name string
	if isInReceipt {
		name, err = insertEvents(ctx, tx.Query, anyDatabase, pending)
	} else {
		name, err = c.insertInOwnDatabase(ctx, tx.Query, pending)
	}
	if err != nil {
		return "", notPublished(event.Type, err)
	}
	c.senderOf(table{database, name}).noteInsert()
	if isInReceipt {
		receipt.held.tables.Store(table{database, name}, nil)
	}
	return pending.id, nil
}
