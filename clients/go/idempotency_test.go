package onceward_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"onceward"
)

// counting responds with the number of its run.
func counting() http.Handler {
	var runs atomic.Int64
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, runs.Add(1)) })
}

// keyed serves a handler behind the middleware, and also returns the account of all requests.
func keyed(t *testing.T, options onceward.IdempotencyOptions, handler http.HandlerFunc) (url, account string) {
	options.Account = newUser()
	return serve(t, newClient().Idempotency(options)(handler)), options.Account(nil)
}

func TestABodyThatEarlierMiddlewareHasReadStillCounts(t *testing.T) {
	client, log := loggingClient()
	app := client.Idempotency(onceward.IdempotencyOptions{Account: newUser()})(counting())
	url := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		must(0, r.ParseForm())
		must(io.Copy(io.Discard, r.Body))
		app.ServeHTTP(w, r)
	}))
	form := func(body string) string {
		return told(post(url, body, "Idempotency-Key", "form", "Content-Type", "application/x-www-form-urlencoded"))
	}
	same(t, []any{"200 1", "200 1", "422 fingerprint_mismatch"}, form("a=1"), form("a=1"), form("a=2"))
	same(t, []any{"503 unavailable", 1}, told(post(url, "{}")), log.count("the body of the request is gone"))
}

func TestAFlushReachesTheClientAndTheWholeStreamIsReplayed(t *testing.T) {
	seen := make(chan struct{})
	url, account := keyed(t, onceward.IdempotencyOptions{}, func(w http.ResponseWriter, _ *http.Request) {
		controller := http.NewResponseController(w)
		fmt.Fprintln(w, "first")
		same(t, []any{nil, nil}, controller.SetWriteDeadline(time.Now().Add(time.Hour)), controller.Flush())
		<-seen
		fmt.Fprint(w, "last")
	})
	body := bufio.NewReader(open(post(url, "")).Body)
	same(t, []any{"first\n"}, must(body.ReadString('\n')))
	close(seen)
	same(t, []any{"last", "completed", "200 first\nlast"}, string(must(io.ReadAll(body))), stateOf(account, "k"), told(post(url, "")))
}

func TestNoResponseIsWholeUnlessItIsStored(t *testing.T) {
	for _, way := range []string{"buffered", "chunked", "with a length"} {
		url, _ := keyed(t, onceward.IdempotencyOptions{}, func(w http.ResponseWriter, r *http.Request) {
			must(0, newClient().Call(ctx, http.MethodDelete, "/v1/idempotency/"+onceward.AttemptOf(r.Context()).Account()+"/k", nil, nil))
			if way == "with a length" {
				w.Header().Set("Content-Length", "20000")
			}
			// net/http sends such parts even without a flush.
			for range 2 {
				if fmt.Fprint(w, strings.Repeat("x", 10_000)); way != "buffered" {
					w.(http.Flusher).Flush()
				}
			}
		})
		if way == "buffered" {
			same(t, []any{"409 in_progress"}, told(post(url, "")))
		} else if body, err := io.ReadAll(open(post(url, "")).Body); err == nil {
			t.Errorf("%s: the client got all %d bytes, although another attempt may have the key", way, len(body))
		}
	}
}

func TestAHijackedConnectionWorksAndIsNotRunAgain(t *testing.T) {
	url, account := keyed(t, onceward.IdempotencyOptions{}, func(w http.ResponseWriter, _ *http.Request) {
		conn, _, err := http.NewResponseController(w).Hijack()
		defer must(conn, err).Close()
		fmt.Fprint(conn, "HTTP/1.1 202 x\r\ncontent-length: 3\r\n\r\nown")
	})
	same(t, []any{"202 own"}, told(post(url, "")))
	until(t, func() bool { return stateOf(account, "k") == "completed" })
	same(t, []any{"409 answer_not_kept"}, told(post(url, "")))
}

func TestAReplayHasOnlyWhatTheHandlerHasSent(t *testing.T) {
	var requests atomic.Int64
	app := newClient().Idempotency(onceward.IdempotencyOptions{Account: newUser()})(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		w.Header()["Link"] = []string{"a", "b"}
		w.Header().Set("Trailer", "X-Sum")
		w.WriteHeader(http.StatusCreated)
		w.Header().Set("X-Late", "1")
		fmt.Fprint(w, "<html>")
		w.Header().Set("X-Sum", "1")
	}))
	url := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Number", fmt.Sprint(requests.Add(1)))
		app.ServeHTTP(w, r)
	}))
	for _, want := range [][2]string{{"1", "1"}, {"2", ""}} {
		response := open(post(url, ""))
		must(io.ReadAll(response.Body))
		same(t, []any{201, []string{"a", "b"}, "text/html; charset=utf-8", "", want[0], want[1]}, response.StatusCode, response.Header["Link"],
			response.Header.Get("Content-Type"), response.Header.Get("X-Late"), response.Header.Get("X-Number"), response.Trailer.Get("X-Sum"))
	}
}

func TestAKeyedHandlerKeepsTheDeadlineOfItsContext(t *testing.T) {
	app := newClient().Idempotency(onceward.IdempotencyOptions{Account: newUser()})(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, hasDeadline := r.Context().Deadline()
		fmt.Fprint(w, hasDeadline)
	}))
	url := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), time.Hour)
		defer cancel()
		app.ServeHTTP(w, r.WithContext(ctx))
	}))
	same(t, []any{"200 true"}, told(post(url, "")))
}

func TestAHandlerMayReleaseItsKeyOrFail(t *testing.T) {
	var runs atomic.Int64
	url, _ := keyed(t, onceward.IdempotencyOptions{}, func(w http.ResponseWriter, r *http.Request) {
		if fmt.Fprint(w, "later"); runs.Add(1) == 1 {
			onceward.AttemptOf(r.Context()).Release()
		} else {
			onceward.AttemptOf(r.Context()).Fail(errors.New("the bank is closed"))
		}
	})
	same(t, []any{"200 later", "500 handler_failed", "500 handler_failed"}, told(post(url, "")), told(post(url, "")), told(post(url, "")))
	same(t, []any{int64(2)}, runs.Load())
}

func TestAnInnerLayerThatDiffersFreesTheKeyAndFails(t *testing.T) {
	constant := func(own string) func(*http.Request, []byte) []byte {
		return func(*http.Request, []byte) []byte { return []byte(own) }
	}
	type options = onceward.IdempotencyOptions
	for _, each := range []struct {
		difference string
		change     func(*options)
	}{
		{"", func(o *options) { o.Required, o.Lease, o.Frees = true, 30*time.Second, []int{429, 401} }},
		{"", func(o *options) { o.Account, o.When = newUser(), func(*http.Request) bool { return false } }},
		{"Account", func(o *options) { o.Account = newUser() }},
		{"Fingerprint", func(o *options) { o.Fingerprint = constant("inner") }},
		{"KeyHeader", func(o *options) { o.KeyHeader = "X-Key" }},
		{"TTL", func(o *options) { o.TTL = 0 }},
		{"Frees Scope", func(o *options) { o.Frees, o.Scope = []int{}, "shop" }},
	} {
		client, log := loggingClient()
		outer := options{Account: newUser(), TTL: time.Hour, Fingerprint: constant("outer")}
		inner := outer
		each.change(&inner)
		url := serve(t, client.Idempotency(outer)(client.Idempotency(inner)(counting())))
		if first, retry := told(post(url, "")), told(post(url, "")); each.difference == "" {
			same(t, []any{"200 1", "200 1", 0}, first, retry, log.count("onceward"))
		} else {
			same(t, []any{"500 handler_failed", "500 handler_failed", ""}, first, retry, stateOf(outer.Account(nil), "k"))
			same(t, []any{true, true}, log.count("["+each.difference+"]") > 0, log.count("a When that") > 0)
		}
	}
}

func TestLayersThatDifferFreeTheKeyBehindAPrefixButNeverOfASuccess(t *testing.T) {
	client, _ := loggingClient()
	user := newUser()
	inner := http.StripPrefix("/api", client.Idempotency(onceward.IdempotencyOptions{Account: user, TTL: time.Hour})(counting()))
	outer, runs := client.Idempotency(onceward.IdempotencyOptions{Account: user}), counting()
	same(t, []any{"500 handler_failed", ""}, told(post(serve(t, outer(inner))+"/api/pay", "")), stateOf(user(nil), "k"))
	url := serve(t, outer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		inner.ServeHTTP(httptest.NewRecorder(), r)
		runs.ServeHTTP(w, r)
	})))
	same(t, []any{"200 1", "200 1"}, told(post(url+"/api/pay", "")), told(post(url+"/api/pay", "")))
}

func TestASubRequestNeverFreesTheKeyOfItsCaller(t *testing.T) {
	for _, each := range []struct {
		ttl               time.Duration
		method, path, key string
		subResponses      string
	}{
		{time.Hour, "POST", "/refund", "", "200 false 1,200 false 2,"},
		{time.Hour, "POST", "/refund", "own", "200 true 1,200 true 1,"},
		{time.Hour, "POST", "/batch", "own", "200 true 1,200 true 1,"},
		{time.Hour, "POST", "/refund", "k", "500,500,"},
		{time.Hour, "PUT", "/batch", "k", "500,500,"},
		{time.Hour, "POST", "/batch", "k", "500,500,"},
		{0, "POST", "/refund", "", "200 true 1,200 true 2,"},
		{0, "POST", "/refund", "own", "200 true 1,200 true 1,"},
	} {
		for _, status := range []int{200, 500} {
			client, _ := loggingClient()
			user, refunds, batches := newUser(), counting(), counting()
			inner := client.Idempotency(onceward.IdempotencyOptions{Account: user, TTL: each.ttl})(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				fmt.Fprintf(w, " %t ", onceward.AttemptOf(r.Context()) != nil)
				refunds.ServeHTTP(w, r)
			}))
			url := serve(t, client.Idempotency(onceward.IdempotencyOptions{Account: user})(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.WriteHeader(status)
				for range 2 {
					sub, response := must(http.NewRequestWithContext(r.Context(), each.method, each.path, nil)), httptest.NewRecorder()
					if each.key != "" {
						sub.Header.Set("Idempotency-Key", each.key)
					}
					inner.ServeHTTP(response, sub)
					body, _, _ := strings.Cut(response.Body.String(), "{")
					fmt.Fprintf(w, "%d%s,", response.Code, body)
				}
				batches.ServeHTTP(w, r)
			})))
			want := fmt.Sprintf("%d %s1", status, each.subResponses)
			same(t, []any{want, want}, told(post(url+"/batch", "")), told(post(url+"/batch", "")))
		}
	}
}

func TestACompletionDoesNotWaitForALongRetryAfter(t *testing.T) {
	var wasShed atomic.Bool
	client := clientOf(relay(t, nodes[0], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if strings.Contains(r.URL.Path, "complete") && !wasShed.Swap(true) {
			w.Header().Set("Retry-After", "600")
			w.WriteHeader(http.StatusTooManyRequests)
		} else {
			next.ServeHTTP(w, r)
		}
	}))
	url := serve(t, client.Idempotency(onceward.IdempotencyOptions{Account: newUser()})(counting()))
	same(t, []any{"200 1", true}, told(post(url, "")), wasShed.Load())
}

func TestKeepOverridesFrees(t *testing.T) {
	runs := counting()
	url, _ := keyed(t, onceward.IdempotencyOptions{}, func(w http.ResponseWriter, r *http.Request) {
		onceward.AttemptOf(r.Context()).Keep()
		w.WriteHeader(http.StatusUnauthorized)
		runs.ServeHTTP(w, r)
	})
	same(t, []any{"401 1", "401 1"}, told(post(url, "")), told(post(url, "")))
}

func TestAReplayHasTheSameHeaderBytes(t *testing.T) {
	for _, values := range [][]string{{"caf\xe9"}, {"café €"}, {"caf\xe9", "café"}} {
		url, _ := keyed(t, onceward.IdempotencyOptions{}, func(w http.ResponseWriter, _ *http.Request) {
			w.Header()["X-Name"] = values
			w.WriteHeader(http.StatusOK)
		})
		first, retry := open(post(url, "")).Header, open(post(url, "")).Header
		same(t, []any{values, values, "true"}, first["X-Name"], retry["X-Name"], retry.Get("Idempotent-Replayed"))
	}
}

// withDeadline gives the rest a context whose deadline passes while the handler waits for it.
func withDeadline(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 2*time.Second)
		defer cancel()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

func TestAHandlerThatGivesUpAtItsDeadlineHasNotSucceeded(t *testing.T) {
	user, hasRun := newUser(), atomic.Bool{}
	url := serve(t, withDeadline(newClient().Idempotency(onceward.IdempotencyOptions{Account: user})(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		hasRun.Store(true)
		must(0, onceward.AttemptOf(r.Context()).Publish("paid", struct{}{}))
		<-r.Context().Done()
	}))))
	// On a busy machine, the deadline can pass before the key is begun.
	until(t, func() bool { return told(post(url, "")) == "500 " || hasRun.Load() })
	until(t, func() bool { return stateOf(user(nil), "k") == "completed" })
	same(t, []any{"500 ", "[{paid}]"}, told(post(url, "")), eventsOf(user(nil)))
}

func TestAPayloadThatIsNoObjectIsRefusedAndTheOtherEventsArePublished(t *testing.T) {
	url, account := keyed(t, onceward.IdempotencyOptions{}, func(w http.ResponseWriter, r *http.Request) {
		attempt := onceward.AttemptOf(r.Context())
		must(0, attempt.Publish("good", json.RawMessage(` {"id": 1}`)))
		for _, payload := range []any{[]byte(`{"id": 1}`), []int{1}, "text", nil} {
			fmt.Fprint(w, strings.Contains(fmt.Sprint(attempt.Publish("bad", payload)), "json.RawMessage"), ",")
		}
	})
	same(t, []any{"200 true,true,true,true,"}, told(post(url, "")))
	same(t, []any{"[{good}]"}, eventsOf(account))
}

func TestAnUploadLeavesNoTemporaryFiles(t *testing.T) {
	temporary := t.TempDir()
	t.Setenv("TMPDIR", temporary)
	url, _ := keyed(t, onceward.IdempotencyOptions{}, func(w http.ResponseWriter, r *http.Request) {
		must(0, r.ParseMultipartForm(1))
		fmt.Fprint(w, len(must(os.ReadDir(temporary))))
	})
	const upload = "--b\r\nContent-Disposition: form-data; name=f; filename=f\r\n\r\ncontent\r\n--b--\r\n"
	same(t, []any{"200 1"}, told(post(url, upload, "Idempotency-Key", "k", "Content-Type", "multipart/form-data; boundary=b")))
	same(t, []any{0}, len(must(os.ReadDir(temporary))))
}

type conflict struct{ error }

func (conflict) SQLState() string { return "40001" }

func TestAConflictWithoutAReceiptIsLoggedLikeAnyFailure(t *testing.T) {
	client, log := loggingClient()
	url := serve(t, client.Idempotency(onceward.IdempotencyOptions{Account: newUser()})(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		onceward.AttemptOf(r.Context()).Fail(conflict{errors.New("not serializable")})
	})))
	same(t, []any{"500 handler_failed", 1}, told(post(url, "")), log.count("not serializable"))
}
