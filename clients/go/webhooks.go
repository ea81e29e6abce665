package onceward

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// webhookTolerance is how far the time of a signature may be from this clock, as Standard Webhooks recommends.
	webhookTolerance = 5 * time.Minute
	// People can make a sender repeat a webhook for weeks.
	webhookTTL = 30 * day
)

// ErrUnverified means that a webhook is not signed with any of the secrets, or is too old. Respond with 401.
var ErrUnverified = errors.New("onceward: the webhook is not verified")

// A Webhook is a request that is signed as https://www.standardwebhooks.com describes, like those of Onceward and Svix.
type Webhook struct {
	// Secrets are like "whsec_…". During a rotation, there are two.
	Secrets []string
	Header  http.Header
	// Body has the bytes of the request as they have arrived.
	Body []byte
	// RenewFor is how long a handler that hangs keeps the sender's retries from running. The default is ten minutes.
	RenewFor time.Duration
}

// EventType returns the type of the event, like "payment.created", or "" if the sender is not Onceward. It comes from a header
// that the signature doesn't cover, so let a field of the payload decide whatever must not be forged.
func (w Webhook) EventType() string {
	return w.Header.Get("Onceward-Event-Type")
}

// Verify checks the signature and its time, and returns the id that all copies of the webhook share.
func (w Webhook) Verify() (id string, err error) {
	if len(w.Secrets) == 0 {
		return "", errors.New("onceward: a Webhook needs at least one of Secrets")
	}
	if w.Header.Get("Webhook-Challenge") != "" {
		return "", fmt.Errorf("%w: it has a webhook-challenge, so it is no event; respond to that first", ErrUnverified)
	}
	prefix := "Webhook-"
	if w.Header.Get("Webhook-Id") == "" {
		prefix = "Svix-"
	}
	id, timestamp := w.Header.Get(prefix+"Id"), w.Header.Get(prefix+"Timestamp")
	signatures, isSigned := strings.Fields(w.Header.Get(prefix+"Signature")), false
	for _, secret := range w.Secrets {
		key, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(strings.TrimPrefix(strings.TrimSpace(secret), "whsec_"), "="))
		if err != nil || len(key) == 0 {
			return "", errors.New("onceward: each of Secrets must be base64, with or without whsec_ before it")
		}
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(id + "." + timestamp + "."))
		mac.Write(w.Body)
		expected := []byte("v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil)))
		isSigned = isSigned || slices.ContainsFunc(signatures, func(given string) bool { return hmac.Equal([]byte(given), expected) })
	}
	switch seconds, err := strconv.ParseInt(timestamp, 10, 64); {
	case id == "" || len(signatures) == 0 || err != nil:
		return "", fmt.Errorf("%w: it lacks webhook-id, webhook-timestamp or webhook-signature", ErrUnverified)
	case !isSigned:
		return "", fmt.Errorf("%w: its signature doesn't fit the secret", ErrUnverified)
	case time.Since(time.Unix(seconds, 0)).Abs() > webhookTolerance:
		return "", fmt.Errorf("%w: its signature is right, but its time is more than five minutes from this clock", ErrUnverified)
	}
	return id, nil
}

// HandleWebhook verifies a webhook, and calls the handler with its JSON once for its id. It returns whether this call has
// run the handler to success. The ids of each sender are kept for 30 days.
//
// A copy that comes while the handler runs waits for it. If the handler fails or panics, or if the process dies, the
// sender's retry runs it again. So respond with an error status whenever the error is not nil.
func HandleWebhook[T any](ctx context.Context, client *Client, sender string, webhook Webhook, handler func(context.Context, T) error) (isNew bool, err error) {
	id, err := webhook.Verify()
	if err != nil {
		return false, err
	}
	var event T
	if err := json.Unmarshal(webhook.Body, &event); err != nil {
		return false, fmt.Errorf("onceward: the webhook's body is no %T: %w", event, err)
	}
	options := OnceOptions{TTL: webhookTTL, OnLeaseExpiry: Takeover, RenewFor: cmp.Or(webhook.RenewFor, renewMax)}
	_, err = OnceWith(ctx, client, sender, id, options, func(ctx context.Context) (any, error) {
		err := handler(ctx, event)
		isNew = err == nil
		return nil, NotDone(err)
	})
	return isNew, err
}
