package onceward

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"strconv"
	"sync"

	"onceward/internal/router"
)

// An endingWriter passes a response on, but calls beforeEnd before the client can have all of it. Such a client may
// send its next request at once, and must find its slot free and its response stored.
//
// net/http ends most responses only after the handler has returned. For one with a Content-Length, this holds the last
// byte back until a Flush or end.
type endingWriter struct {
	http.ResponseWriter
	request *http.Request
	// beforeEnd is called once.
	beforeEnd func()
	// onlyRefunds is true if the status only decides whether plain quotas are refunded.
	onlyRefunds bool

	status int
	// remaining is the number of bytes after which the client has the whole response, or negative if only its end tells.
	remaining int64
	lastByte  []byte
	hasEnded  bool
	// hasLeftEarly says that the client had left before the status.
	hasLeftEarly bool
	// hasBody is true after the first byte of the body, and once the connection is the handler's own.
	hasBody, hasFlushed bool
}

// serveAndSettle runs a handler, and calls settle even if it panics. The status is 0 if it is unknown.
func (l *limiter) serveAndSettle(w http.ResponseWriter, r *http.Request, next http.Handler, settle func(status int, hasFailedBeforeBody bool)) {
	hasFailed := false
	ending := &endingWriter{ResponseWriter: w, request: r, onlyRefunds: !l.hasLease() && l.Resets == nil}
	ending.beforeEnd = func() {
		status := ending.status
		if ending.hasLeftEarly {
			status = 0
		}
		// A handler may fail because its client has left.
		hasFailedEarly := hasFailed && !ending.hasBody && status != 0 && status != http.StatusSwitchingProtocols
		settle(status, (hasFailedEarly || (ending.status == 0 && hasHandlerError(w))) && !hasLeft(r))
	}
	hasReturned := false
	defer func() {
		if !hasReturned {
			// The server, or middleware further outside, makes a 500 of a panic.
			ending.noteStatus(http.StatusInternalServerError)
		} else if ending.status == 0 && (l.Counts != nil || l.Resets != nil) && r.Context().Err() == nil && !hasHandlerError(w) {
			l.client.logUnseenStatus(r, "it counts for its limit, and resets nothing")
		}
		// A stream that ends at its deadline was cut off by the server.
		hasFailed = !hasReturned || (ending.hasFlushed && isLate(r.Context()))
		ending.end()
	}()
	next.ServeHTTP(ending, r)
	hasReturned = true
}

// hasLeft returns whether the client has hung up. A deadline is the server's own.
func hasLeft(r *http.Request) bool {
	return isCancelled(r.Context())
}

func isCancelled(ctx context.Context) bool {
	return errors.Is(ctx.Err(), context.Canceled)
}

// isLate returns whether the deadline of a request has passed.
func isLate(ctx context.Context) bool {
	return errors.Is(ctx.Err(), context.DeadlineExceeded)
}

// isInterim returns whether the final status is still to come.
func isInterim(status int) bool {
	return status < 200 && status != http.StatusSwitchingProtocols
}

func (w *endingWriter) noteStatus(status int) {
	if w.status != 0 {
		return
	}
	w.status, w.hasLeftEarly = status, hasLeft(w.request)
	length, err := strconv.ParseInt(cmp.Or(w.Header().Get("Content-Length"), "-1"), 10, 64)
	if w.request.Method == http.MethodHead || status == http.StatusNoContent || status == http.StatusNotModified {
		w.remaining = 0
	} else if w.remaining = length; err != nil {
		w.remaining = -1
	}
}

// Postponer serves [router.Postponer]. If no status is ever written, the response is a 200, which needs no refund.
func (w *endingWriter) Postponer(own http.ResponseWriter) func(router.OnStatus) {
	postponeOuter := router.Postponer(w.ResponseWriter, own)
	if postponeOuter == nil || !w.onlyRefunds {
		return nil
	}
	return func(onStatus router.OnStatus) {
		settle := sync.OnceFunc(w.beforeEnd)
		w.beforeEnd = func() {}
		onStatus(func(status int) {
			w.noteStatus(status)
			settle()
		})
		postponeOuter(onStatus)
	}
}

func (w *endingWriter) WriteHeader(status int) {
	if !isInterim(status) {
		w.noteStatus(status)
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *endingWriter) Write(data []byte) (int, error) {
	w.noteStatus(http.StatusOK)
	if len(w.lastByte) > 0 && len(data) > 0 {
		return 0, http.ErrContentLength
	}
	w.hasBody = w.hasBody || len(data) > 0
	passed := data
	if !w.hasEnded && len(data) > 0 && int64(len(data)) == w.remaining {
		passed, w.lastByte = data[:len(data)-1], []byte{data[len(data)-1]}
	}
	if w.remaining > 0 {
		w.remaining -= int64(len(data))
	}
	written, err := w.ResponseWriter.Write(passed)
	if err != nil {
		return written, err
	}
	return len(data), nil
}

// end lets the rest of the response pass.
func (w *endingWriter) end() {
	if w.hasEnded {
		return
	}
	w.hasEnded = true
	w.beforeEnd()
	if len(w.lastByte) > 0 {
		// If this fails, the client has left.
		_, _ = w.ResponseWriter.Write(w.lastByte)
	}
}

// FlushError is the method that [http.ResponseController] prefers.
func (w *endingWriter) FlushError() error {
	w.hasFlushed = true
	if w.noteStatus(http.StatusOK); w.remaining == 0 {
		w.end()
	}
	return http.NewResponseController(w.ResponseWriter).Flush()
}

func (w *endingWriter) Flush() {
	_ = w.FlushError()
}

func (w *endingWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffers, err := http.NewResponseController(w.ResponseWriter).Hijack()
	if err == nil {
		w.hasBody = true
		w.noteStatus(http.StatusSwitchingProtocols)
	}
	return conn, buffers, err
}

// CloseNotify is deprecated in net/http, but Gin's streams panic without it. It reports a hang-up.
func (w *endingWriter) CloseNotify() <-chan bool {
	closed := make(chan bool, 1)
	context.AfterFunc(w.request.Context(), func() {
		if hasLeft(w.request) {
			closed <- true
		}
	})
	return closed
}

// Unwrap lets [http.ResponseController] set deadlines.
func (w *endingWriter) Unwrap() http.ResponseWriter {
	return w.ResponseWriter
}
