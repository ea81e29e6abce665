package transport

import (
	"bufio"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"time"
)

// A batch is one HTTP request with one or more calls. Each caller gets its response as soon as its line has arrived.
type batch struct {
	queue *queue
	// entries has nil for each that is settled.
	entries []*entry
	sent    time.Time
}

func (b *batch) run() {
	q, first, isBatch := b.queue, b.entries[0], len(b.entries) > 1
	call := &first.call
	if isBatch {
		call = q.route.batchOf(b.entries)
	}
	var whole *Response
	failed, isSilent := q.node.exchange(first.ctx, call, first.options, func(response *http.Response) error {
		if isBatch && response.StatusCode == http.StatusOK && strings.HasPrefix(response.Header.Get("Content-Type"), "application/x-ndjson") {
			q.update(b.release)
			return b.distribute(response.Body)
		}
		body, err := io.ReadAll(response.Body)
		if err == nil {
			whole = &Response{response.StatusCode, response.Header, body, isFromNode(response)}
		}
		return err
	})

	isRefused := isBatch && whole != nil && call.isFinal(whole.Status)
	q.update(func() {
		b.release()
		q.inFlight--
		switch {
		case isRefused && whole.Status == http.StatusRequestEntityTooLarge:
			q.putBack(b.entries, len(b.entries)/2)
		case isRefused:
			// A proxy may not allow the route.
			q.putBack(b.entries, 1)
		case isSilent:
			q.failWaiting(failed.reason)
		}
	})
	for _, e := range b.entries {
		if e != nil && !isRefused {
			e.settle(whole, failed)
		}
	}
}

// release lets the next batch leave. The caller holds the queue's lock.
func (b *batch) release() {
	if b.queue.newest == b {
		b.queue.newest = nil
	}
}

// distribute gives each line to its entry. It fails if the response ends before each has one.
func (b *batch) distribute(body io.Reader) error {
	lines, open := bufio.NewReader(body), len(b.entries)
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
		if json.Unmarshal(text, &line) != nil || line.Status == 0 || line.Index >= uint(len(b.entries)) || b.entries[line.Index] == nil {
			continue
		}
		header := make(http.Header, len(line.Headers))
		for name, value := range line.Headers {
			header.Set(name, value)
		}
		b.entries[line.Index].settle(&Response{line.Status, header, text, true}, nil)
		b.entries[line.Index] = nil
		open--
	}
}
