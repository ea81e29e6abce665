package onceward

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"

	"onceward/internal/transport"
)

// An Event is sent as a webhook to the endpoints of an application.
type Event struct {
	// Type is like "payment.created".
	Type string
	// Payload is encoded as JSON, and must give an object.
	Payload any
	// ID makes the event single: if you publish it again, you get the first message. The default is random, which covers
	// only the retries of one call.
	ID string
}

// Publish returns the id of the event's message, once the cluster has stored it. app is the id or uid of an application,
// which is created if need be. To publish together with a write to your database, use [Client.PublishTx].
func (c *Client) Publish(ctx context.Context, app string, event Event) (string, error) {
	if event.ID == "" {
		event.ID = newID()
	}
	message, err := event.encode()
	if err != nil {
		return "", err
	}
	var stored struct{ ID string }
	call := post(transport.Other, "/api/v1/app/"+url.PathEscape(app)+"/msg", app, withApplication(message, app))
	err = c.expect(ctx, call, c.deadline, &stored)
	return stored.ID, err
}

func (e Event) encode() (json.RawMessage, error) {
	if err := checkText("eventId", e.ID); err != nil {
		return nil, err
	}
	message, err := marshal(struct {
		Type    string `json:"eventType"`
		ID      string `json:"eventId,omitempty"`
		Payload any    `json:"payload"`
	}{e.Type, e.ID, e.Payload})
	if err != nil {
		return nil, fmt.Errorf("onceward: the payload of %q: %w", e.Type, err)
	}
	return message, nil
}

// withApplication makes a message create the account's application, if that doesn't exist.
func withApplication(message json.RawMessage, account string) json.RawMessage {
	var members map[string]json.RawMessage
	if json.Unmarshal(message, &members) != nil || members == nil {
		// The node says what is wrong with it.
		return message
	}
	members["application"], _ = marshal(map[string]string{"name": account, "uid": account})
	message, _ = marshal(members)
	return message
}
