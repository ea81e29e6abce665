// Package fallback has the bounded memory with which a process enforces limits while all nodes are down: the last result
// of each bucket, and its count in a fixed window.
package fallback

import (
	"container/list"
	"sync"
	"time"
)

const (
	// entriesMax bounds the results and the counts together.
	entriesMax = 50_000
	// A full memory is searched for counts that have ended at most once in sweepEvery.
	sweepEvery = time.Second
)

// A Bucket is a key under either a stored policy or an inline rate of Tokens in Window.
type Bucket struct {
	Cluster, Policy, Key string
	Tokens               int64
	Window               time.Duration
}

// A Result is what a node has last said about a bucket.
type Result struct {
	// Header is its RateLimit-Policy header, which is parsed only in an outage.
	Header              string
	IsExempt, IsBlocked bool
	BannedUntil         time.Time
}

// A Charge asks for Cost of the Limit tokens that a bucket has in each Window.
type Charge struct {
	Bucket      Bucket
	Limit, Cost int64
	Window      time.Duration
}

// A Verdict is the outcome of one charge.
type Verdict struct {
	Fits      bool
	Remaining int64
	// EndsIn is the rest of the bucket's window.
	EndsIn time.Duration

	count *entry
	cost  int64
}

// An entry is either a result or a count.
type entry struct {
	bucket Bucket
	result Result
	used   int64
	endsAt time.Time
}

// A Memory is safe for concurrent use. When it is full, it drops counts that have ended, and then the least recently used
// result. Only a new count can push out a running one.
type Memory struct {
	mu              sync.Mutex
	results, counts lru
	sweptAt         time.Time
}

// NewMemory returns an empty memory.
func NewMemory() *Memory {
	return &Memory{results: lru{elements: map[Bucket]*list.Element{}}, counts: lru{elements: map[Bucket]*list.Element{}}}
}

// Remember stores the result of a bucket, unless running counts fill the memory.
func (m *Memory) Remember(bucket Bucket, result Result) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if known := m.results.use(bucket); known != nil {
		known.result = result
	} else if m.makeRoom(time.Now()) {
		m.results.add(&entry{bucket: bucket, result: result})
	}
}

// Recall returns the result of a bucket, or the zero value.
func (m *Memory) Recall(bucket Bucket) Result {
	m.mu.Lock()
	defer m.mu.Unlock()
	if known := m.results.use(bucket); known != nil {
		return known.result
	}
	return Result{}
}

// Take returns a verdict for each charge, and takes the costs only if all of them fit.
func (m *Memory) Take(charges []Charge, now time.Time) []Verdict {
	m.mu.Lock()
	defer m.mu.Unlock()
	verdicts, doAllFit := make([]Verdict, len(charges)), true
	for index, charge := range charges {
		count := m.runningCount(charge, now)
		verdict := Verdict{Fits: charge.Cost >= 0 && charge.Cost <= charge.Limit-count.used, EndsIn: count.endsAt.Sub(now), count: count}
		if verdict.Fits {
			count.used, verdict.cost = count.used+charge.Cost, charge.Cost
		}
		verdicts[index], doAllFit = verdict, doAllFit && verdict.Fits
	}
	if !doAllFit {
		giveBack(verdicts)
	}
	for index, verdict := range verdicts {
		verdicts[index].Remaining = max(charges[index].Limit-verdict.count.used, 0)
	}
	return verdicts
}

// GiveBack returns what Take has taken. That has no effect on a later window, or after Reset.
func (m *Memory) GiveBack(verdicts []Verdict) {
	m.mu.Lock()
	defer m.mu.Unlock()
	giveBack(verdicts)
}

// Reset clears the count of a bucket.
func (m *Memory) Reset(bucket Bucket) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.counts.remove(m.counts.elements[bucket])
}

// The caller of the following functions holds the lock.

func giveBack(verdicts []Verdict) {
	for index, verdict := range verdicts {
		verdict.count.used, verdicts[index].cost = verdict.count.used-verdict.cost, 0
	}
}

func (m *Memory) runningCount(charge Charge, now time.Time) *entry {
	count := m.counts.use(charge.Bucket)
	if count != nil && now.Before(count.endsAt) {
		return count
	}
	if m.counts.remove(m.counts.elements[charge.Bucket]); !m.makeRoom(now) {
		m.counts.remove(m.counts.order.Back())
	}
	count = &entry{bucket: charge.Bucket, endsAt: now.Add(charge.Window)}
	m.counts.add(count)
	return count
}

// makeRoom returns false if only running counts are left.
func (m *Memory) makeRoom(now time.Time) bool {
	if m.isFull() && now.Sub(m.sweptAt) >= sweepEvery {
		m.sweptAt = now
		for _, element := range m.counts.elements {
			if !now.Before(element.Value.(*entry).endsAt) {
				m.counts.remove(element)
			}
		}
	}
	if m.isFull() {
		m.results.remove(m.results.order.Back())
	}
	return !m.isFull()
}

func (m *Memory) isFull() bool {
	return len(m.results.elements)+len(m.counts.elements) >= entriesMax
}

// An lru has entries in the order of their use, the latest first.
type lru struct {
	elements map[Bucket]*list.Element
	order    list.List
}

// use returns nil if the bucket has no entry.
func (l *lru) use(bucket Bucket) *entry {
	element := l.elements[bucket]
	if element == nil {
		return nil
	}
	l.order.MoveToFront(element)
	return element.Value.(*entry)
}

func (l *lru) add(e *entry) {
	l.elements[e.bucket] = l.order.PushFront(e)
}

// remove ignores nil.
func (l *lru) remove(element *list.Element) {
	if element != nil {
		delete(l.elements, l.order.Remove(element).(*entry).bucket)
	}
}
