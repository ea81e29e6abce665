// Package oncewardgin puts Onceward's middleware into Gin's chain of handlers.
package oncewardgin

import (
	"cmp"
	"context"
	"net"
	"net/http"

	"github.com/gin-gonic/gin"

	"onceward/internal/router"
)

type contextKey struct{}

// Context returns Gin's context of a request, for the functions in the middleware's options, such as Account and Key. It
// returns nil for a request that has not passed [Wrap].
func Context(r *http.Request) *gin.Context {
	c, _ := r.Context().Value(contextKey{}).(*gin.Context)
	return c
}

// Wrap adapts the result of RateLimit or Idempotency. The later handlers write through it, and find their attempt and
// their transaction in c.Request.Context(). If the middleware watches the response, earlier handlers get their own request
// and writer back.
func Wrap(middleware func(http.Handler) http.Handler) gin.HandlerFunc {
	return func(c *gin.Context) {
		request, outer := c.Request, c.Writer
		copied := request.WithContext(router.WithAddress(context.WithValue(request.Context(), contextKey{}, c), clientAddress))
		given := &givenWriter{ResponseWriter: outer, c: c, errorsBefore: len(c.Errors)}
		var hasPassed, hasReturned, isWatched, isFinal bool
		defer func() {
			// net/http removes only the uploads of the original request.
			request.MultipartForm = cmp.Or(request.MultipartForm, c.Request.MultipartForm, copied.MultipartForm)
			if isWatched {
				c.Request, c.Writer = request, outer
			}
			if !hasReturned && !outer.Written() {
				// Recovery sets no status for a panic that looks like a broken connection, and Gin would send 200.
				outer.WriteHeader(http.StatusInternalServerError)
			}
		}()
		middleware(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			c.Request, hasPassed = r, true
			if isWatched = w != http.ResponseWriter(given); isWatched {
				isFinal = serveRest(c, given, w)
			} else {
				c.Next()
			}
		})).ServeHTTP(given, copied)
		if hasReturned = true; !hasPassed {
			c.Abort()
		} else if isFinal && given.hasStatus {
			outer.WriteHeaderNow()
		}
	}
}

// stranger is an address that no proxy has (RFC 5737).
const stranger = "192.0.2.1"

// clientAddress returns Gin's ClientIP, or "" if anybody can forge that, as they can without SetTrustedProxies. Gin doesn't
// reveal its settings, so this asks what ClientIP would be if the same headers came from other peers.
func clientAddress(r *http.Request) string {
	probe := Context(r).Copy()
	from := func(ctx context.Context, peer string) string {
		probe.Request = r.WithContext(ctx)
		probe.Request.RemoteAddr = peer
		return probe.ClientIP()
	}
	// Only the header of the app's TrustedPlatform counts without any connection.
	if address := from(context.Background(), ""); net.ParseIP(address) != nil {
		return address
	}
	if address := from(r.Context(), r.RemoteAddr); address != stranger && from(r.Context(), stranger+":1") == stranger {
		return address
	}
	return ""
}

// serveRest runs the later handlers, and passes on a status that they have set without a body. It returns whether earlier
// handlers must keep the middleware's status. They may change only one that they could change without it.
func serveRest(c *gin.Context, given *givenWriter, w http.ResponseWriter) (isFinal bool) {
	inner := &writer{ResponseWriter: given.ResponseWriter, c: c, next: w, status: given.Status(), size: unwritten}
	c.Writer = inner
	c.Next()
	switch hasError := given.HasHandlerError(); {
	case inner.Written():
		return true
	case inner.status >= http.StatusBadRequest:
		inner.WriteHeaderNow()
	case inner.hasStatus && inner.errorsAtStatus == len(c.Errors):
		// The handler has chosen a success, although it may have noted an error before.
		inner.WriteHeaderNow()
		return hasError
	case hasError:
		// After c.Error, as for a body that can't be rendered, an earlier handler may still choose the status.
		given.ResponseWriter.WriteHeader(http.StatusInternalServerError)
	default:
		// If the middleware fails a handler that has set nothing, no earlier one may make a success of that.
		return true
	}
	return false
}
