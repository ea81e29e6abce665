package oncewardpgx

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"onceward"
)

// PublishTx is [onceward.Client.PublishTx] for a transaction or a savepoint of pgx. The event is sent if and only if that
// commits. The client's Config.Database must be the transaction's pool, unless tx belongs to the receipt in ctx.
func PublishTx(ctx context.Context, client *onceward.Client, tx pgx.Tx, app string, event onceward.Event) (string, error) {
	if tx == nil {
		return "", errors.New("onceward: PublishTx needs an open transaction, not nil: pass the result of Begin")
	}
	return client.PublishDriverTx(ctx, appTx{tx}, app, event)
}

type appTx struct {
	tx pgx.Tx
}

func (t appTx) Query(ctx context.Context, statement string, arguments ...any) ([][]string, error) {
	return queryTexts(ctx, t.tx, statement, arguments)
}

func (t appTx) IsPartOf(receipt onceward.Transaction) bool {
	own, ok := receipt.(*transaction)
	return ok && own.tx.Conn() == t.tx.Conn()
}
