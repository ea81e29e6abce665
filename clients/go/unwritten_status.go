package onceward

import (
	"context"
	"errors"
	"fmt"
	"net/http"
)

// isLate returns whether the deadline of a request has passed.
func isLate(ctx context.Context) bool {
	return errors.Is(ctx.Err(), context.DeadlineExceeded)
}

// mayHaveFailed returns whether a handler that has written no status can't be taken for a 200. It may have given up at its
// deadline, or returned an error that Echo writes only after its middleware has returned.
func (c *Client) mayHaveFailed(w http.ResponseWriter, r *http.Request) bool {
	if !isEchos(w) {
		return isLate(r.Context())
	}
	if c.loggedUnwritten.isDue(logEvery) {
		c.log().ErrorContext(r.Context(), "onceward: a handler inside Echo has written no status, so it may have failed. "+
			"Use the adapter in the client's README", "method", r.Method, "path", r.URL.Path)
	}
	return true
}

// isEchos knows the writer by its name, because this module imports only the standard library.
func isEchos(w http.ResponseWriter) bool {
	wrapper, ok := w.(interface{ Unwrap() http.ResponseWriter })
	return fmt.Sprintf("%T", w) == "*echo.Response" || (ok && isEchos(wrapper.Unwrap()))
}
