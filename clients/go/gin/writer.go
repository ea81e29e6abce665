package oncewardgin

import (
	"bufio"
	"net"
	"net/http"

	"github.com/gin-gonic/gin"
)

// unwritten is the size of a response whose status can still change.
const unwritten = -1

// A writer gives the middleware's writer the methods of Gin's. Like that, it holds the status back until the body begins.
type writer struct {
	// The embedded writer is the one outside the middleware. It supplies Pusher.
	gin.ResponseWriter
	c            *gin.Context
	next         http.ResponseWriter
	status, size int
	// hasStatus is true once a handler has set the status, and errorsAtStatus is the number of c's errors at that time.
	hasStatus      bool
	errorsAtStatus int
}

func (w *writer) Header() http.Header { return w.next.Header() }
func (w *writer) Status() int         { return w.status }
func (w *writer) Size() int           { return w.size }
func (w *writer) Written() bool       { return w.size != unwritten }

// Unwrap lets [http.ResponseController] set deadlines.
func (w *writer) Unwrap() http.ResponseWriter { return w.next }

func (w *writer) WriteHeader(status int) {
	// Gin passes -1 to keep the status.
	if status > 0 && !w.Written() {
		w.status, w.hasStatus, w.errorsAtStatus = status, true, len(w.c.Errors)
	}
}

func (w *writer) WriteHeaderNow() {
	if !w.Written() {
		w.size = 0
		w.next.WriteHeader(w.status)
	}
}

func (w *writer) Write(data []byte) (int, error) {
	w.WriteHeaderNow()
	count, err := w.next.Write(data)
	w.size += count
	return count, err
}

func (w *writer) WriteString(text string) (int, error) {
	return w.Write([]byte(text))
}

func (w *writer) Flush() {
	w.WriteHeaderNow()
	_ = http.NewResponseController(w.next).Flush()
}

func (w *writer) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffers, err := http.NewResponseController(w.next).Hijack()
	if err == nil {
		w.size = max(w.size, 0)
	}
	return conn, buffers, err
}

// CloseNotify follows the middleware, which hides a hang-up from a request with a key.
func (w *writer) CloseNotify() <-chan bool {
	if notifier, ok := w.next.(interface{ CloseNotify() <-chan bool }); ok {
		return notifier.CloseNotify()
	}
	return w.ResponseWriter.CloseNotify()
}

// A givenWriter is Gin's writer as the middleware gets it.
type givenWriter struct {
	gin.ResponseWriter
	c            *gin.Context
	errorsBefore int
	// hasStatus is true once the middleware has written a status.
	hasStatus bool
}

func (w *givenWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// HasHandlerError tells the middleware that a later handler has called c.Error.
func (w *givenWriter) HasHandlerError() bool { return len(w.c.Errors) > w.errorsBefore }

// WriteHeader doesn't hold a 101 back, which a hijack would then lose.
func (w *givenWriter) WriteHeader(status int) {
	w.hasStatus = true
	if w.ResponseWriter.WriteHeader(status); status == http.StatusSwitchingProtocols {
		w.WriteHeaderNow()
	}
}
