package frameworks

import (
	"context"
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
	if request.RemoteAddr = peer; net.ParseIP(peer) != nil {
		request.RemoteAddr = net.JoinHostPort(peer, "1")
	}
	request.Header.Set(name, value)
	app.ServeHTTP(response, request)
	return response
}

// onUnixSocket serves the app, and returns a client for it.
func onUnixSocket(t *testing.T, app http.Handler) *http.Client {
	// The path of a socket must be short.
	directory, err := os.MkdirTemp("/tmp", "onceward-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(directory) })
	listener, err := net.Listen("unix", directory+"/app")
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: app}}
	server.Start()
	t.Cleanup(server.Close)
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", directory+"/app") }
	return &http.Client{Transport: &http.Transport{DialContext: dial}}
}

var ok = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) })

func TestTheCasesOfProxiesThatAllClientsShare(t *testing.T) {
	var cases [][4]any
	if text, err := os.ReadFile("../../js/proxies.json"); err != nil || json.Unmarshal(text, &cases) != nil {
		t.Fatal("the cases can't be read", err)
	}
	// A Unix socket counts as loopback. Its clients have the address "@" on Linux, and none elsewhere.
	for _, c := range cases {
		if c[0] == "127.0.0.1" {
			cases = append(cases, [4]any{"@", c[1], c[2], c[3]}, [4]any{"", c[1], c[2], c[3]})
		}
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

func TestAProxyOnAUnixSocketNeedsAKey(t *testing.T) {
	realIP := func(r *http.Request) string {
		if ip := r.Header.Get("X-Real-IP"); ip != "" {
			return onceward.AddressKey(ip)
		}
		return ""
	}
	for _, c := range []struct {
		key  func(*http.Request) string
		want []int
	}{{nil, []int{503, 503, 503, 200}}, {realIP, []int{200, 429, 200, 200}}} {
		// These settings name proxies by their addresses, so they don't help.
		inGin, inEcho := gin.New(), echo.New()
		_ = inGin.SetTrustedProxies([]string{"127.0.0.1"})
		inEcho.IPExtractor = echo.ExtractIPFromXFFHeader()
		inGin.GET("/", oncewardgin.Wrap(byAddress(t, io.Discard, "1/hour", c.key)), gin.WrapH(ok))
		inEcho.GET("/", echo.WrapHandler(ok), oncewardecho.Wrap(byAddress(t, io.Discard, "1/hour", c.key)))
		for name, app := range map[string]http.Handler{"net/http": byAddress(t, io.Discard, "1/hour", c.key)(ok), "Gin": inGin, "Echo": inEcho} {
			var got []int
			client := onUnixSocket(t, app)
			for _, address := range []string{"203.0.113.1", "203.0.113.1", "192.168.0.2", ""} {
				request, _ := http.NewRequest("GET", "http://app/", nil)
				if address != "" {
					request.Header = http.Header{"X-Forwarded-For": {address}, "X-Real-Ip": {address}}
				}
				response, err := client.Do(request)
				if err != nil {
					t.Fatal(err)
				}
				_ = response.Body.Close()
				got = append(got, response.StatusCode)
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("%s: got %v, want %v", name, got, c.want)
			}
		}
	}
}
