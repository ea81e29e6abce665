package onceward

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"onceward/internal/transport"
)

const (
	// renewMax is how long the lease of a handler is renewed. After that, the key of one that hangs follows OnLeaseExpiry.
	renewMax = 10 * time.Minute
	// A completion of more than batchedBytesMax travels alone, and a longer text is sent raw.
	batchedBytesMax = 16 << 10
	// After a proxy or a mock has refused a raw body, bodies are sent in JSON for retryRawAfter.
	retryRawAfter = time.Minute
)

// A heldKey is an idempotency key that an attempt holds.
//
// A key must not stay held for work that never began, and work that is done must be recorded. So its steps ignore the
// cancellation of their caller, and go on in the background if their deadline passes.
type heldKey struct {
	claim
	client *Client
	// ctx has the values of the caller's context, and never ends.
	ctx   context.Context
	token int64
	// tx is the open transaction of the receipt, if the claim has a database.
	tx Transaction
	// isKeyless is true if the request has no key, so that only tx is held.
	isKeyless bool
	// tables has a key for each table into which tx has inserted an event.
	tables sync.Map
	// abortCause says why tx was rolled back while its work still ran.
	abortCause atomic.Pointer[error]
	// extending is locked while an extension of the lease is on its way, so that none overtakes another.
	extending sync.Mutex
}

// An outcome is what an attempt completes its key with.
type outcome struct {
	response storedResponse
	events   []pendingEvent
}

// renew keeps the lease until the returned function is called. After limit, it lets the lease end and rolls the receipt
// back. Without a limit, long work only causes a warning.
func (h *heldKey) renew(limit time.Duration) (stop func()) {
	began, hasWarned := time.Now(), false
	return keepRenewing(h.ctx, h.lease, func(ctx context.Context) bool {
		if limit > 0 && time.Since(began) > limit {
			h.warn("onceward: the work of an idempotency key has run too long, so its lease will end", "limit", limit)
			h.abort(fmt.Errorf("the work has run for more than %v", limit))
			return false
		} else if limit == 0 && !hasWarned && time.Since(began) > renewMax {
			h.warn("onceward: the work of an idempotency key has run for ten minutes; RenewFor can bound that")
			hasWarned = true
		}
		err := h.extend(ctx, h.lease)
		if refusalIn(err).Status == http.StatusConflict || ctx.Err() != nil {
			return false
		} else if err != nil {
			h.warn("onceward: the lease of an idempotency key was not renewed", "error", err)
		}
		return true
	})
}

func (h *heldKey) extend(ctx context.Context, lease time.Duration) error {
	h.extending.Lock()
	defer h.extending.Unlock()
	call := h.call("extend", map[string]any{"lease_ms": lease.Milliseconds()})
	defer call.AwaitLastTry()
	return h.client.expect(ctx, call, h.client.deadline, nil)
}

// abandon rolls the receipt back, and frees the key. A key that isn't freed follows OnLeaseExpiry, which is safe.
func (h *heldKey) abandon() {
	if h.rollBack(); h.isKeyless {
		return
	}
	_ = h.persist(h.client.results, func(ctx context.Context, deadline time.Duration) error {
		// A begin that is still on its way can't take the key again, once the attempt's id is retired.
		return h.client.expect(ctx, h.call("abandon", map[string]any{"retire": true}), deadline, nil)
	}, h.logNotFreed)
}

func (h *heldKey) logNotFreed(err error) {
	h.logError("onceward: an idempotency key may stay open", "error", err)
}

// abandoning returns the step that frees the key of an attempt without a token, if that has it, and retires its id.
func (h *heldKey) abandoning(attemptID string) step {
	return func(ctx context.Context, deadline time.Duration) error {
		body := map[string]any{"account": h.account, "key": h.key, "attempt_id": attemptID}
		return h.client.expect(ctx, post(transport.Lease, "/v1/idempotency/abandon", h.account, body), deadline, nil)
	}
}

// finish commits the receipt if there is one, and completes the key. isKept is false if the cluster has refused the
// response.
func (h *heldKey) finish(result outcome) (isKept bool, err error) {
	if h.tx != nil {
		return h.commitReceipt(result)
	}
	return h.complete(result)
}

// complete goes on in the background if the client's deadline passes.
func (h *heldKey) complete(result outcome) (isKept bool, err error) {
	err = h.persist(h.client.results, func(ctx context.Context, deadline time.Duration) error {
		return h.tryToComplete(ctx, &result, deadline)
	}, func(err error) {
		types := make([]string, len(result.events))
		for index, event := range result.events {
			types[index] = event.eventType
		}
		h.logError("onceward: the response of an idempotency key was not stored, so the key may stay open",
			"status", result.response.Status, "events", types, "error", err)
	})
	// After an error, result may belong to the background.
	return err == nil && !result.response.isNotKept(), err
}

// tryToComplete removes the response or the events that a node's error names from result, so that the key is completed
// with the rest. Any other refusal is an error.
func (h *heldKey) tryToComplete(ctx context.Context, result *outcome, deadline time.Duration) error {
	for {
		err := h.sendCompletion(ctx, *result, deadline)
		refusal := refusalIn(err)
		var others []pendingEvent
		for index, event := range result.events {
			if refusal.blames(fmt.Sprintf("messages[%d]", index)) {
				h.logError("onceward: an event of an idempotency key is not published", "type", event.eventType, "payload", string(event.payload), "error", err)
			} else {
				others = append(others, event)
			}
		}
		switch {
		case len(others) < len(result.events):
			result.events = others
		case !result.response.isNotKept() && refusal.blames("response"):
			h.warn("onceward: the response of an idempotency key is not kept", "error", err)
			result.response = notKept(result.response.Status)
		default:
			return err
		}
	}
}

// persist runs a step with the client's deadline. If that passes, the step is retried in the background.
func (h *heldKey) persist(queue retryQueue, step step, logFailure func(error)) error {
	err := step(h.ctx, h.client.deadline)
	if errors.Is(err, ErrUnavailable) {
		h.retryInBackground(queue, step, logFailure)
	}
	return err
}

func (h *heldKey) retryInBackground(queue retryQueue, step step, logFailure func(error)) {
	h.client.inBackground(h.ctx, func(ctx context.Context) {
		if err := queue.retry(ctx, step); err != nil && !isFenced(err) {
			logFailure(err)
		}
	})
}

func (h *heldKey) sendCompletion(ctx context.Context, result outcome, deadline time.Duration) error {
	client, response := h.client, result.response
	messages := make([]json.RawMessage, len(result.events))
	for index, event := range result.events {
		messages[index] = withApplication(event.message(), h.account)
	}
	callWith := func(response storedResponse) *transport.Call {
		return h.call("complete", map[string]any{"response": response, "messages": messages})
	}
	if len(response.Body) > batchedBytesMax && response.BodyEncoding == "" && !client.rawRefused.within(retryRawAfter) {
		call := callWith(storedResponse{Status: response.Status, Headers: response.Headers})
		call.Body, call.ContentType = slices.Concat(call.Body, []byte("\n"), []byte(response.Body)), "application/octet-stream"
		reply, err := client.transport.Do(ctx, call, deadline)
		if err != nil || reply.Status < 300 {
			return err
		} else if reply.IsFromNode {
			return errorOf(reply)
		}
		client.rawRefused.note()
	}
	call := callWith(response)
	// The deliveries of its events belong to the trace of the call, and a batch has only one.
	if len(call.Body) <= batchedBytesMax && !(client.mayTrace && len(result.events) > 0) {
		call.Kind = transport.Complete
	}
	return client.expect(ctx, call, deadline, nil)
}

func (h *heldKey) call(operation string, body map[string]any) *transport.Call {
	body["account"], body["key"], body["token"] = h.account, h.key, h.token
	return post(transport.Lease, "/v1/idempotency/"+operation, h.account, body)
}

func (h *heldKey) warn(message string, attributes ...any) {
	h.client.log().WarnContext(h.ctx, message, append([]any{"account", h.account, "key", h.key}, attributes...)...)
}

func (h *heldKey) logError(message string, attributes ...any) {
	h.client.log().ErrorContext(h.ctx, message, append([]any{"account", h.account, "key", h.key}, attributes...)...)
}

// isFenced returns whether another attempt has taken the key over, or a person has settled it.
func isFenced(err error) bool {
	code := refusalIn(err).Code
	return code == "fenced" || code == "already_completed"
}
