package transport

import "net/http"

// A Kind says which queue a call waits in. Each has its own, so a flood of new work delays no completion.
type Kind int

const (
	// Other calls travel alone.
	Other Kind = iota
	// Check, Begin and Complete share batches with calls of their kind.
	Check
	Begin
	Complete
	// WaitingBegin waits on its node for another attempt, and travels alone.
	WaitingBegin
	// LongPoll is a user's own call that waits on its node, and travels alone.
	LongPoll
	// Lease renews or ends a lease, and travels alone.
	Lease
	kindCount
)

// inFlightMax bounds the calls of one kind to one URL. Each has a connection.
const inFlightMax = 64

// The bounds of a node for one batch. Some bytes are left for the envelope.
const (
	batchRequestsMax = 1000
	batchBytesMax    = 1<<20 - 64
)

// A route says how the calls of one kind travel. Without a path, they share no batch.
type route struct {
	inFlightMax int
	// waitingMax is 0 if calls wait until their deadline, however many there are.
	waitingMax int
	path       string
	// start opens the envelope, and before and after wrap the body of each single call.
	start, before, after string
}

var routes = [kindCount]route{
	Other:        {inFlightMax: inFlightMax},
	Check:        {inFlightMax / 2, 10_000, "/v1/limits/batch", `{"headers":true,"requests":[`, "", ""},
	Begin:        {inFlightMax, 0, "/v1/idempotency-batch", `{"requests":[`, `{"begin":`, "}"},
	Complete:     {inFlightMax, 0, "/v1/idempotency-batch", `{"requests":[`, `{"complete":`, "}"},
	WaitingBegin: {inFlightMax: inFlightMax},
	LongPoll:     {inFlightMax: inFlightMax},
	Lease:        {inFlightMax: inFlightMax},
}

func (r *route) bytesInBatch(call *Call) int {
	return len(r.before) + len(call.Body) + len(r.after) + len(",")
}

func (r *route) batchOf(entries []*entry) *Call {
	body := []byte(r.start)
	for _, entry := range entries {
		body = append(append(append(append(body, r.before...), entry.call.Body...), r.after...), ',')
	}
	return &Call{Method: http.MethodPost, Path: r.path, Body: append(body[:len(body)-1], "]}"...)}
}
