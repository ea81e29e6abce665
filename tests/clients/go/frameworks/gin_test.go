package frameworks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gin-gonic/gin"

	"onceward"
	"onceward-tests/routers"
	oncewardgin "onceward/gin"
)

func inGin(with layers, adapt func(routers.Middleware) gin.HandlerFunc) *gin.Engine {
	keyed, counts, resets, runs := adapt(with.keyed), adapt(with.counts), adapt(with.resets), 0
	engine := gin.New()
	engine.Use(gin.RecoveryWithWriter(io.Discard), func(c *gin.Context) {
		if c.Next(); len(c.Errors) > 0 && !c.Writer.Written() {
			c.String(418, "late")
		}
	})
	engine.NoRoute(keyed)
	engine.POST("/declined", keyed, func(c *gin.Context) { c.JSON(402, "declined") })
	engine.POST("/json", counts, keyed, func(c *gin.Context) { c.Status(500); c.JSON(201, 17) })
	engine.POST("/empty", keyed, func(c *gin.Context) { c.Status(204) })
	engine.POST("/error", keyed, func(c *gin.Context) { c.Status(201); _ = c.Error(errors.New("broken")) })
	engine.POST("/aborted", counts, keyed, func(c *gin.Context) { _ = c.AbortWithError(403, errors.New("no")) })
	engine.POST("/panic", keyed, func(c *gin.Context) { c.JSON(201, 17); panic("broken") })
	engine.POST("/reset", keyed, func(*gin.Context) { panic(&net.OpError{Err: os.NewSyscallError("read", syscall.ECONNRESET)}) })
	engine.POST("/chat", keyed, func(c *gin.Context) {
		runs++
		c.Stream(func(w io.Writer) bool { fmt.Fprint(w, "run ", runs); return false })
	})
	engine.POST("/unstored", keyed, func(c *gin.Context) {
		c.String(200, "first")
		c.Writer.Flush()
		onceward.AttemptOf(c.Request.Context()).Fail(errors.New("broken"))
	})
	engine.POST("/socket", counts, keyed, func(c *gin.Context) {
		c.Status(101)
		c.Writer.WriteHeaderNow()
		if conn, _, err := c.Writer.Hijack(); err == nil {
			conn.Close()
		}
	})
	engine.POST("/counts", counts, func(c *gin.Context) { c.Status(401) })
	engine.POST("/resets", resets, func(c *gin.Context) { c.AbortWithStatusJSON(401, "wrong") })
	engine.POST("/upload", resets, func(c *gin.Context) { _ = c.Request.ParseMultipartForm(1); c.Status(204) })
	return engine
}

func TestGinHasItsResponsesReplayedAndCounted(t *testing.T) {
	app := inGin(newLayers(t, io.Discard), oncewardgin.Wrap)
	expect(t, app, "/declined", `402 "declined"`, `again 402 "declined"`)
	expect(t, app, "/json", "201 17", "again 201 17", "again 201 17")
	expect(t, app, "/empty", "204", "again 204")
	expect(t, app, "/nowhere", "404 404 page not found", "again 404")
	expect(t, app, "/error", "418 late", "409")
	expect(t, app, "/aborted", "403", "again 403")
	expect(t, app, "/panic", "500", "again 500")
	expect(t, app, "/reset", "500", "again 500")
	expect(t, app, "/chat", "200 run 1", "again 200 run 1")
	expect(t, app, "/unstored", "broken", "again 500")
	expect(t, app, "/counts", "401", "401", "429")
	expect(t, app, "/resets", "401", "401", "429")
	expect(t, inGin(newLayers(t, io.Discard), oncewardgin.Wrap), "/socket", "101")
	expectNoUploadLeft(t, inGin(newLayers(t, io.Discard), oncewardgin.Wrap), "/upload")
}

func TestGinsEarlierHandlersSeeTheStatusAndKeepALiveContext(t *testing.T) {
	with, engine := newLayers(t, io.Discard), gin.New()
	engine.Use(func(c *gin.Context) {
		c.Set("user", with.user)
		if c.Next(); c.Writer.Status() != 402 || c.Request.Context().Err() != nil {
			t.Errorf("the status is %d, and the context's error %v", c.Writer.Status(), c.Request.Context().Err())
		}
	})
	user := func(r *http.Request) string { return oncewardgin.Context(r).GetString("user") }
	engine.POST("/", oncewardgin.Wrap(with.client.Idempotency(onceward.IdempotencyOptions{Account: user})), func(c *gin.Context) { c.JSON(402, 17) })
	expect(t, engine, "/", "402 17", "again 402 17")
}

func TestAnAdapterThatKeepsGinsWriterNeverMakesASuccessOfAnError(t *testing.T) {
	app := inGin(newLayers(t, io.Discard), routers.KeepingGinsWriter)
	expect(t, app, "/declined", `402 "declined"`, "409")
	expect(t, app, "/counts", "401", "401", "429")
	expect(t, app, "/resets", "401", "401", "429")
}

func TestAWholeEngineStreamsBehindALimit(t *testing.T) {
	with, engine := newLayers(t, io.Discard), gin.New()
	engine.POST("/chat", func(c *gin.Context) { c.Stream(func(w io.Writer) bool { fmt.Fprint(w, "run"); return false }) })
	user := func(*http.Request) string { return with.user }
	counted := onceward.RateLimitOptions{Limits: []string{"1/day"}, Key: user, Counts: []int{200}, Timeout: 30 * time.Second}
	expect(t, with.client.RateLimit(counted)(engine), "/chat", "200 run", "429")
}

func publish(c *gin.Context) {
	_ = onceward.AttemptOf(c.Request.Context()).Publish("payment.created", gin.H{})
}

func expectNoEvents(t *testing.T, with layers) {
	t.Helper()
	var page struct{ Data []any }
	if _ = with.client.Call(context.Background(), "GET", "/api/v1/app/"+with.user+"/msg", nil, &page); len(page.Data) > 0 {
		t.Errorf("%d events are published", len(page.Data))
	}
}

func TestAnErrorThatGinWritesLatePublishesAndCostsNothing(t *testing.T) {
	var log strings.Builder
	with := newLayers(t, &log)
	app, user := inGin(with, oncewardgin.Wrap), func(*http.Request) string { return with.user }
	if err := with.client.PutPolicy(context.Background(), with.user, map[string]any{"algorithm": "calendar", "rate": "9/month"}); err != nil {
		t.Fatal(err)
	}
	estimate := map[string]func(*http.Request) int64{with.user: func(*http.Request) int64 { return 5 }}
	reserves := oncewardgin.Wrap(with.client.RateLimit(onceward.RateLimitOptions{Key: user, Reserve: estimate, Timeout: 30 * time.Second}))
	fail := func(c *gin.Context) { _ = c.Error(errors.New("broken")) }
	app.POST("/event", oncewardgin.Wrap(with.keyed), publish, fail)
	app.POST("/estimate", reserves, fail)
	app.POST("/guess", oncewardgin.Wrap(with.counts), fail)
	expect(t, app, "/event", "418 late", "409")
	expect(t, app, "/estimate", "418 late", "418 late")
	expect(t, app, "/guess", "418 late", "418 late", "429")
	if expectNoEvents(t, with); strings.Contains(log.String(), "README") {
		t.Errorf("the log has needless advice: %s", &log)
	}
}

func TestAQuotaChargesNothingForGinsErrors(t *testing.T) {
	with := newLayers(t, io.Discard)
	app, metered := inGin(with, oncewardgin.Wrap), oncewardgin.Wrap(oneCallAMonth(t, with))
	app.POST("/stranger", metered, func(c *gin.Context) { c.AbortWithStatus(401) })
	app.POST("/noted", metered, func(c *gin.Context) { _ = c.Error(io.EOF) })
	app.POST("/silent", metered, func(*gin.Context) {})
	expect(t, app, "/stranger", "401", "401")
	expect(t, app, "/noted", "418 late", "418 late")
	expect(t, app, "/silent", "200", "429")
}

func TestNoEarlierHandlerMakesASuccessOfTheMiddlewaresFailure(t *testing.T) {
	engine := gin.New()
	engine.Use(func(c *gin.Context) { c.Next(); c.JSON(200, "an envelope") })
	// So do receipts, after a handler without a status.
	fails := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			next.ServeHTTP(httptest.NewRecorder(), r)
			w.WriteHeader(500)
		})
	}
	engine.POST("/", oncewardgin.Wrap(fails), func(*gin.Context) {})
	expect(t, engine, "/", "500")
}

func TestInGinTheLaterOfAStatusAndAnErrorDecides(t *testing.T) {
	with, engine := newLayers(t, io.Discard), gin.New()
	accept, fail := func(c *gin.Context) { c.Status(202) }, func(c *gin.Context) { _ = c.Error(errors.New("no mail")) }
	engine.POST("/failed", oncewardgin.Wrap(with.keyed), accept, publish, fail)
	expect(t, engine, "/failed", "500", "409")
	expectNoEvents(t, with)
	app := inGin(with, oncewardgin.Wrap)
	app.POST("/accepted", oncewardgin.Wrap(with.keyed), fail, accept)
	expect(t, app, "/accepted", "202", "again 202")
}

func TestAPlainLimitLeavesGinsRequestAsItsHandlersHaveSetIt(t *testing.T) {
	with, engine := newLayers(t, io.Discard), gin.New()
	user := func(*http.Request) string { return with.user }
	limited := with.client.RateLimit(onceward.RateLimitOptions{Limits: []string{"1/day"}, Key: user, Timeout: 30 * time.Second})
	engine.Use(func(c *gin.Context) { c.Next(); c.String(200, c.Request.Host) }, oncewardgin.Wrap(limited))
	engine.POST("/", func(c *gin.Context) { c.Request = httptest.NewRequest("POST", "http://replaced/", nil) })
	expect(t, engine, "/", "200 replaced")
}
