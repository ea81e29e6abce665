package onceward

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// The bounds of a node for the events of one completion. Those of the size and the depth also hold for a single event.
const (
	eventsMax        = 16
	payloadsBytesMax = 1 << 20
	payloadDepthMax  = 128
	accountBytesMax  = 255
)

// eventName matches the type or the id of an event.
var eventName = regexp.MustCompile(`^[A-Za-z0-9_.-]{1,256}$`)

// A pendingEvent waits for the completion of its attempt, or for its INSERT.
type pendingEvent struct {
	account, eventType string
	// id is empty if the event travels with a completion, which takes effect only once.
	id      string
	payload json.RawMessage
}

// newPendingEvent returns an error if a node would refuse the event.
func newPendingEvent(account, eventType, id string, payload any) (pendingEvent, error) {
	encoded, err := marshal(payload)
	switch {
	case err != nil:
	case account == "" || len(account) > accountBytesMax || !utf8.ValidString(account) || strings.ContainsFunc(account, unicode.IsControl):
		err = fmt.Errorf("its recipient must be 1 to %d bytes of UTF-8 without control characters, not %.300q", accountBytesMax, account)
	case !eventName.MatchString(eventType):
		err = errors.New("its type must have 1 to 256 letters, digits, _, . and -")
	case id != "" && !eventName.MatchString(id):
		err = errors.New("its ID must have 1 to 256 letters, digits, _, . and -")
	case !bytes.HasPrefix(encoded, []byte("{")):
		err = errors.New("its payload must give an object in JSON; pass encoded JSON as json.RawMessage")
	case !utf8.Valid(encoded):
		err = errors.New("its payload must be UTF-8")
	case depthOf(encoded) > payloadDepthMax:
		err = fmt.Errorf("its payload must be at most %d levels deep", payloadDepthMax)
	case len(encoded) > payloadsBytesMax:
		err = fmt.Errorf("its payload may have %d bytes, not %d", payloadsBytesMax, len(encoded))
	}
	return pendingEvent{account, eventType, id, encoded}, err
}

// checkAfter returns why an attempt can't have the event, if it has these others.
func (e pendingEvent) checkAfter(others []pendingEvent) error {
	size := len(e.payload)
	for _, other := range others {
		size += len(other.payload)
	}
	switch {
	case size > payloadsBytesMax:
		return fmt.Errorf("the payloads of a request may have %d bytes in all, not %d", payloadsBytesMax, size)
	case len(others) >= eventsMax:
		return fmt.Errorf("a request may publish %d events", eventsMax)
	}
	return nil
}

func (e pendingEvent) message() json.RawMessage {
	// newPendingEvent has checked all that could fail.
	message, _ := Event{Type: e.eventType, ID: e.id, Payload: e.payload}.encode()
	return message
}

func notPublished(eventType string, err error) error {
	return fmt.Errorf("onceward: the event %.300q is not published: %w", eventType, err)
}

// depthOf returns how deeply the objects and lists of valid JSON are nested.
func depthOf(text []byte) (deepest int) {
	depth, isInString := 0, false
	for at := 0; at < len(text); at++ {
		switch char := text[at]; {
		case char == '\\':
			at++
		case char == '"':
			isInString = !isInString
		case isInString:
		case char == '{' || char == '[':
			depth++
			deepest = max(deepest, depth)
		case char == '}' || char == ']':
			depth--
		}
	}
	return deepest
}
