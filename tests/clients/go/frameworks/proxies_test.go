package frameworks

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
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

// An app limits by address. It has its own buckets.
type app struct {
	proxies string
	key     func(*onceward.Client, *http.Request) string
	log     io.Writer
}

func (a app) limit(t *testing.T) func(http.Handler) http.Handler {
	t.Setenv("ONCEWARD_PROXIES", a.proxies)
	with := newLayers(t, cmp.Or(a.log, io.Discard))
	options := onceward.RateLimitOptions{Limits: []string{"1/hour"}, Scope: with.user, Timeout: 30 * time.Second}
	if a.key != nil {
		options.Key = func(r *http.Request) string { return a.key(with.client, r) }
	}
	return with.client.RateLimit(options)
}

func (a app) inGin(t *testing.T, platform string, trusted ...string) http.Handler {
	engine := gin.New()
	if engine.TrustedPlatform = platform; trusted != nil {
		_ = engine.SetTrustedProxies(trusted)
	}
	engine.GET("/", oncewardgin.Wrap(a.limit(t)), gin.WrapH(ok))
	return engine
}

func (a app) inEcho(t *testing.T, extractor echo.IPExtractor) http.Handler {
	router := echo.New()
	router.IPExtractor = extractor
	router.GET("/", echo.WrapHandler(ok), oncewardecho.Wrap(a.limit(t)))
	return router
}

func getFrom(app http.Handler, peer string, headers map[string]string) *httptest.ResponseRecorder {
	request, response := httptest.NewRequest("GET", "/", nil), httptest.NewRecorder()
	if request.RemoteAddr = peer; net.ParseIP(peer) != nil {
		request.RemoteAddr = net.JoinHostPort(peer, "1")
	}
	for name, value := range headers {
		// A proxy may add a line of its own.
		for _, line := range strings.SplitN(value, ",", 2) {
			request.Header.Add(name, line)
		}
	}
	app.ServeHTTP(response, request)
	return response
}

func firstEntry(r *http.Request) string {
	first, _, _ := strings.Cut(r.Header.Get("X-Forwarded-For"), ",")
	return first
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

func TestTheAddressesThatAllClientsShare(t *testing.T) {
	var cases []struct {
		Proxies      any
		TrustsAll    bool
		Address, Key string
		Headers      map[string]string
	}
	if text, err := os.ReadFile("../../js/addresses.json"); err != nil || json.Unmarshal(text, &cases) != nil {
		t.Fatal("the cases can't be read", err)
	}
	// A Unix socket counts as loopback. Its clients have the address "@" on Linux, and none elsewhere.
	for _, c := range cases {
		if c.Address == "127.0.0.1" && c.Key != c.Address {
			for _, c.Address = range []string{"@", ""} {
				cases = append(cases, c)
			}
		}
	}
	for _, c := range cases {
		var log strings.Builder
		var key string
		// The hash hides what ClientAddress has returned from the limit.
		a := app{log: &log, key: func(client *onceward.Client, r *http.Request) string {
			key = client.ClientAddress(r)
			return fmt.Sprintf("%x", sha256.Sum256([]byte(key)))
		}}
		if c.Proxies != nil {
			a.proxies = strings.ReplaceAll(strings.Trim(fmt.Sprint(c.Proxies), "[]"), " ", ", ")
		}
		apps, peer := map[string]http.Handler{"net/http": a.limit(t)(ok), "Gin": a.inGin(t, ""), "Echo": a.inEcho(t, nil)}, c.Address
		if c.TrustsAll && c.Proxies == nil {
			apps, peer = map[string]http.Handler{"Echo": a.inEcho(t, firstEntry)}, "10.0.0.1"
		}
		for name, app := range apps {
			response, want := getFrom(app, peer, c.Headers), map[bool]int{true: 503, false: 200}[c.Key == ""]
			isNamed := strings.Contains(response.Body.String(), "ONCEWARD_PROXIES") && strings.Contains(log.String(), "ONCEWARD_PROXIES")
			if key != cmp.Or(c.Key, onceward.UnknownAddress) || response.Code != want || isNamed != (want == 503) {
				t.Errorf("%s, %+v: got %q and %d %s", name, c, key, response.Code, response.Body)
			}
		}
	}
}

func TestOnlyAProxyThatTheAppTrustsNamesTheClient(t *testing.T) {
	const forwardedFor, cloudflare = "X-Forwarded-For", "CF-Connecting-IP"
	plain, byKey := app{}, app{key: func(_ *onceward.Client, r *http.Request) string {
		return onceward.AddressKey(r.Header.Get("X-Real-IP"))
	}}
	apart, refused, together := []int{200, 429, 200}, []int{503, 503, 503}, []int{200, 429, 429}
	for name, c := range map[string]struct {
		app           http.Handler
		peer, headers string
		want          []int
	}{
		"net/http with Key":           {byKey.limit(t)(ok), "10.0.0.1", "X-Real-IP", apart},
		"Gin with its proxy":          {plain.inGin(t, "", "10.0.0.0/8"), "10.0.0.1", forwardedFor, apart},
		"Gin with another proxy":      {plain.inGin(t, "", "10.0.0.2"), "10.0.0.1", forwardedFor, refused},
		"Gin's default":               {plain.inGin(t, ""), "10.0.0.1", forwardedFor, refused},
		"Gin's default and a forger":  {plain.inGin(t, ""), "198.51.100.1", forwardedFor, together},
		"Gin's platform":              {plain.inGin(t, cloudflare), "198.51.100.1", cloudflare, apart},
		"Gin's platform and a proxy":  {plain.inGin(t, cloudflare), "10.0.0.1", cloudflare + " " + forwardedFor, apart},
		"Gin's platform and a forger": {plain.inGin(t, cloudflare), "198.51.100.1", forwardedFor, together},
		"Echo with its proxy":         {plain.inEcho(t, echo.ExtractIPFromXFFHeader()), "10.0.0.1", forwardedFor, apart},
		"Echo's default":              {plain.inEcho(t, nil), "10.0.0.1", forwardedFor, refused},
		"Echo's default and a forger": {plain.inEcho(t, nil), "198.51.100.1", forwardedFor, together},
		"Echo and a public proxy":     {plain.inEcho(t, firstEntry), "198.51.100.1", forwardedFor, apart},
	} {
		var got []int
		// The adapter for Gin probes with 192.0.2.1, which must not help a forger.
		other := map[bool]string{true: "192.168.0.2", false: "192.0.2.1"}[c.peer == "10.0.0.1"]
		for _, client := range []string{"203.0.113.1", "203.0.113.1", other} {
			headers := map[string]string{}
			for _, header := range strings.Fields(c.headers) {
				headers[header] = client
			}
			got = append(got, getFrom(c.app, c.peer, headers).Code)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestAProxyOnAUnixSocketNeedsTheOptionProxies(t *testing.T) {
	for proxies, want := range map[string][]int{"": {503, 503, 503, 200}, "1": {200, 429, 200, 200}, "10.0.0.1": {200, 429, 200, 200}} {
		// The settings of Gin and Echo name proxies by their addresses, so they don't help.
		a := app{proxies: proxies}
		for name, app := range map[string]http.Handler{"net/http": a.limit(t)(ok), "Gin": a.inGin(t, "", "127.0.0.1"), "Echo": a.inEcho(t, echo.ExtractIPFromXFFHeader())} {
			var got []int
			client := onUnixSocket(t, app)
			for _, address := range []string{"203.0.113.1", "203.0.113.1", "192.168.0.2", ""} {
				request, _ := http.NewRequest("GET", "http://app/", nil)
				if address != "" {
					request.Header.Set("X-Forwarded-For", address)
				}
				response, err := client.Do(request)
				if err != nil {
					t.Fatal(err)
				}
				_ = response.Body.Close()
				got = append(got, response.StatusCode)
			}
			if !slices.Equal(got, want) {
				t.Errorf("%s with %q: got %v, want %v", name, proxies, got, want)
			}
		}
	}
}
