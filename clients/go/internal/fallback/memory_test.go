package fallback

import (
	"strconv"
	"testing"
	"time"
)

func bucket(number int) Bucket {
	return Bucket{Key: strconv.Itoa(number)}
}

func fits(m *Memory, number int, now time.Time) bool {
	return m.Take([]Charge{{Bucket: bucket(number), Limit: 1, Cost: 1, Window: time.Hour}}, now)[0].Fits
}

func expectFull(t *testing.T, m *Memory) {
	t.Helper()
	if size := m.results.order.Len() + m.counts.order.Len(); size != 50_000 || size != len(m.results.elements)+len(m.counts.elements) {
		t.Errorf("the memory has %d entries", size)
	}
}

func TestResultsNeverPushOutARunningCount(t *testing.T) {
	m := NewMemory()
	fits(m, 0, time.Now())
	for number := range 2 * entriesMax {
		m.Remember(bucket(number), Result{Header: "known"})
		m.Recall(bucket(1))
	}
	expectFull(t, m)
	if fits(m, 0, time.Now()) || m.Recall(bucket(1)).Header == "" || m.Recall(bucket(2)).Header != "" {
		t.Error("the wrong entry was dropped")
	}
}

func TestAFloodOfKeysDoesNotFreeOneThatStaysInUse(t *testing.T) {
	m, now := NewMemory(), time.Now()
	for number := range 2 * entriesMax {
		if fits(m, number, now); fits(m, 0, now) {
			t.Fatal("a count was dropped after", number)
		}
	}
	if m.Remember(bucket(0), Result{Header: "known"}); m.Recall(bucket(0)).Header != "" {
		t.Error("a result has replaced a count")
	}
	expectFull(t, m)
}

func TestCountsThatHaveEndedMakeRoomForResults(t *testing.T) {
	m := NewMemory()
	for number := range entriesMax {
		fits(m, number, time.Now().Add(-2*time.Hour))
	}
	if m.Remember(bucket(0), Result{Header: "known"}); m.Recall(bucket(0)).Header == "" {
		t.Error("the result is not remembered")
	}
}

func TestTokensComeBackOnlyOnceAndOnlyToTheirWindow(t *testing.T) {
	m, now := NewMemory(), time.Now()
	charges := []Charge{{Bucket: bucket(0), Limit: 1, Cost: 1, Window: time.Hour}}
	first := m.Take(charges, now)
	m.GiveBack(first)
	second := m.Take(charges, now)
	m.GiveBack(first)
	if !second[0].Fits || fits(m, 0, now.Add(time.Hour-1)) || !fits(m, 0, now.Add(time.Hour)) {
		t.Error("the window is wrong")
	}
	if m.GiveBack(second); fits(m, 0, now.Add(time.Hour)) {
		t.Error("a later window got the token")
	}
}
