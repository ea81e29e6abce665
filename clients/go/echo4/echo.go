// Package oncewardecho puts Onceward's middleware into Echo 4.
package oncewardecho

import (
	"cmp"
	"context"
	"net/http"

	"github.com/labstack/echo/v4"

	"onceward"
	"onceward/internal/router"
)

type contextKey struct{}

// Context returns Echo's context of a request, for the functions in the middleware's options, such as Account and Key. It
// returns nil for a request that has not passed [Wrap].
func Context(r *http.Request) echo.Context {
	c, _ := r.Context().Value(contextKey{}).(echo.Context)
	return c
}

// Wrap adapts the result of RateLimit or Idempotency. Unlike [echo.WrapMiddleware], it lets HTTPErrorHandler write a
// handler's error while that can still be stored and counted. Outer middleware gets the error too, and its own request
// and response back.
func Wrap(middleware func(http.Handler) http.Handler) echo.MiddlewareFunc {
	return func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) (err error) {
			request, response := c.Request(), c.Response()
			copied := request.WithContext(router.WithAddress(context.WithValue(request.Context(), contextKey{}, c), clientAddress))
			mustRespond := false
			defer func() {
				// net/http removes only the uploads of the original request.
				request.MultipartForm = cmp.Or(request.MultipartForm, c.Request().MultipartForm, copied.MultipartForm)
				if c.SetResponse(response); mustRespond {
					c.SetRequest(request)
				}
			}()
			middleware(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				// With plain rates and quotas, the request and an error are left to outer middleware.
				if c.SetRequest(r); router.IsOwn(w, response) {
					err = next(c)
					return
				}
				postpone := router.Postponer(w, response)
				mustRespond = postpone == nil
				inner := echo.NewResponse(w, c.Echo())
				c.SetResponse(inner)
				if err = next(c); err != nil && !inner.Committed && mustRespond {
					c.Error(err)
				} else if err != nil && !inner.Committed {
					postpone(onStatusOf(response))
				} else if attempt := onceward.AttemptOf(r.Context()); err != nil && attempt != nil && mustRespond && inner.Status < 300 {
					// The handler has failed in the middle of a success.
					attempt.Fail(err)
				}
			})).ServeHTTP(response, copied)
			return err
		}
	}
}

func onStatusOf(response *echo.Response) router.OnStatus {
	return func(listener func(int)) { response.Before(func() { listener(response.Status) }) }
}

// clientAddress returns what the app's IPExtractor finds, or "" if it has none. Without one, anybody may be able to forge RealIP.
func clientAddress(r *http.Request) string {
	if extract := Context(r).Echo().IPExtractor; extract != nil {
		return extract(r)
	}
	return ""
}
