package onceward

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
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

// Publish returns the id of the event's message, once the cluster has stored it. app is the id or uid of an application.
func (c *Client) Publish(ctx context.Context, app string, event Event) (string, error) {
	if event.ID == "" {
		event.ID = newID()
	}
	message, err := event.encode()
	if err != nil {
		return "", err
	}
	return c.publish(ctx, app, message)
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

func (c *Client) publish(ctx context.Context, app string, message json.RawMessage) (string, error) {
	var stored struct{ ID string }
	err := c.expect(ctx, post(transport.Other, "/api/v1/app/"+url.PathEscape(app)+"/msg", app, message), c.deadline, &stored)
	return stored.ID, err
}

// withApplication runs a step that publishes. If that is the account's first message, it creates the application, and
// runs the step again.
func (c *Client) withApplication(ctx context.Context, account string, step func() error) error {
	if err := step(); refusalIn(err).Status != http.StatusNotFound {
		return err
	}
	create := post(transport.Other, "/api/v1/app?get_if_exists=true", "", map[string]string{"name": account, "uid": account})
	if err := c.expect(ctx, create, c.deadline, nil); err != nil {
		return err
	}
	return step()
}
