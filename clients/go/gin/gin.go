// Package oncewardgin puts Onceward's middleware into Gin's chain of handlers.
package oncewardgin

import (
	"cmp"
	"context"
	"net/http"

	"github.com/gin-gonic/gin"
)

type contextKey struct{}

// Context returns Gin's context of a request, for the functions in the middleware's options, such as Account and Key. It
// returns nil for a request that has not passed [Wrap].
func Context(r *http.Request) *gin.Context {
	c, _ := r.Context().Value(contextKey{}).(*gin.Context)
	return c
}

// Wrap adapts the result of RateLimit or Idempotency. The later handlers write through it, and find their attempt and
// their transaction in c.Request.Context(). Earlier handlers get their own request and writer back.
func Wrap(middleware func(http.Handler) http.Handler) gin.HandlerFunc {
	return func(c *gin.Context) {
		request, outer := c.Request, c.Writer
		copied := request.WithContext(context.WithValue(request.Context(), contextKey{}, c))
		given := &givenWriter{ResponseWriter: outer, c: c, errorsBefore: len(c.Errors)}
		hasPassed, hasReturned, isFinal := false, false, false
		defer func() {
			// net/http removes only the uploads of the original request.
			request.MultipartForm = cmp.Or(request.MultipartForm, c.Request.MultipartForm, copied.MultipartForm)
			c.Request, c.Writer = request, outer
			if !hasReturned && !outer.Written() {
				// Recovery sets no status for a panic that looks like a broken connection, and Gin would send 200.
				outer.WriteHeader(http.StatusInternalServerError)
			}
		}()
		middleware(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			hasPassed = true
			isFinal = serveRest(c, given, w, r)
		})).ServeHTTP(given, copied)
		if hasReturned = true; !hasPassed {
			c.Abort()
		} else if isFinal && given.hasStatus {
			outer.WriteHeaderNow()
		}
	}
}

// serveRest runs the later handlers, and passes on a status that they have set without a body. It returns whether earlier
// handlers must keep the middleware's status. They may change only one that they could change without it.
func serveRest(c *gin.Context, given *givenWriter, w http.ResponseWriter, r *http.Request) (isFinal bool) {
	if c.Request = r; w == http.ResponseWriter(given) {
		c.Next()
		return false
	}
	inner := &writer{ResponseWriter: given.ResponseWriter, next: w, status: given.Status(), size: unwritten}
	c.Writer = inner
	c.Next()
	switch hasError := given.HasHandlerError(); {
	case inner.Written():
		return true
	case inner.status >= http.StatusBadRequest || (inner.hasStatus && !hasError):
		inner.WriteHeaderNow()
	case hasError:
		// After c.Error, as for a body that can't be rendered, an earlier handler may still choose the status.
		given.ResponseWriter.WriteHeader(inner.status)
	default:
		// If the middleware fails a handler that has set nothing, no earlier one may make a success of that.
		return true
	}
	return false
}
