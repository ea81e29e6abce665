// Package frameworks tests what only Gin's and Echo's own ways to respond can show.
package frameworks

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"onceward"
)

// layers are the middleware of one new user.
type layers struct {
	client                *onceward.Client
	user                  string
	keyed, counts, resets func(http.Handler) http.Handler
}

func newLayers(t *testing.T, log io.Writer) layers {
	logger, name := slog.New(slog.NewTextHandler(log, nil)), fmt.Sprint("go-", rand.Uint64())
	client, err := onceward.New(onceward.Config{Nodes: strings.Fields(os.Getenv("ONCEWARD_NODES")), Deadline: time.Minute, Logger: logger})
	if err != nil {
		t.Fatal(err)
	}
	user := func(*http.Request) string { return name }
	return layers{
		client, name,
		client.Idempotency(onceward.IdempotencyOptions{Account: user}),
		client.RateLimit(onceward.RateLimitOptions{Limits: []string{"2/day"}, Key: user, Counts: []int{401}, Timeout: 30 * time.Second}),
		client.RateLimit(onceward.RateLimitOptions{Limits: []string{"2/hour"}, Scope: "login", Key: user, Resets: []int{200}, Timeout: 30 * time.Second}),
	}
}

func oneCallAMonth(t *testing.T, with layers) func(http.Handler) http.Handler {
	if err := with.client.PutPolicy(context.Background(), with.user, map[string]any{"algorithm": "calendar", "rate": "1/month"}); err != nil {
		t.Fatal(err)
	}
	user := func(*http.Request) string { return with.user }
	return with.client.RateLimit(onceward.RateLimitOptions{Limits: []string{with.user}, Key: user, Timeout: 30 * time.Second})
}

// post uploads a file, with the path as the key. It returns the status, the body, and whether that was a replay.
func post(app http.Handler, path string) string {
	server := httptest.NewServer(app)
	defer server.Close()
	const upload = "--b\r\nContent-Disposition: form-data; name=f; filename=f\r\n\r\ncontent\r\n--b--\r\n"
	request, _ := http.NewRequest("POST", server.URL+path, strings.NewReader(upload))
	request.Header.Set("Idempotency-Key", path)
	request.Header.Set("Content-Type", "multipart/form-data; boundary=b")
	response, err := server.Client().Do(request)
	if err != nil {
		return "broken"
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return "broken"
	} else if response.Header.Get("Idempotent-Replayed") != "" {
		return fmt.Sprintf("again %d %s", response.StatusCode, body)
	}
	return fmt.Sprintf("%d %s", response.StatusCode, body)
}

// expect posts once for each wanted beginning of a response.
func expect(t *testing.T, app http.Handler, path string, wanted ...string) {
	t.Helper()
	for _, want := range wanted {
		if got := post(app, path); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}

// expectNoUploadLeft needs a handler that parses its upload into a file, and responds with 204.
func expectNoUploadLeft(t *testing.T, app http.Handler, path string) {
	t.Helper()
	temporary := t.TempDir()
	t.Setenv("TMPDIR", temporary)
	expect(t, app, path, "204")
	if files, _ := os.ReadDir(temporary); len(files) > 0 {
		t.Errorf("%s has left %v", path, files)
	}
}
