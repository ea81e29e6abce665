package onceward_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"onceward"
)

const secret = "whsec_aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"

type order struct{ Order int }

// signedByANode returns a webhook that the cluster has signed, as a receiver gets it from a polling endpoint.
func signedByANode(client *onceward.Client) onceward.Webhook {
	app := "/api/v1/app/" + newName()
	must(0, client.Call(ctx, http.MethodPost, "/api/v1/app", map[string]string{"name": "Ann", "uid": app[len("/api/v1/app/"):]}, nil))
	must(0, client.Call(ctx, http.MethodPost, app+"/endpoint", map[string]any{"uid": "feed", "polling": true, "secret": secret}, nil))
	must(client.Publish(ctx, app[len("/api/v1/app/"):], onceward.Event{Type: "order.paid", Payload: order{17}}))
	var page struct {
		Data []struct {
			Headers map[string]string
			Payload rawBody
		}
	}
	must(0, client.Call(ctx, http.MethodGet, app+"/poller/feed/consumer/c?wait_ms=30000", nil, &page))
	header := http.Header{}
	for name, value := range page.Data[0].Headers {
		header.Set(name, value)
	}
	return onceward.Webhook{Secrets: []string{"whsec_bbbb", secret}, Header: header, Body: page.Data[0].Payload}
}

type rawBody []byte

func (b *rawBody) UnmarshalJSON(text []byte) error {
	*b = append(*b, text...)
	return nil
}

func TestAWebhookIsHandledOnceButAgainAfterAFailure(t *testing.T) {
	client, sender := newClient(), newName()
	webhook, runs, news := signedByANode(client), atomic.Int32{}, atomic.Int32{}
	isNew, err := onceward.HandleWebhook(ctx, client, sender, webhook, func(context.Context, order) error { return io.EOF })
	same(t, []any{false, true}, isNew, errors.Is(err, io.EOF))
	func() {
		defer func() { same(t, []any{"crash"}, recover()) }()
		_, _ = onceward.HandleWebhook(ctx, client, sender, webhook, func(context.Context, order) error { panic("crash") })
	}()
	concurrently(8, func(int) {
		if must(onceward.HandleWebhook(ctx, client, sender, webhook, func(_ context.Context, event order) error {
			runs.Add(int32(event.Order))
			return nil
		})) {
			news.Add(1)
		}
	})
	same(t, []any{int32(17), int32(1)}, runs.Load(), news.Load())
}

func TestNoChangedWebhookIsVerified(t *testing.T) {
	signed := signedByANode(newClient())
	same(t, []any{signed.Header.Get("Webhook-Id")}, must(signed.Verify()))
	for name, change := range map[string]func(*onceward.Webhook){
		"body":         func(w *onceward.Webhook) { w.Body = append([]byte(" "), w.Body...) },
		"id":           func(w *onceward.Webhook) { w.Header.Set("Webhook-Id", "msg_other") },
		"time":         func(w *onceward.Webhook) { w.Header.Set("Webhook-Timestamp", "0"+w.Header.Get("Webhook-Timestamp")) },
		"secret":       func(w *onceward.Webhook) { w.Secrets = w.Secrets[:1] },
		"no signature": func(w *onceward.Webhook) { w.Header.Del("Webhook-Signature") },
		"a challenge":  func(w *onceward.Webhook) { w.Header.Set("Webhook-Challenge", "a") },
		"no headers":   func(w *onceward.Webhook) { w.Header = nil },
		// openssl has made this signature.
		"old": func(w *onceward.Webhook) {
			w.Body, w.Header = []byte("{}"), http.Header{"Svix-Id": {"m"}, "Svix-Timestamp": {"1"}, "Svix-Signature": {"v1,kWZM4cPn3Et/2y8tdeqL6VEMzC5ee7Xvg+z1t/xf4mE="}}
			if _, err := w.Verify(); err == nil || !strings.Contains(err.Error(), "signature is right") {
				t.Error(err)
			}
		},
	} {
		webhook := signed
		webhook.Header = signed.Header.Clone()
		change(&webhook)
		_, err := onceward.HandleWebhook(ctx, newClient(), newName(), webhook, func(context.Context, any) error { panic(name) })
		same(t, []any{name, true}, name, errors.Is(err, onceward.ErrUnverified))
	}
	// An unset variable must not give a key that anybody can sign with.
	for _, secrets := range [][]string{nil, {""}, {secret, "whsec_"}, {"not base64"}} {
		signed.Secrets = secrets
		_, err := signed.Verify()
		same(t, []any{true, false}, err != nil, errors.Is(err, onceward.ErrUnverified))
	}
}
