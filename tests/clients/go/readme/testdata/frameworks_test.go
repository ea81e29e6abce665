// The middleware in Debian's Echo and Gin. ../readme_test.go adds the lines of the README.
package main

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v4"
	"github.com/labstack/echo/v4/middleware"

	"onceward"
)

func newClient(t *testing.T, log io.Writer) (client *onceward.Client, user func(*http.Request) string) {
	logger, name := slog.New(slog.NewTextHandler(log, nil)), fmt.Sprint("go-", rand.Uint64())
	client, err := onceward.New(onceward.Config{Nodes: strings.Fields(os.Getenv("ONCEWARD_NODES")), Deadline: time.Minute, Logger: logger})
	if err != nil {
		t.Fatal(err)
	}
	return client, func(*http.Request) string { return name }
}

// expect posts once for each wanted beginning of a response, with the path as the key.
func expect(t *testing.T, app http.Handler, path string, wanted ...string) {
	t.Helper()
	server := httptest.NewServer(app)
	defer server.Close()
	for _, want := range wanted {
		request, _ := http.NewRequest("POST", server.URL+path, nil)
		request.Header.Set("Idempotency-Key", path)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(response.Body)
		if got := fmt.Sprintf("%d %s", response.StatusCode, body); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}

func inEcho(t *testing.T, log io.Writer, adapt func(func(http.Handler) http.Handler) echo.MiddlewareFunc) *echo.Echo {
	client, user := newClient(t, log)
	keyed := adapt(client.Idempotency(onceward.IdempotencyOptions{Account: user}))
	counts := adapt(client.RateLimit(onceward.RateLimitOptions{Limits: []string{"2/day"}, Key: user, Counts: []int{401}, Timeout: 30 * time.Second}))
	resets := adapt(client.RateLimit(onceward.RateLimitOptions{Limits: []string{"2/hour"}, Scope: "login", Key: user, Resets: []int{200}, Timeout: 30 * time.Second}))
	app := echo.New()
	app.Logger.SetOutput(io.Discard)
	app.Use(middleware.Recover())
	app.POST("/declined", func(echo.Context) error { return echo.NewHTTPError(402, "declined") }, keyed)
	app.POST("/broken", func(echo.Context) error { return errors.New("broken") }, keyed)
	app.POST("/panic", func(echo.Context) error { panic("broken") }, keyed)
	app.POST("/late-panic", func(c echo.Context) error { _ = c.NoContent(201); panic("broken") }, keyed)
	app.POST("/empty", func(c echo.Context) error { return c.NoContent(204) }, keyed)
	app.POST("/counts", func(echo.Context) error { return echo.ErrUnauthorized }, counts)
	app.POST("/resets", func(echo.Context) error { return echo.ErrUnauthorized }, resets)
	return app
}

func TestEchoHasItsOwnErrorsReplayedAndCounted(t *testing.T) {
	app := inEcho(t, io.Discard, forEcho)
	expect(t, app, "/declined", `402 {"message":"declined"}`, `402 {"message":"declined"}`)
	expect(t, app, "/broken", "500", "500")
	expect(t, app, "/panic", "500", "500")
	expect(t, app, "/late-panic", "500", "500")
	expect(t, app, "/empty", "204", "204")
	expect(t, app, "/counts", "401", "401", "429")
	expect(t, app, "/resets", "401", "401", "429")
}

func TestEchosOuterMiddlewareSeesTheError(t *testing.T) {
	app, seen := inEcho(t, io.Discard, forEcho), make(chan error, 1)
	app.Use(func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error { err := next(c); seen <- err; return err }
	})
	if expect(t, app, "/declined", `402 {"message":"declined"}`); <-seen == nil {
		t.Error("the error is hidden")
	}
}

func TestEchosOwnAdapterNeverMakesASuccessOfAnError(t *testing.T) {
	var log strings.Builder
	app := inEcho(t, &log, echo.WrapMiddleware)
	expect(t, app, "/declined", "500", "500")
	expect(t, app, "/panic", "500", "500")
	expect(t, app, "/counts", "401", "401", "429")
	expect(t, app, "/resets", "401", "401", "429")
	if !strings.Contains(log.String(), "README") {
		t.Errorf("the log has no advice: %s", &log)
	}
}

func TestGinStreamsBehindBoth(t *testing.T) {
	client, user := newClient(t, io.Discard)
	gin.SetMode(gin.ReleaseMode)
	engine, runs := gin.New(), 0
	engine.POST("/chat", func(c *gin.Context) {
		runs++
		c.Stream(func(w io.Writer) bool { fmt.Fprint(w, "run ", runs); return false })
	})
	expect(t, client.Idempotency(onceward.IdempotencyOptions{Account: user})(engine), "/chat", "200 run 1", "200 run 1")
	counted := onceward.RateLimitOptions{Limits: []string{"1/day"}, Key: user, Counts: []int{200}, Timeout: 30 * time.Second}
	expect(t, client.RateLimit(counted)(engine), "/chat", "200 run 2", "429")
}
