package onceward

// A router with a context of its own, like Gin or Echo, can let a handler respond past the middleware's writer, or add a
// status after a panic. Its adapter prevents both. These functions recognise a router without its adapter, by the methods
// that it documents.

import (
	"errors"
	"net/http"
	"runtime/debug"
	"slices"
	"sync"
)

type (
	// adapterWriter is the writer that the adapter for Gin passes to the middleware.
	adapterWriter interface{ HasHandlerError() bool }
	ginWriter     interface{ WriteHeaderNow() }
	ginEngine     interface{ SetTrustedProxies([]string) error }
	echoWriter    interface{ Before(func()) }
)

var errGinWithoutAdapter = errors.New("with a Database in Gin, register the middleware with oncewardgin.Wrap: " +
	"otherwise a handler can send its response before the commit")

// refuseWholeEngine panics for Gin's engine, which sends a success after a panic that looks like a broken connection.
func refuseWholeEngine(next http.Handler, middleware string) {
	_, isEngine := next.(ginEngine)
	require(!isEngine, "%s can't wrap a whole Gin engine, which can turn a panic into a 200: use engine.Use(oncewardgin.Wrap(…))", middleware)
}

// hasGin returns whether the program contains Gin.
var hasGin = sync.OnceValue(func() bool {
	build, ok := debug.ReadBuildInfo()
	return ok && slices.ContainsFunc(build.Deps, func(module *debug.Module) bool { return module.Path == "github.com/gin-gonic/gin" })
})

// mayHidePanic returns whether the handler may be a Gin engine, which any wrapper can hide. After a panic that looks like a
// broken connection, an engine sends 200, and never calls Write. An adapter's own router is not doubted.
func mayHidePanic(w http.ResponseWriter) bool {
	return routerWriter(w) == nil && hasGin()
}

// routerWriter returns the nearest writer of Gin or Echo among w and those that it wraps, or nil.
func routerWriter(w http.ResponseWriter) http.ResponseWriter {
	switch writer := w.(type) {
	case ginWriter, echoWriter:
		return w
	case interface{ Unwrap() http.ResponseWriter }:
		return routerWriter(writer.Unwrap())
	}
	return nil
}

// isGinWithoutAdapter returns whether a handler may keep Gin's own writer, which nothing can hold back.
func isGinWithoutAdapter(w http.ResponseWriter) bool {
	writer := routerWriter(w)
	_, isGin := writer.(ginWriter)
	_, isAdapted := writer.(adapterWriter)
	return isGin && !isAdapted
}

// guardEcho fails a handler that responds through Echo's own writer while its receipt is open.
func (r *recorder) guardEcho() {
	if response, ok := routerWriter(r.ResponseWriter).(echoWriter); ok && r.attempt.hasOpenReceipt() {
		response.Before(func() {
			require(r.hasInterim || !r.attempt.hasOpenReceipt(), "a response would bypass its receipt: register the middleware with oncewardecho.Wrap")
		})
	}
}

// hasHandlerError returns whether an adapter knows that the handler has failed with an error whose response is written
// later.
func hasHandlerError(w http.ResponseWriter) bool {
	switch w := w.(type) {
	case adapterWriter:
		return w.HasHandlerError()
	case interface{ Unwrap() http.ResponseWriter }:
		return hasHandlerError(w.Unwrap())
	}
	return false
}
