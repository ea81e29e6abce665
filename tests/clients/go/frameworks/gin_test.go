package frameworks

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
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

func TestAWholeEngineStreamsBehindBoth(t *testing.T) {
	with, engine, runs := newLayers(t, io.Discard), gin.New(), 0
	engine.POST("/chat", func(c *gin.Context) {
		runs++
		c.Stream(func(w io.Writer) bool { fmt.Fprint(w, "run ", runs); return false })
	})
	expect(t, with.keyed(engine), "/chat", "200 run 1", "again 200 run 1")
	user := func(*http.Request) string { return with.user }
	counted := onceward.RateLimitOptions{Limits: []string{"1/day"}, Key: user, Counts: []int{200}, Timeout: 30 * time.Second}
	expect(t, with.client.RateLimit(counted)(engine), "/chat", "200 run 2", "429")
}
