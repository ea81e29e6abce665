package transport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// roundsMax is how often a check is sent to each URL.
const roundsMax = 3

// electionWait is how long a check is repeated while nodes wait for a leader. It is a policy's default timeout_ms, which
// outlasts an election.
const electionWait = 2 * time.Second

// The pauses between two looks at the probes double from the first to the longest.
const (
	lookFirst = 2 * time.Millisecond
	lookMax   = 250 * time.Millisecond
)

// ErrOutage means that every URL is down.
var ErrOutage = errors.New("no node responds")

// Decide sends the check of a middleware, and waits for each node for the timeout. A check that fails proves no outage,
// so the error is [ErrOutage] only if probes confirm it. Any other error means overload.
//
// The check is repeated if a node has lost its leader in the middle of it (504), or has waited in vain for one. A node without
// a majority doesn't wait.
func (t *Transport) Decide(ctx context.Context, call *Call, timeout time.Duration) (*Response, error) {
	signs, reason, began := t.signsOfLife(), "", time.Now()
	for round := range roundsMax {
		var denial *Response
		first, isBusy, isPauseAsked, mayBeElecting := t.firstNode(call), false, false, false
		for step := range t.nodes {
			index := (first + step) % len(t.nodes)
			if t.nodes[index].health.isKnownSilent(timeout) {
				reason = t.nodes[index].name + " is silent"
				continue
			}
			sent := time.Now()
			response, failed := t.try(ctx, call, index, timeout)
			mayBeElecting = mayBeElecting || (failed == nil && (response.Status == http.StatusGatewayTimeout || time.Since(sent) >= timeout/2))
			switch {
			case failed == nil && response.Status < 500:
				return response, nil
			case failed == nil && bytes.Contains(response.Body, []byte(`"results"`)):
				// A policy denies without a quorum. Another node may still reach one.
				denial = response
			case failed == nil:
				isBusy, reason = true, failureOfStatus(response).reason
			case failed.cause == queueFull || failed.cause == noToken || failed.cause == abandoned:
				return nil, errors.New(failed.reason)
			case !isBusy:
				isPauseAsked, reason = isPauseAsked || failed.retryAfter > 0, failed.reason
			}
		}
		if mayBeElecting && round+1 < roundsMax && time.Since(began) < electionWait {
			continue
		}
		if denial != nil {
			return denial, nil
		}
		if isBusy {
			break
		}
		if err := t.awaitOutage(ctx, signs); err != nil {
			return nil, err
		}
		if isPauseAsked {
			break
		}
	}
	return nil, errors.New(reason)
}

// signsOfLife changes with all that speaks against an outage: a response of a node, or a failure of this process.
func (t *Transport) signsOfLife() (sum uint64) {
	for _, node := range t.nodes {
		sum += node.health.responses.Load() + node.health.ownFailures.Load()
	}
	return sum
}

// awaitOutage returns [ErrOutage] once every URL is down, and nil as soon as the signs of life change.
func (t *Transport) awaitOutage(ctx context.Context, signs uint64) error {
	for pause := lookFirst; t.signsOfLife() == signs; pause = min(2*pause, lookMax) {
		var reasons []string
		for _, node := range t.nodes {
			if reason, isDown := node.health.down(); isDown {
				reasons = append(reasons, node.name+": "+reason)
			} else {
				node.startProbes()
			}
		}
		if len(reasons) == len(t.nodes) {
			return fmt.Errorf("%w: %s", ErrOutage, strings.Join(reasons, "; "))
		}
		if !Sleep(ctx, pause) {
			return ctx.Err()
		}
	}
	return nil
}
