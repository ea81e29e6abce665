package onceward_test

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"

	"onceward"
)

func TestALongPollOutlastsATry(t *testing.T) {
	client, app := newClient(), newName()
	must(0, client.Call(ctx, http.MethodPost, "/api/v1/app", spec{"name": "Ann", "uid": app}, nil))
	must(0, client.Call(ctx, http.MethodPost, "/api/v1/app/"+app+"/endpoint", spec{"uid": "feed", "polling": true}, nil))
	var page struct{ Data []any }
	err := client.Call(ctx, http.MethodGet, "/api/v1/app/"+app+"/poller/feed/consumer/c?wait_ms=4000", nil, &page)
	same(t, []any{nil, []any{}}, err, page.Data)
}

func TestATLSConfigMayBeSharedWithAClientOfHTTP2(t *testing.T) {
	balancer := httptest.NewUnstartedServer(httputil.NewSingleHostReverseProxy(must(url.Parse(nodes[0]))))
	balancer.EnableHTTP2 = true
	balancer.StartTLS()
	defer balancer.Close()
	config := balancer.Client().Transport.(*http.Transport).TLSClientConfig
	newClient := func() *onceward.Client {
		return must(onceward.New(onceward.Config{Nodes: []string{balancer.URL}, TLSConfig: config}))
	}
	before := newClient()
	must(balancer.Client().Get(balancer.URL + "/livez")).Body.Close()
	for _, client := range []*onceward.Client{before, newClient()} {
		same(t, []any{nil}, client.Call(ctx, http.MethodGet, "/livez", nil, nil))
	}
}

func TestEachCodeOfARefusalHasAConstant(t *testing.T) {
	constants := string(must(os.ReadFile("errors.go")))
	codes := regexp.MustCompile(`Code::\w+ => ("\w+")`).FindAllSubmatch(must(os.ReadFile("../../crates/http/src/problem.rs")), -1)
	var missing []string
	for _, code := range codes {
		if !strings.Contains(constants, "= "+string(code[1])) {
			missing = append(missing, string(code[1]))
		}
	}
	// A call is retried after these, so they end in ErrUnavailable.
	same(t, []any{[]string{`"unavailable"`, `"outcome_unknown"`}}, missing)
}
