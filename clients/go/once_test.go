package onceward_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"onceward"
)

func giving[T any](value T, err error) func(context.Context) (T, error) {
	return func(context.Context) (T, error) { return value, err }
}

var never = giving("", errors.New("the work ran again"))

func codeOf(err error) string {
	refusal := &onceward.Error{Code: fmt.Sprint(err)}
	errors.As(err, &refusal)
	return refusal.Code
}

func TestConcurrentKeysShareBatchesAndGetTheirOwnResults(t *testing.T) {
	for _, refuses := range []bool{false, true} {
		var batches, raws atomic.Int64
		account, gate := newName(), make(chan struct{})
		client := clientOf(relay(t, nodes[0], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			isBatch, isRaw := strings.HasSuffix(r.URL.Path, "batch"), r.Header.Get("Content-Type") == "application/octet-stream"
			if isBatch && batches.Add(1) == 1 {
				close(gate)
			} else if isRaw {
				raws.Add(1)
			}
			<-gate
			if refuses && (isBatch || isRaw) {
				w.WriteHeader(http.StatusForbidden)
			} else {
				next.ServeHTTP(w, r)
			}
		}))
		result := func(index int) string { return strings.Repeat(fmt.Sprint("é<", index), 1+index%20/19*5000) }
		concurrently(200, func(index int) {
			same(t, []any{result(index)}, must(onceward.Once(ctx, client, account, fmt.Sprint(index), giving(result(index), nil))))
		})
		concurrently(200, func(index int) {
			same(t, []any{result(index)}, must(onceward.Once(ctx, client, account, fmt.Sprint(index), never)))
		})
		same(t, []any{true}, raws.Load() > 0)
	}
}

func TestOfConcurrentCallsOneDoesTheWork(t *testing.T) {
	client, account, runs := newClient(), newName(), atomic.Int64{}
	concurrently(100, func(int) {
		same(t, []any{int64(1)}, must(onceward.Once(ctx, client, account, "k", func(context.Context) (int64, error) { return runs.Add(1), nil })))
	})
}

func TestFailedWorkHoldsItsKeyUnlessItIsNotDone(t *testing.T) {
	client, account, declined := newClient(), newName(), errors.New("declined")
	once := func(key string, options onceward.OnceOptions, work func(context.Context) (string, error)) error {
		options.Lease = time.Second
		_, err := onceward.OnceWith(ctx, client, account, key, options, work)
		return err
	}
	plain, takeover := onceward.OnceOptions{}, onceward.OnceOptions{OnLeaseExpiry: onceward.Takeover}
	same(t, []any{true, ""}, errors.Is(once("k", plain, giving("", onceward.NotDone(declined))), declined), stateOf(account, "k"))
	same(t, []any{declined, "indeterminate"}, once("k", plain, giving("", declined)), codeOf(once("k", plain, never)))
	same(t, []any{declined, nil}, once("t", takeover, giving("", declined)), once("t", takeover, giving("paid", nil)))
	same(t, []any{"fingerprint_mismatch"}, codeOf(once("t", onceward.OnceOptions{Fingerprint: "other"}, never)))
	same(t, []any{"invalid_request"}, codeOf(once("\xff", plain, never)))
}

func TestWorkThatFailsEndsALeaseThatMayBeTakenOver(t *testing.T) {
	client, account := newClient(), newName()
	options := onceward.OnceOptions{Lease: time.Hour, OnLeaseExpiry: onceward.Takeover}
	limited, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	for key, work := range map[string]func(context.Context) (string, error){
		"error": giving("", errors.New("declined")),
		"panic": func(context.Context) (string, error) { panic("broken") },
	} {
		panicOf(func() { _, _ = onceward.OnceWith(ctx, client, account, key, options, work) })
		retry, err := onceward.OnceWith(limited, client, account, key, options, giving("paid", nil))
		same(t, []any{"paid", nil}, retry.Value, err)
	}
}

func TestNoRenewalOvertakesTheEndOfALease(t *testing.T) {
	renewing, leases := make(chan struct{}), make(chan string, 100)
	started := sync.OnceFunc(func() { close(renewing) })
	client := clientOf(relay(t, nodes[0], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if strings.HasSuffix(r.URL.Path, "extend") {
			body := must(io.ReadAll(r.Body))
			r.Body = io.NopCloser(bytes.NewReader(body))
			lease := regexp.MustCompile(`"lease_ms":\d+`).Find(body)
			if started(); bytes.HasSuffix(lease, []byte("900")) {
				time.Sleep(200 * time.Millisecond)
			}
			leases <- string(lease)
		}
		next.ServeHTTP(w, r)
	}))
	options := onceward.OnceOptions{Lease: 900 * time.Millisecond, OnLeaseExpiry: onceward.Takeover}
	_, _ = onceward.OnceWith(ctx, client, newName(), "k", options, func(context.Context) (string, error) {
		<-renewing
		return "", errors.New("declined")
	})
	last := <-leases
	same(t, []any{`"lease_ms":900`}, last)
	for len(leases) > 0 {
		last = <-leases
	}
	same(t, []any{`"lease_ms":100`}, last)
}

func TestAKeyWhoseWorkNeverBeganNeedsNoPerson(t *testing.T) {
	account, isFirst := newName(), atomic.Bool{}
	client := clientOf(relay(t, nodes[0], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if isFirst.Swap(true) {
			next.ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(httptest.NewRecorder(), r)
		until(t, func() bool { return stateOf(account, "k") == "indeterminate" })
		w.WriteHeader(http.StatusGatewayTimeout)
	}))
	_, err := onceward.OnceWith(ctx, client, account, "k", onceward.OnceOptions{Lease: 100 * time.Millisecond}, never)
	same(t, []any{true, ""}, errors.Is(err, onceward.ErrUnavailable), stateOf(account, "k"))
}

func TestWorkWhoseResultIsNotKeptIsStillDone(t *testing.T) {
	client, account := newClient(), newName()
	for key, value := range map[string]any{"large": strings.Repeat("x", 300_000), "no-json": math.Inf(1)} {
		got, err := onceward.Once(ctx, client, account, key, giving(value, nil))
		_, again := onceward.Once(ctx, client, account, key, never)
		same(t, []any{value, true, onceward.ErrResultNotKept}, got, errors.Is(err, onceward.ErrResultNotKept), again)
	}
}

func TestACancelledCallerStopsNeitherTheWorkNorItsRenewals(t *testing.T) {
	client, account := newClient(), newName()
	caller, cancel := context.WithCancel(ctx)
	leaseEnd := func() string {
		var record map[string]any
		must(0, client.Call(ctx, http.MethodGet, "/v1/idempotency/"+account+"/k", nil, &record))
		return fmt.Sprint(record["lease_expires_at"])
	}
	outcome, err := onceward.OnceWith(caller, client, account, "k", onceward.OnceOptions{Lease: 3 * time.Second}, func(ctx context.Context) (string, error) {
		cancel()
		first := leaseEnd()
		until(t, func() bool { return leaseEnd() > first })
		return "paid", ctx.Err()
	})
	same(t, []any{onceward.Outcome[string]{Value: "paid"}, nil, "completed"}, outcome, err, stateOf(account, "k"))
}

func TestACallerThatLeavesDuringItsBeginLeavesNoKeyHeld(t *testing.T) {
	account, isFirst := newName(), atomic.Bool{}
	caller, cancel := context.WithCancel(ctx)
	client := clientOf(relay(t, nodes[0], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if !isFirst.Swap(true) {
			next.ServeHTTP(httptest.NewRecorder(), r)
			cancel()
			panic(http.ErrAbortHandler)
		}
		next.ServeHTTP(w, r)
	}))
	_, err := onceward.Once(caller, client, account, "k", never)
	same(t, []any{true, true}, errors.Is(err, context.Canceled), errors.Is(err, onceward.ErrUnavailable))
	same(t, []any{nil, ""}, client.Shutdown(ctx), stateOf(account, "k"))
}

func TestShutdownWaitsForACompletionThatIsRetried(t *testing.T) {
	account, isDown := newName(), atomic.Bool{}
	url := relay(t, nodes[0], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if isDown.Load() {
			w.WriteHeader(http.StatusBadGateway)
		} else {
			next.ServeHTTP(w, r)
		}
	})
	client := must(onceward.New(onceward.Config{Nodes: []string{url}}))
	got, err := onceward.Once(ctx, client, account, "k", func(context.Context) (string, error) {
		isDown.Store(true)
		return "paid", nil
	})
	isDown.Store(false)
	same(t, []any{"paid", true}, got, errors.Is(err, onceward.ErrCompletionPending))
	patient, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	same(t, []any{nil, "completed"}, client.Shutdown(patient), stateOf(account, "k"))
}

func TestCallsGoToTheLeaderThatANodeNames(t *testing.T) {
	var asked [3]atomic.Int64
	var urls []string
	for id := range asked {
		urls = append(urls, serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/livez" {
				asked[id].Add(1)
			}
			w.Header().Set("Onceward-Node", fmt.Sprint(id))
			w.Header().Set("Onceward-Leader", "2")
			fmt.Fprint(w, `{"results": [{"allowed": true}]}`)
		})))
	}
	client := clientOf(urls...)
	for range 100 {
		must(client.Check(ctx, "api", "ann"))
	}
	if asked[2].Load() < 50 {
		t.Errorf("the leader got %d of 100 checks", asked[2].Load())
	}
}

func TestOncePublishesItsEventsOnlyWithItsResult(t *testing.T) {
	client, _ := loggingClient()
	account := newName()
	publishing := func(eventType string, then func(*onceward.Attempt) error) func(context.Context) (string, error) {
		return func(ctx context.Context) (string, error) {
			must(0, onceward.AttemptOf(ctx).Publish(eventType, struct{}{}))
			return eventType, then(onceward.AttemptOf(ctx))
		}
	}
	broken := errors.New("broken")
	_, notDone := onceward.Once(ctx, client, account, "k", publishing("not-done", func(*onceward.Attempt) error { return onceward.NotDone(broken) }))
	_, released := onceward.Once(ctx, client, account, "k", publishing("released", func(a *onceward.Attempt) error { a.Release(); return nil }))
	_, failed := onceward.Once(ctx, client, account, "other", publishing("failed", func(a *onceward.Attempt) error { a.Fail(broken); return nil }))
	same(t, []any{true, true, true}, errors.Is(notDone, broken), errors.Is(released, onceward.ErrReleased), errors.Is(failed, broken))
	for range 2 {
		paid := must(onceward.Once(ctx, client, account, "k", publishing("paid", func(*onceward.Attempt) error { return nil })))
		same(t, []any{"paid", "[{paid}]"}, paid, eventsOf(account))
	}
}

func TestTheEventsOfOnceOutlastAFailureOfItsRequest(t *testing.T) {
	account := newName()
	url, outer := keyed(t, onceward.IdempotencyOptions{}, func(w http.ResponseWriter, r *http.Request) {
		must(onceward.Once(r.Context(), newClient(), account, "k", func(ctx context.Context) (bool, error) {
			return true, onceward.AttemptOf(ctx).Publish("paid", struct{}{})
		}))
		w.WriteHeader(http.StatusBadGateway)
	})
	same(t, []any{"502 ", "[{paid}]", "[]"}, told(post(url, "")), eventsOf(account), eventsOf(outer))
}
