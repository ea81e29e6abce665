// Package router passes what a router knows about a request from its adapter to the middleware.
package router

import (
	"context"
	"net/http"
)

type addressKey struct{}

// WithAddress returns a context whose request has the client address that find returns, unless that is "".
func WithAddress(ctx context.Context, find func(*http.Request) string) context.Context {
	return context.WithValue(ctx, addressKey{}, find)
}

// Address returns the client address that the router takes from its trusted proxies, or else RemoteAddr.
func Address(r *http.Request) string {
	if find, ok := r.Context().Value(addressKey{}).(func(*http.Request) string); ok {
		if address := find(r); address != "" {
			return address
		}
	}
	return r.RemoteAddr
}
