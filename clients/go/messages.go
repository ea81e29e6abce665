package onceward

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"onceward/internal/transport"
)

// The bounds of a node for one call of /v1/messages.
const (
	messagesMax      = 1000
	messagesBytesMax = 2<<20 + 512<<10
)

var (
	errNodesTooOld = errors.New("onceward: the nodes lack POST /v1/messages, and must be upgraded")
	// errMessageLeft means that the call has worked, but that some of its accounts must wait.
	errMessageLeft = fmt.Errorf("%w: a message must be sent again", ErrUnavailable)
)

// A message is a stored event on its way to the cluster.
type message struct {
	account string
	text    json.RawMessage
	// isInReceipt says that its id is random. After a conflict, it is published, with its numbers written differently.
	isInReceipt bool
	// postMessages sets one of these if the cluster has decided about the message.
	isPublished bool
	refusal     error
}

// postMessages publishes the messages in their order. It returns an error unless each is then published or refused.
func (c *Client) postMessages(ctx context.Context, messages []*message) error {
	if len(messages) == 0 {
		return nil
	}
	var response struct{ Results []json.RawMessage }
	var err error
	body := bodyOf(messages)
	isSplit := len(messages) > 1 && (len(messages) > messagesMax || len(body) > messagesBytesMax)
	if !isSplit {
		call := &transport.Call{Method: http.MethodPost, Path: "/v1/messages", Topic: messages[0].account, Body: body}
		err = c.expect(ctx, call, c.deadline, &response)
		isSplit = refusalIn(err).Status == http.StatusBadRequest || refusalIn(err).Status == http.StatusRequestEntityTooLarge
	}
	switch half := len(messages) / 2; {
	case isSplit && half == 0:
		messages[0].refusal = err
		return nil
	case isSplit:
		// The second half must not overtake what the first has left.
		if err := c.postMessages(ctx, messages[:half]); err != nil {
			return err
		}
		return c.postMessages(ctx, messages[half:])
	case refusalIn(err).Status == http.StatusNotFound:
		return errNodesTooOld
	case err != nil:
		return err
	case len(response.Results) != len(messages):
		return fmt.Errorf("onceward: %d messages have got %d results", len(messages), len(response.Results))
	}
	for index, result := range response.Results {
		err = cmp.Or(err, messages[index].settle(result))
	}
	return err
}

// bodyOf leaves each text as it is stored, because the cluster compares the payloads of a repeated eventId.
func bodyOf(messages []*message) []byte {
	body := []byte(`{"messages":[`)
	for _, message := range messages {
		account, _ := marshal(message.account)
		body = fmt.Appendf(body, `{"account":%s,%s,`, account, message.text[1:])
	}
	return append(body[:len(body)-1], "]}"...)
}

// settle takes the message's result, and returns an error if it must be sent again.
func (m *message) settle(text json.RawMessage) error {
	var result Error
	// A result that can't be read has no status.
	_ = json.Unmarshal(text, &result)
	switch {
	case result.Status == http.StatusAccepted || (m.isInReceipt && result.Code == CodeConflict):
		m.isPublished = true
	case result.Status/100 == 4 && result.Status != http.StatusTooManyRequests:
		m.refusal = &result
	default:
		return fmt.Errorf("%w: one for %q has got %.300s", errMessageLeft, m.account, text)
	}
	return nil
}

// messagesIn reads the column unsent.
func messagesIn(account, unsent string) (messages []*message, err error) {
	var texts []json.RawMessage
	if err := json.Unmarshal([]byte(unsent), &texts); err != nil {
		return nil, err
	}
	for _, text := range texts {
		messages = append(messages, &message{account: account, text: text})
	}
	return messages, nil
}

func (c *Client) logRefusal(ctx context.Context, account, key string, err error) {
	c.log().ErrorContext(ctx, "onceward: an event is not published, and each sweep tries it again", "account", account, "key", key, "error", err)
}
