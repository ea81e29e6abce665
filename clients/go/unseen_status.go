package onceward

// A handler that returns without a status may have meant net/http's implicit 200. But it may also have responded through
// its router's own writer, returned an error that the router writes later, or given up at its deadline. The middleware can't
// tell these apart, so it takes none of them for a success.

import (
	"net/http"
	"runtime"
	"strings"
)

func (c *Client) logUnseenStatus(r *http.Request, effect string) {
	if c.loggedUnwritten.isDue(logEvery) {
		c.log().ErrorContext(r.Context(), "onceward: the middleware has seen no status of a handler, so "+effect+". Write a status or a body "+
			"in each handler. In Gin and Echo, use the adapter that the client's README names", "method", r.Method, "path", r.URL.Path)
	}
}

// hasHandlerError returns whether an adapter knows that the handler has failed with an error whose response is written
// later. It says so with a method of the writer that it passes to the middleware.
func hasHandlerError(w http.ResponseWriter) bool {
	switch w := w.(type) {
	case interface{ HasHandlerError() bool }:
		return w.HasHandlerError()
	case interface{ Unwrap() http.ResponseWriter }:
		return hasHandlerError(w.Unwrap())
	}
	return false
}

// endWithoutStatus ends the attempt of a handler that has returned without a status.
func (r *recorder) endWithoutStatus() {
	attempt, request, w := r.attempt, r.stream.request, r.ResponseWriter
	hasFailed, hasError := false, hasHandlerError(w)
	attempt.direct(func(d *directives) { d.mayBeDone, hasFailed = !hasError, d.failure != nil })
	r.status, r.head = http.StatusInternalServerError, r.earlier
	switch {
	case hasFailed || request.Context().Err() != nil || (hasError && attempt.held.tx != nil):
		// The reason is known, and the client gets a 500 or the problem of its failure.
	case attempt.held.tx != nil:
		attempt.held.client.logUnseenStatus(request, "its receipt is rolled back")
		if hasWrittenHead(w) {
			// The handler may have told its client of a success.
			defer abortResponse(w)
		}
	default:
		if !hasError {
			attempt.held.client.logUnseenStatus(request, "its retries get 409")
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

// isCalledByGinsEngine returns whether the status that is being written is the one that Gin adds after its last handler.
// That reaches the middleware if it wraps a whole engine, even after a panic that Gin's Recovery has taken for a broken
// connection.
func isCalledByGinsEngine() bool {
	var counters [16]uintptr
	frames := runtime.CallersFrames(counters[:runtime.Callers(3, counters[:])])
	for callee, hasMore := "", true; hasMore; {
		var frame runtime.Frame
		frame, hasMore = frames.Next()
		if strings.HasSuffix(callee, ".WriteHeaderNow") && strings.HasSuffix(frame.Function, "gin.(*Engine).handleHTTPRequest") {
			return true
		}
		callee = frame.Function
	}
	return false
}
