package router

import (
	"net/http"
	"reflect"
)

// IsOwn returns whether the middleware has passed the router's own writer on, and so doesn't watch the response.
func IsOwn(w, own http.ResponseWriter) bool {
	return reflect.ValueOf(w).Comparable() && w == own
}

// OnStatus registers a function that gets the status of a response just before it is written.
type OnStatus func(listener func(status int))

// Postponer returns nil if a writer between w and the router's own must see the response to a handler's error. Otherwise an
// adapter leaves that response to outer middleware, and calls the result so that the writers wait for its status.
func Postponer(w, own http.ResponseWriter) func(OnStatus) {
	if IsOwn(w, own) {
		return func(OnStatus) {}
	} else if writer, ok := w.(interface {
		Postponer(own http.ResponseWriter) func(OnStatus)
	}); ok {
		return writer.Postponer(own)
	}
	return nil
}
