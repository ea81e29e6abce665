package onceward

// A handler that returns without a status may have meant net/http's implicit 200. But it may also have responded through
// its router's own writer, returned an error that the router writes later, or given up at its deadline. The middleware can't
// tell these apart, so it takes none of them for a success.

import "net/http"

func (c *Client) logUnseenStatus(r *http.Request, effect string) {
	if c.loggedUnwritten.isDue(logEvery) {
		c.log().ErrorContext(r.Context(), "onceward: the middleware has seen no status of a handler, so "+effect+". Write a status or a body "+
			"in each handler. In Gin and Echo, use the adapter that the client's README names", "method", r.Method, "path", r.URL.Path)
	}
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
		if routerWriter(w) == nil {
			// The handler may have told its client of a success, through a writer that the middleware doesn't know.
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
