package frameworks

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/labstack/echo/v4"
	"github.com/labstack/echo/v4/middleware"

	"onceward"
	oncewardecho "onceward/echo4"
)

func inEcho(with layers, adapt func(func(http.Handler) http.Handler) echo.MiddlewareFunc) *echo.Echo {
	keyed, counts, resets := adapt(with.keyed), adapt(with.counts), adapt(with.resets)
	app := echo.New()
	app.Use(middleware.RecoverWithConfig(middleware.RecoverConfig{DisablePrintStack: true}))
	app.POST("/declined", func(echo.Context) error { return echo.NewHTTPError(402, "declined") }, keyed)
	app.POST("/broken", func(echo.Context) error { return errors.New("broken") }, keyed)
	app.POST("/half", func(c echo.Context) error { _ = c.String(201, "half"); return errors.New("broken") }, keyed)
	app.POST("/panic", func(echo.Context) error { panic("broken") }, keyed)
	app.POST("/late-panic", func(c echo.Context) error { _ = c.NoContent(201); panic("broken") }, keyed)
	app.POST("/empty", func(c echo.Context) error { return c.NoContent(204) }, keyed)
	app.POST("/json", func(c echo.Context) error { return c.JSON(201, 17) }, counts, keyed)
	app.POST("/counts", func(echo.Context) error { return echo.ErrUnauthorized }, counts)
	app.POST("/resets", func(echo.Context) error { return echo.ErrUnauthorized }, resets)
	app.POST("/upload", func(c echo.Context) error { return errors.Join(c.Request().ParseMultipartForm(1), c.NoContent(204)) }, resets)
	return app
}

func TestEchoHasItsOwnErrorsReplayedAndCounted(t *testing.T) {
	app := inEcho(newLayers(t, io.Discard), oncewardecho.Wrap)
	expect(t, app, "/declined", `402 {"message":"declined"}`, `again 402 {"message":"declined"}`)
	for _, path := range []string{"/broken", "/half", "/panic", "/late-panic"} {
		expect(t, app, path, "500", "again 500")
	}
	expect(t, app, "/empty", "204", "again 204")
	expect(t, app, "/json", "201 17", "again 201 17", "again 201 17")
	expect(t, app, "/counts", "401", "401", "429")
	expect(t, app, "/resets", "401", "401", "429")
	expectNoUploadLeft(t, inEcho(newLayers(t, io.Discard), oncewardecho.Wrap), "/upload")
}

func TestEchosOuterMiddlewareSeesTheErrorAndKeepsALiveContext(t *testing.T) {
	with, app := newLayers(t, io.Discard), echo.New()
	app.Use(func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			c.Set("user", with.user)
			err := next(c)
			if ended := c.Request().Context().Err(); err == nil || ended != nil {
				t.Errorf("the error is %v, and that of the context %v", err, ended)
			}
			return err
		}
	})
	user := func(r *http.Request) string { return oncewardecho.Context(r).Get("user").(string) }
	keyed := oncewardecho.Wrap(with.client.Idempotency(onceward.IdempotencyOptions{Account: user}))
	app.POST("/", func(echo.Context) error { return echo.NewHTTPError(402, "declined") }, keyed)
	expect(t, app, "/", `402 {"message":"declined"}`)
}

func TestEchosOwnAdapterNeverMakesASuccessOfAnError(t *testing.T) {
	var log strings.Builder
	app := inEcho(newLayers(t, &log), echo.WrapMiddleware)
	expect(t, app, "/declined", `402 {"message":"declined"}`, "409")
	expect(t, app, "/panic", "500", "again 500")
	expect(t, app, "/counts", "401", "401", "429")
	expect(t, app, "/resets", "401", "401", "429")
	if !strings.Contains(log.String(), "README") {
		t.Errorf("the log has no advice: %s", &log)
	}
}

func TestAQuotaChargesNothingForEchosErrors(t *testing.T) {
	with, app := newLayers(t, io.Discard), echo.New()
	metered := oncewardecho.Wrap(oneCallAMonth(t, with))
	app.POST("/stranger", func(echo.Context) error { return echo.ErrUnauthorized }, metered)
	app.POST("/broken", func(echo.Context) error { return io.EOF }, metered)
	app.POST("/missing", func(echo.Context) error { return echo.ErrNotFound }, metered)
	app.POST("/wrapped", func(echo.Context) error { return errors.Join(echo.ErrNotFound) }, metered)
	expect(t, app, "/wrapped", "500", "500")
	expect(t, app, "/stranger", "401", "401")
	expect(t, app, "/broken", "500", "500")
	expect(t, app, "/missing", "404", "429")
}

func TestAPlainLimitLeavesErrorsToEchosOuterMiddleware(t *testing.T) {
	with, app := newLayers(t, io.Discard), echo.New()
	app.Use(func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			if errors.Is(next(c), io.EOF) && c.Request().Host == "replaced" {
				return echo.ErrNotFound
			}
			return nil
		}
	})
	user := func(*http.Request) string { return with.user }
	limited := with.client.RateLimit(onceward.RateLimitOptions{Limits: []string{"1/day"}, Key: user, Timeout: 30 * time.Second})
	fail := func(c echo.Context) error {
		c.SetRequest(httptest.NewRequest("POST", "http://replaced/", nil))
		return io.EOF
	}
	app.POST("/", fail, oncewardecho.Wrap(limited))
	app.POST("/metered", fail, oncewardecho.Wrap(oneCallAMonth(t, with)))
	expect(t, app, "/metered", "404", "429")
	expect(t, app, "/", "404", "429")
}
