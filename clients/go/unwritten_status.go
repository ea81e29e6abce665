package onceward

import (
	"context"
	"errors"
	"fmt"
	"net/http"
)

// unwrittenStatus returns the status that a handler stands for if it has returned without writing one. It is 0 if a
// framework may still write an error, which nobody can see from here.
func (c *Client) unwrittenStatus(w http.ResponseWriter, r *http.Request) int {
	if errors.Is(r.Context().Err(), context.DeadlineExceeded) {
		return http.StatusGatewayTimeout
	} else if !writesErrorsLater(w) {
		return http.StatusOK
	}
	if c.loggedUnwritten.isDue(logEvery) {
		c.log().ErrorContext(r.Context(), "onceward: a handler inside Echo or Gin has written no status, so it may have failed. "+
			"The client's README shows how to use these frameworks", "method", r.Method, "path", r.URL.Path)
	}
	return 0
}

// writesErrorsLater knows the writers by their names, because this module imports only the standard library.
func writesErrorsLater(w http.ResponseWriter) bool {
	if name := fmt.Sprintf("%T", w); name == "*echo.Response" || name == "*gin.responseWriter" {
		return true
	}
	wrapper, ok := w.(interface{ Unwrap() http.ResponseWriter })
	return ok && writesErrorsLater(wrapper.Unwrap())
}
