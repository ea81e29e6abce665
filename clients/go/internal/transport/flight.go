package transport

import (
	"bufio"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"time"
)

// A flight is one HTTP request with one or more calls. Each caller gets its response as soon as its line has arrived.
type flight struct {
	queue *queue
	// entries has nil for each that is settled.
	entries []*entry
	sent    time.Time
}

func (f *flight) run() {
	q, first, isBatch := f.queue, f.entries[0], len(f.entries) > 1
	call := &first.call
	if isBatch {
		call = q.route.batchOf(f.entries)
	}
	var whole *Response
	failed, isSilent := q.node.exchange(first.ctx, call, first.terms, func(response *http.Response) error {
		if isBatch && response.StatusCode == http.StatusOK && strings.HasPrefix(response.Header.Get("Content-Type"), "application/x-ndjson") {
			q.update(f.release)
			return f.handOut(response.Body)
		}
		body, err := io.ReadAll(response.Body)
		if err == nil {
			whole = &Response{response.StatusCode, response.Header, body, isFromNode(response)}
		}
		return err
	})

	isRefused := isBatch && whole != nil && call.isFinal(whole.Status)
	q.update(func() {
		f.release()
		q.inFlight--
		switch {
		case isRefused && whole.Status == http.StatusRequestEntityTooLarge:
			q.putBack(f.entries, len(f.entries)/2)
		case isRefused:
			// An older node doesn't know the route, and a proxy may not allow it.
			q.putBack(f.entries, 1)
		case isSilent:
			q.failWaiting(failed.reason)
		}
	})
	for _, e := range f.entries {
		if e != nil && !isRefused {
			e.settle(whole, failed)
		}
	}
}

// release lets the next batch leave. The caller holds the queue's lock.
func (f *flight) release() {
	if f.queue.newest == f {
		f.queue.newest = nil
	}
}

// handOut gives each line to its entry. It fails if the response ends before each has one.
func (f *flight) handOut(body io.Reader) error {
	lines, open := bufio.NewReader(body), len(f.entries)
	for {
		text, err := lines.ReadBytes('\n')
		if err != nil && open == 0 {
			return nil
		} else if err != nil {
			return err
		}
		var line struct {
			Index   uint
			Status  int
			Headers map[string]string
		}
		if json.Unmarshal(text, &line) != nil || line.Status == 0 || line.Index >= uint(len(f.entries)) || f.entries[line.Index] == nil {
			continue
		}
		header := make(http.Header, len(line.Headers))
		for name, value := range line.Headers {
			header.Set(name, value)
		}
		f.entries[line.Index].settle(&Response{line.Status, header, text, true}, nil)
		f.entries[line.Index] = nil
		open--
	}
}
