package router

import (
	"net/http"
	"reflect"
)

// IsOwn returns whether the middleware has passed the router's own writer on, and so doesn't watch the response.
func IsOwn(w, own http.ResponseWriter) bool {
	return reflect.ValueOf(w).Comparable() && w == own
}

// ErrorNoter returns nil if a writer between w and the router's own must see the response to a handler's error. Otherwise an
// adapter leaves that response to outer middleware, and only notes the status that the router's default would give it.
func ErrorNoter(w, own http.ResponseWriter) func(status int) {
	if IsOwn(w, own) {
		return func(int) {}
	} else if writer, ok := w.(interface {
		ErrorNoter(own http.ResponseWriter) func(status int)
	}); ok {
		return writer.ErrorNoter(own)
	}
	return nil
}
