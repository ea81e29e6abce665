package onceward

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"unicode/utf8"
)

// The bounds of a node for the events of one completion.
const (
	eventsMax        = 16
	payloadsBytesMax = 1 << 20
	payloadDepthMax  = 128
)

var eventTypeName = regexp.MustCompile(`^[A-Za-z0-9_.-]{1,256}$`)

// A pendingEvent waits for the completion of its attempt.
type pendingEvent struct {
	eventType string
	payload   json.RawMessage
}

// checkAfter returns why a node would refuse the event, if it follows these others.
func (e pendingEvent) checkAfter(others []pendingEvent) error {
	size := len(e.payload)
	for _, other := range others {
		size += len(other.payload)
	}
	switch {
	case !eventTypeName.MatchString(e.eventType):
		return errors.New("its type must have 1 to 256 letters, digits, _, . and -")
	case !bytes.HasPrefix(e.payload, []byte("{")):
		return errors.New("its payload must give an object in JSON; pass encoded JSON as json.RawMessage")
	case !utf8.Valid(e.payload):
		return errors.New("its payload must be UTF-8")
	case depthOf(e.payload) > payloadDepthMax:
		return fmt.Errorf("its payload must be at most %d levels deep", payloadDepthMax)
	case size > payloadsBytesMax:
		return fmt.Errorf("the payloads of a request may have %d bytes in all, not %d", payloadsBytesMax, size)
	case len(others) >= eventsMax:
		return fmt.Errorf("a request may publish %d events", eventsMax)
	}
	return nil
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
