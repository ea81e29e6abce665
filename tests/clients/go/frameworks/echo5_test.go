//go:build echo5

// Debian has no Echo 5, so scripts/with-go sets the tag only with ONCEWARD_GO_MOD=1.

package frameworks

import (
	"errors"
	"io"
	"testing"

	"github.com/labstack/echo/v5"
	"github.com/labstack/echo/v5/middleware"

	oncewardecho "onceward/echo5"
)

func inEcho5(with layers) *echo.Echo {
	adapt := oncewardecho.Wrap
	keyed, counts, resets := adapt(with.keyed), adapt(with.counts), adapt(with.resets)
	app := echo.New()
	app.Use(middleware.Recover())
	app.POST("/declined", func(*echo.Context) error { return echo.NewHTTPError(402, "declined") }, keyed)
	app.POST("/broken", func(*echo.Context) error { return errors.New("broken") }, keyed)
	app.POST("/half", func(c *echo.Context) error { _ = c.String(201, "half"); return errors.New("broken") }, keyed)
	app.POST("/panic", func(*echo.Context) error { panic("broken") }, keyed)
	app.POST("/late-panic", func(c *echo.Context) error { _ = c.NoContent(201); panic("broken") }, keyed)
	app.POST("/empty", func(c *echo.Context) error { return c.NoContent(204) }, keyed)
	app.POST("/json", func(c *echo.Context) error { return c.JSON(201, 17) }, counts, keyed)
	app.POST("/counts", func(*echo.Context) error { return echo.ErrUnauthorized }, counts)
	app.POST("/resets", func(*echo.Context) error { return echo.ErrUnauthorized }, resets)
	app.POST("/upload", func(c *echo.Context) error { return errors.Join(c.Request().ParseMultipartForm(1), c.NoContent(204)) }, resets)
	return app
}

func TestEcho5HasItsOwnErrorsReplayedAndCounted(t *testing.T) {
	app := inEcho5(newLayers(t, io.Discard))
	expect(t, app, "/declined", `402 {"message":"declined"}`, `again 402 {"message":"declined"}`)
	for _, path := range []string{"/broken", "/half", "/panic", "/late-panic"} {
		expect(t, app, path, "500", "again 500")
	}
	expect(t, app, "/empty", "204", "again 204")
	expect(t, app, "/json", "201 17", "again 201 17", "again 201 17")
	expect(t, app, "/counts", "401", "401", "429")
	expect(t, app, "/resets", "401", "401", "429")
	expectNoUploadLeft(t, inEcho5(newLayers(t, io.Discard)), "/upload")
}

func TestEcho5TakesTheClientFromItsExtractorOrFromTheOptionProxies(t *testing.T) {
	for _, c := range []struct {
		proxies   string
		extractor echo.IPExtractor
		want      [3]int
	}{
		{"", nil, [3]int{503, 503, 503}},
		{"", echo.LegacyIPExtractor(), [3]int{503, 503, 503}},
		{"", echo.ExtractIPFromXFFHeader(), [3]int{200, 429, 200}},
		{"1", echo.LegacyIPExtractor(), [3]int{200, 429, 200}},
	} {
		router := echo.New()
		router.IPExtractor = c.extractor
		router.GET("/", echo.WrapHandler(ok), oncewardecho.Wrap(app{proxies: c.proxies}.limit(t)))
		var got [3]int
		for index, entries := range [...]string{"198.51.100.1, 203.0.113.1", "198.51.100.2, 203.0.113.1", "198.51.100.1, 203.0.113.2"} {
			got[index] = getFrom(router, "10.0.0.1", map[string]string{"X-Forwarded-For": entries}).Code
		}
		if got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
