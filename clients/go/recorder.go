package onceward

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
)

// With a receipt, a whole response waits in memory for the commit. One of more than uncommittedBytesMax fails.
const uncommittedBytesMax = 64 << 20

var errHijackWithReceipt = fmt.Errorf("onceward: with a Database, a response waits for its commit, so Hijack is refused: %w", http.ErrNotSupported)

// errReplaced is what a handler's writes get once its client has another response.
var errReplaced = errors.New("onceward: the response was replaced, because its attempt has failed")

// A recorder collects the response of an attempt, and sends it once it is stored.
//
// It begins to stream if the handler flushes or hijacks, or if the body is too large to keep. The attempt then ends just
// before the stream does. But a client must never see a status before its receipt is committed, and the receipt must
// cover all that the handler does. So with a receipt, the whole response waits until the handler has returned.
type recorder struct {
	// The embedded writer is where the response goes.
	http.ResponseWriter
	attempt *Attempt
	stream  endingWriter
	// earlier has the headers of middleware further outside, which sets them for a replay too.
	earlier http.Header

	// head is a copy of the headers at the time of the status.
	status int
	head   http.Header
	body   []byte
	// isUnkept is true if body doesn't have the whole response.
	isUnkept                            bool
	isStreaming, isReplaced, isHijacked bool
	// hasWritten is true after any Write, even an empty one.
	hasWritten bool
	// hasInterim is true after a status like 103.
	hasInterim bool
	// mustAbort is true if a stream has begun that must not pass for a whole response.
	mustAbort bool
	// isBypassed lets writes pass after a handler has ended without a response. A router may keep this writer for its
	// error page.
	isBypassed bool
}

// serveAndStore runs a handler, and ends its attempt even if it panics.
func serveAndStore(w http.ResponseWriter, r *http.Request, next http.Handler, attempt *Attempt) {
	rec := &recorder{ResponseWriter: w, attempt: attempt, earlier: w.Header().Clone()}
	rec.stream = endingWriter{ResponseWriter: w, request: r, beforeEnd: rec.endStream}
	rec.guardEcho()
	hasReturned := false
	defer func() {
		if !hasReturned {
			attempt.finish(toStored(handlerFailed.reply()))
			// Whoever recovers from the panic writes its own response.
			replaceHeader(w.Header(), rec.earlier)
			rec.isBypassed = true
		}
	}()
	next.ServeHTTP(rec, r)
	hasReturned = true

	if (rec.status == 0 && !rec.isHijacked) || rec.isStatusDoubted() {
		rec.endWithoutStatus()
		return
	}
	if !rec.isStreaming {
		rec.finish()
		rec.release()
	}
	rec.stream.end()
	if rec.mustAbort && !rec.isHijacked {
		abortResponse(w)
	}
}

func (r *recorder) WriteHeader(status int) {
	if isInterim(status) || r.isBypassed {
		r.hasInterim = r.hasInterim || isInterim(status)
		r.ResponseWriter.WriteHeader(status)
	} else if r.status == 0 {
		r.status, r.head = status, r.Header().Clone()
	}
}

func (r *recorder) Write(data []byte) (int, error) {
	if r.isBypassed {
		return r.ResponseWriter.Write(data)
	}
	r.WriteHeader(http.StatusOK)
	r.hasWritten = true
	if size := len(r.body) + len(data); !r.isUnkept && size > storedBytesMax && !r.attempt.hasOpenReceipt() {
		r.giveUpKeeping()
	} else if !r.isUnkept && size > uncommittedBytesMax {
		r.attempt.Fail(fmt.Errorf("with a Database, a response may have %d bytes", uncommittedBytesMax))
		r.finish()
		r.giveUpKeeping()
	}
	if r.isReplaced || r.mustAbort {
		return 0, errReplaced
	} else if r.isUnkept {
		return r.stream.Write(data)
	}
	r.body = append(r.body, data...)
	if r.isStreaming {
		// If the client has left, the handler goes on for its retry.
		_, _ = r.stream.Write(data)
	}
	return len(data), nil
}

// FlushError is the method that [http.ResponseController] prefers.
func (r *recorder) FlushError() error {
	if r.isBypassed {
		return http.NewResponseController(r.ResponseWriter).Flush()
	}
	r.WriteHeader(http.StatusOK)
	if r.attempt.hasOpenReceipt() && r.attempt.held.isKeyless {
		r.beginKeylessStream()
	} else if r.attempt.hasOpenReceipt() {
		if r.attempt.layer.logged.flushDeferred.isDue(logEvery) {
			r.attempt.held.warn("onceward: with a Database, Flush sends nothing, because the response waits for its commit")
		}
		return nil
	}
	r.release()
	if r.stream.remaining == 0 {
		r.stream.end()
	}
	if r.isReplaced || r.mustAbort {
		return errReplaced
	} else if err := r.stream.FlushError(); r.isUnkept || errors.Is(err, http.ErrNotSupported) {
		return err
	}
	return nil
}

func (r *recorder) Flush() {
	_ = r.FlushError()
}

func (r *recorder) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	if !canHijack(r.ResponseWriter) {
		return nil, nil, http.ErrNotSupported
	} else if r.attempt.hasOpenReceipt() {
		return nil, nil, errHijackWithReceipt
	}
	if r.giveUpKeeping(); r.isReplaced {
		return nil, nil, errReplaced
	}
	r.isHijacked = true
	return r.stream.Hijack()
}

// CloseNotify reports no hang-up, because the context of a request with a key ignores that.
func (r *recorder) CloseNotify() <-chan bool {
	return r.stream.CloseNotify()
}

// Unwrap lets [http.ResponseController] set deadlines.
func (r *recorder) Unwrap() http.ResponseWriter {
	return r.ResponseWriter
}

func canHijack(w http.ResponseWriter) bool {
	if wrapper, ok := w.(interface{ Unwrap() http.ResponseWriter }); ok {
		return canHijack(wrapper.Unwrap())
	}
	_, ok := w.(http.Hijacker)
	return ok
}

func (r *recorder) giveUpKeeping() {
	r.isUnkept = true
	r.release()
	r.body = nil
}

// finish ends the attempt before the client has seen anything. If that fails, the client gets the problem.
func (r *recorder) finish() {
	// As with BeginTx, a transaction doesn't outlive its deadline. The handler may have stopped halfway.
	if r.status < 500 && r.attempt.hasOpenReceipt() && isLate(r.stream.request.Context()) {
		r.attempt.Fail(context.DeadlineExceeded)
	}
	if instead := r.attempt.finish(r.stored()); instead != nil {
		r.replace(instead)
	}
}

// replace sends a problem instead of the handler's response.
func (r *recorder) replace(instead *problem) {
	r.isReplaced = true
	replaceHeader(r.Header(), r.earlier)
	instead.reply().send(r.ResponseWriter)
}

// endStream ends the attempt after the client has seen a part of the response.
func (r *recorder) endStream() {
	if r.mustAbort = r.attempt.finish(r.stored()) != nil; r.mustAbort {
		r.stream.lastByte = nil
	}
}

// release sends what the handler has written so far, and lets the rest follow as it comes.
func (r *recorder) release() {
	wasStreaming := r.isStreaming
	if r.isStreaming = true; wasStreaming || r.isReplaced || r.status == 0 {
		return
	}
	// As in net/http, later changes of the headers count only as trailers.
	current := r.Header().Clone()
	replaceHeader(r.Header(), r.head)
	r.stream.WriteHeader(r.status)
	if r.hasWritten {
		// If the client has left, its retry gets the response.
		_, _ = r.stream.Write(r.body)
	}
	// The rest stays as outer middleware has left it, which may have removed Content-Length to compress the body.
	for name, values := range current {
		if isTrailer(name, r.head) {
			r.Header()[name] = values
		}
	}
}

// isTrailer returns whether a field is sent after the body of a response with this head.
func isTrailer(name string, head http.Header) bool {
	declared := strings.Split(strings.Join(head.Values("Trailer"), ","), ",")
	return strings.HasPrefix(name, http.TrailerPrefix) ||
		slices.ContainsFunc(declared, func(field string) bool { return strings.EqualFold(strings.TrimSpace(field), name) })
}

func (r *recorder) stored() storedResponse {
	if r.isUnkept || len(r.body) > storedBytesMax {
		return notKept(max(r.status, http.StatusOK))
	}
	added := r.head.Clone()
	maps.DeleteFunc(added, func(name string, values []string) bool { return slices.Equal(values, r.earlier[name]) })
	return toStored(reply{r.status, added, r.body})
}

func replaceHeader(header, with http.Header) {
	clear(header)
	maps.Copy(header, with)
}
