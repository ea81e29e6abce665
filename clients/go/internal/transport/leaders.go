package transport

import (
	"cmp"
	"net/http"
	"slices"
	"sync"
)

// With more than topicsMax topics, all are forgotten.
const topicsMax = 10_000

// leaders knows which node leads what, from the headers of responses. Asking the leader saves a hop.
type leaders struct {
	mu sync.Mutex
	// last is the index of the URL that has responded last.
	last int
	// ids has the id of the node behind each URL, or "" if it has not responded yet.
	ids []string
	// byTopic has the id of each topic's leader.
	byTopic map[string]string
}

func newLeaders(urls int) *leaders {
	return &leaders{ids: make([]string, urls), byTopic: map[string]string{}}
}

// of returns the index of the URL to ask first.
func (l *leaders) of(topic string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	if leader, isKnown := l.byTopic[topic]; isKnown {
		// A leader without a URL is one of the nodes that have not responded yet.
		for _, id := range [...]string{leader, ""} {
			if index := slices.Index(l.ids, id); index >= 0 {
				return index
			}
		}
	}
	return l.last
}

func (l *leaders) learn(topic string, index int, header http.Header) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last = index
	id := header.Get("Onceward-Node")
	if id == "" {
		return
	}
	l.ids[index] = id
	if len(l.byTopic) >= topicsMax {
		clear(l.byTopic)
	}
	if topic != "" {
		l.byTopic[topic] = cmp.Or(header.Get("Onceward-Leader"), id)
	}
}
