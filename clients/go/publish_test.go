package onceward_test

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"onceward"
)

func TestPublishCreatesAMissingApplicationAndFindsOneByItsID(t *testing.T) {
	client, account := newClient(), newName()
	must(client.Publish(ctx, account, onceward.Event{Type: "first", Payload: struct{}{}}))
	var app struct{ ID string }
	must(0, client.Call(ctx, http.MethodGet, "/api/v1/app/"+account, nil, &app))
	must(client.Publish(ctx, app.ID, onceward.Event{Type: "second", Payload: struct{}{}}))
	same(t, []any{"[{second} {first}]"}, eventsOf(account))
}

func TestPublishTxRefusesWhatIsNoTransaction(t *testing.T) {
	type wrapper struct{ *sql.Tx }
	for _, tx := range []onceward.SQLTx{nil, (*sql.Tx)(nil), &sql.DB{}, &sql.Conn{}, wrapper{}, (*wrapper)(nil)} {
		_, err := newClient().PublishTx(ctx, tx, "ann", onceward.Event{Type: "paid", Payload: struct{}{}})
		if !strings.Contains(fmt.Sprint(err), "pass a *sql.Tx") {
			t.Errorf("%T: got %v", tx, err)
		}
	}
}

func TestWithoutADatabaseAnAttemptPublishesOnlyToItsAccount(t *testing.T) {
	client, _ := loggingClient()
	account, other := newName(), newName()
	refusal := must(onceward.Once(ctx, client, account, "k", func(ctx context.Context) (string, error) {
		attempt := onceward.AttemptOf(ctx)
		return fmt.Sprint(attempt.PublishTo(other, "sold", struct{}{})), attempt.PublishTo(account, "paid", struct{}{})
	}))
	same(t, []any{true, "[{paid}]", "[]"}, strings.Contains(refusal, "needs the option Database"), eventsOf(account), eventsOf(other))
}

func TestAWebhookTellsTheTypeOfItsEvent(t *testing.T) {
	same(t, []any{"order.paid", ""}, signedByANode(newClient()).EventType(), onceward.Webhook{}.EventType())
}
