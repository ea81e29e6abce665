package frameworks

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v4"

	"onceward"
	oncewardecho "onceward/echo4"
	oncewardgin "onceward/gin"
)

func byAddress(t *testing.T, log io.Writer, rate string, key func(*http.Request) string) func(http.Handler) http.Handler {
	l := newLayers(t, log)
	return l.client.RateLimit(onceward.RateLimitOptions{Limits: []string{rate}, Scope: l.user, Key: key, Timeout: 30 * time.Second})
}

func getFrom(app http.Handler, peer, name, value string) *httptest.ResponseRecorder {
	request, response := httptest.NewRequest("GET", "/", nil), httptest.NewRecorder()
	request.RemoteAddr = net.JoinHostPort(peer, "1")
	request.Header.Set(name, value)
	app.ServeHTTP(response, request)
	return response
}

var ok = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) })

func TestTheCasesOfProxiesThatAllClientsShare(t *testing.T) {
	var cases [][4]any
	if text, err := os.ReadFile("../../js/proxies.json"); err != nil || json.Unmarshal(text, &cases) != nil {
		t.Fatal("the cases can't be read", err)
	}
	var log strings.Builder
	app := byAddress(t, &log, "1000/s", nil)(ok)
	for _, c := range cases {
		response := getFrom(app, c[0].(string), c[1].(string), c[2].(string))
		if float64(response.Code) != c[3] || strings.Contains(response.Body.String(), "trusted proxies") != (response.Code == 503) {
			t.Errorf("%v: got %d %s", c, response.Code, response.Body)
		}
	}
	if !strings.Contains(log.String(), "trusted proxies") {
		t.Errorf("the log has %q", log.String())
	}
}

func TestOnlyAProxyThatTheAppTrustsNamesTheClient(t *testing.T) {
	inGin := func(trusted ...string) http.Handler {
		engine := gin.New()
		if trusted != nil {
			_ = engine.SetTrustedProxies(trusted)
		}
		engine.GET("/", oncewardgin.Wrap(byAddress(t, io.Discard, "1/hour", nil)), gin.WrapH(ok))
		return engine
	}
	inEcho := func(extractor echo.IPExtractor) http.Handler {
		app := echo.New()
		app.IPExtractor = extractor
		app.GET("/", echo.WrapHandler(ok), oncewardecho.Wrap(byAddress(t, io.Discard, "1/hour", nil)))
		return app
	}
	key := func(r *http.Request) string { return onceward.AddressKey(r.Header.Get("X-Real-IP")) }
	apart, refused, together := []int{200, 429, 200}, []int{503, 503, 503}, []int{200, 429, 429}
	for name, c := range map[string]struct {
		app          http.Handler
		peer, header string
		want         []int
	}{
		"net/http with Key":           {byAddress(t, io.Discard, "1/hour", key)(ok), "10.0.0.1", "X-Real-IP", apart},
		"Gin with its proxy":          {inGin("10.0.0.0/8"), "10.0.0.1", "X-Forwarded-For", apart},
		"Gin with another proxy":      {inGin("10.0.0.2"), "10.0.0.1", "X-Forwarded-For", refused},
		"Gin's default":               {inGin(), "10.0.0.1", "X-Forwarded-For", refused},
		"Gin's default and a forger":  {inGin(), "198.51.100.1", "X-Forwarded-For", together},
		"Echo with its proxy":         {inEcho(echo.ExtractIPFromXFFHeader()), "10.0.0.1", "X-Forwarded-For", apart},
		"Echo's default":              {inEcho(nil), "10.0.0.1", "X-Forwarded-For", refused},
		"Echo's default and a forger": {inEcho(nil), "198.51.100.1", "X-Forwarded-For", together},
	} {
		var got []int
		// The adapter for Gin probes with 192.0.2.1, which must not help a forger.
		other := map[bool]string{true: "192.168.0.2", false: "192.0.2.1"}[c.peer == "10.0.0.1"]
		for _, client := range []string{"203.0.113.1", "203.0.113.1", other} {
			got = append(got, getFrom(c.app, c.peer, c.header, client).Code)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
