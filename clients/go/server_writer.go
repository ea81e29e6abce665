package onceward

import (
	"net/http"
	"reflect"
	"time"
)

// serverWriter returns the writer below all wrappers. Not every wrapper has Unwrap, so it also looks into exported fields.
func serverWriter(w http.ResponseWriter) http.ResponseWriter {
	if wrapper, ok := w.(interface{ Unwrap() http.ResponseWriter }); ok {
		return serverWriter(wrapper.Unwrap())
	}
	wrapper := reflect.Indirect(reflect.ValueOf(w))
	for index := 0; wrapper.Kind() == reflect.Struct && index < wrapper.NumField(); index++ {
		if field := wrapper.Field(index); field.Kind() == reflect.Interface && field.CanInterface() {
			if inner, ok := field.Interface().(http.ResponseWriter); ok {
				return serverWriter(inner)
			}
		}
	}
	return w
}

// abortResponse breaks a response off, so that no client takes it for a whole one.
func abortResponse(w http.ResponseWriter) {
	// A router may recover from the panic, and end the response as usual. After this deadline, nothing more is sent.
	_ = http.NewResponseController(serverWriter(w)).SetWriteDeadline(time.Unix(1, 0))
	panic(http.ErrAbortHandler)
}
