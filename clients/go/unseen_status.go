package onceward

// A handler that returns without a status may have meant net/http's implicit 200. But it may also have responded through
// its router's own writer, returned an error that the router writes later, or given up at its deadline. The middleware can't
// tell these apart, so it takes none of them for a success.

import (
	"errors"
	"net/http"
)

func (c *Client) logUnseenStatus(r *http.Request, effect string) {
	if c.loggedUnwritten.isDue(logEvery) {
		c.log().ErrorContext(r.Context(), "onceward: the middleware has seen no status of a handler, so "+effect+". Write a status or a body "+
			"in each handler. In Gin and Echo, use the adapter that the client's README names", "method", r.Method, "path", r.URL.Path)
	}
}

func (c *Client) logDoubtedStatus(r *http.Request, effect string) {
	if c.loggedUnwritten.isDue(logEvery) {
		c.log().ErrorContext(r.Context(), "onceward: a 200 has no body, as after a panic that Gin has hidden, so "+effect+". In Gin, register "+
			"the middleware with engine.Use(oncewardgin.Wrap(…)). In other handlers, respond with 204 or a body", "method", r.Method, "path", r.URL.Path)
	}
}

// isStatusDoubted returns whether a receipt's 200 may be what Gin has made of a panic.
func (r *recorder) isStatusDoubted() bool {
	return r.status == http.StatusOK && r.attempt.hasOpenReceipt() && !r.hasWritten && !r.isStreaming && mayHidePanic(r.ResponseWriter)
}

// endWithoutStatus ends the attempt of a handler that has returned without a status, or with one that is doubted.
func (r *recorder) endWithoutStatus() {
	attempt, request, w := r.attempt, r.stream.request, r.ResponseWriter
	hasFailed, hasError := false, hasHandlerError(w)
	attempt.direct(func(d *directives) { d.mayBeDone, hasFailed = !hasError, d.failure != nil })
	isDoubted, log := r.status != 0, attempt.held.client.logUnseenStatus
	if isDoubted {
		log = attempt.held.client.logDoubtedStatus
	}
	r.status, r.head = http.StatusInternalServerError, r.earlier
	switch {
	case hasFailed || request.Context().Err() != nil || (hasError && attempt.held.tx != nil):
		// The reason is known, and the client gets a 500 or the problem of its failure.
	case attempt.held.tx != nil:
		log(request, "its receipt is rolled back")
		if !isDoubted && routerWriter(w) == nil {
			r.finish()
			r.failOrAbort()
			return
		}
	default:
		if !hasError {
			log(request, "its retries get 409")
		}
		// The router knows what the first client gets.
		if instead := attempt.finish(notKept(r.status)); instead == nil {
			r.isBypassed = true
		} else {
			r.replace(instead)
		}
		return
	}
	r.finish()
	r.release()
}

// failOrAbort sends an empty 500. But the handler may have told its client of a success, through a writer that the middleware
// doesn't know. So the response is broken off unless the head is certainly this one: net/http then refuses a byte of body.
func (r *recorder) failOrAbort() {
	w := r.ResponseWriter
	if r.isStreaming, r.isReplaced = true, true; w.Header().Get("Content-Length") != "" {
		abortResponse(w)
	}
	replaceHeader(w.Header(), r.earlier)
	w.Header().Set("Content-Length", "0")
	// net/http doesn't reuse a connection after a refused write.
	w.Header().Set("Connection", "close")
	w.WriteHeader(http.StatusInternalServerError)
	if _, err := w.Write([]byte{' '}); !errors.Is(err, http.ErrContentLength) {
		abortResponse(w)
	}
}
