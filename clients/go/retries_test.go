//go:build go1.25

package onceward_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"onceward"
)

// A mockNode admits everything. While it is down, it stores nothing. It needs no socket, so tests can use a virtual clock.
type mockNode struct {
	mu     sync.Mutex
	isDown bool
	stored []string
}

func (n *mockNode) RoundTrip(r *http.Request) (*http.Response, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	w := httptest.NewRecorder()
	w.Header().Set("Onceward-Node", "1")
	switch operation := path.Base(r.URL.Path); {
	case operation == "livez":
	case operation == "begin":
		fmt.Fprint(w, `{"token": 1}`)
	case operation == "check":
		fmt.Fprint(w, `{"results": [{"allowed": true, "period": {}}]}`)
	case n.isDown:
		w.WriteHeader(http.StatusServiceUnavailable)
	case operation == "batch":
		w.WriteHeader(http.StatusNotFound)
	default:
		n.stored = append(n.stored, operation)
	}
	return w.Result(), nil
}

// comeBack ends the outage, and returns the calls that are stored within ten minutes.
func (n *mockNode) comeBack() []string {
	n.mu.Lock()
	n.isDown = false
	n.mu.Unlock()
	time.Sleep(10 * time.Minute)
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Sorted(slices.Values(n.stored))
}

// inOutage runs a test with a virtual clock, and a client whose node is down.
func inOutage(t *testing.T, test func(*testing.T, *onceward.Client, *mockNode, *logs)) {
	synctest.Test(t, func(t *testing.T) {
		node, log := &mockNode{isDown: true}, &logs{}
		config := onceward.Config{Nodes: []string{newName()}, HTTPClient: &http.Client{Transport: node}, Logger: slog.New(slog.NewTextHandler(log, nil))}
		test(t, must(onceward.New(config)), node, log)
	})
}

// leaveResults leaves a completion, an abandon, a settlement and a refund to the background.
func leaveResults(client *onceward.Client) {
	_, _ = onceward.Once(ctx, client, "ann", "paid", func(ctx context.Context) (int, error) {
		return 1, onceward.AttemptOf(ctx).Publish("order.paid", struct{}{})
	})
	_, _ = onceward.Once(ctx, client, "ann", "declined", func(context.Context) (int, error) { return 0, onceward.NotDone(io.EOF) })
	_ = client.Reserve(ctx, []onceward.Limit{{Policy: "tokens", Key: "ann", Cost: 40}}, func(r *onceward.Reservation) error { return r.SetCost(7) })
	metered := client.RateLimit(onceward.RateLimitOptions{Limits: []string{"calls"}, Key: ann})
	metered(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500) })).ServeHTTP(httptest.NewRecorder(), post("/", ""))
}

func TestWorkIsChargedAlthoughItsResponseIsNotStoredYet(t *testing.T) {
	inOutage(t, func(t *testing.T, client *onceward.Client, node *mockNode, _ *logs) {
		metered := client.RateLimit(onceward.RateLimitOptions{Limits: []string{"calls"}, Key: ann})
		keyed := client.Idempotency(onceward.IdempotencyOptions{Account: ann})
		w, request := httptest.NewRecorder(), post("/", "")
		request.Header.Set("Idempotency-Key", "k")
		metered(keyed(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(201) }))).ServeHTTP(w, request)
		same(t, []any{504, []string{"complete"}, nil}, w.Code, node.comeBack(), client.Shutdown(ctx))
	})
}

func TestKnownResultsOutlastAnOutageOfAnHour(t *testing.T) {
	inOutage(t, func(t *testing.T, client *onceward.Client, node *mockNode, log *logs) {
		leaveResults(client)
		time.Sleep(time.Hour)
		stored := node.comeBack()
		same(t, []any{[]string{"abandon", "complete", "refund", "settle"}, nil, 0}, stored, client.Shutdown(ctx), log.count("level=ERROR"))
	})
}

func TestShutdownLogsWhatIsNotStoredByItsDeadlineAndEndsItsRetries(t *testing.T) {
	for _, deadline := range []time.Duration{0, time.Minute} {
		inOutage(t, func(t *testing.T, client *onceward.Client, node *mockNode, log *logs) {
			leaveResults(client)
			limited, began, wait := ctx, time.Now(), 5*time.Second
			if deadline > 0 {
				var cancel context.CancelFunc
				limited, cancel = context.WithTimeout(ctx, deadline)
				defer cancel()
				wait = deadline
			}
			err := client.Shutdown(limited)
			same(t, []any{true, wait}, errors.Is(err, context.DeadlineExceeded), time.Since(began))
			for _, line := range []string{
				"account=ann key=paid status=200 events=[order.paid]", `open" account=ann key=declined`,
				`settled" policy=tokens key=ann cost=7`, `refunded" policy=calls key=ann cost=1`,
			} {
				same(t, []any{line, 1}, line, log.count(line))
			}
			stored := node.comeBack()
			same(t, []any{0}, len(stored))
			leaveResults(client)
			stored = node.comeBack()
			same(t, []any{"abandon complete refund settle"}, strings.Join(stored, " "))
		})
	}
}
