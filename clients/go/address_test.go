package onceward

import (
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"
)

// addressOf returns what a new client makes of a request, and what it logs.
func addressOf(t *testing.T, proxies, remoteAddr, forwardedFor string) (key, logged string) {
	var log strings.Builder
	client, err := New(Config{Nodes: []string{"http://localhost:4001"}, Proxies: proxies, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	request := httptest.NewRequest("GET", "/", nil)
	if request.RemoteAddr = remoteAddr; forwardedFor != "" {
		request.Header.Set("X-Forwarded-For", forwardedFor)
	}
	return client.ClientAddress(request), log.String()
}

// chi's RealIP leaves such an address, which it may have taken from a forged header.
func TestAnAddressWithoutAPortIsNotThePeer(t *testing.T) {
	for _, c := range []struct{ proxies, forwardedFor, want string }{
		{"10.0.0.0/24", "203.0.113.9", "203.0.113.9"},
		{"10.0.0.0/24", "198.51.100.66, 203.0.113.9, 10.0.0.2", "203.0.113.9"},
		{"10.0.0.0/24", "unknown", UnknownAddress},
		{"10.0.0.0/24", "", UnknownAddress},
		{"1", "203.0.113.9", "203.0.113.9"},
		{"1", "", UnknownAddress},
	} {
		for _, forged := range []string{"198.51.100.66", "2001:db8::66"} {
			if key, _ := addressOf(t, c.proxies, forged, c.forwardedFor); key != c.want {
				t.Errorf("%+v from %s: got %q", c, forged, key)
			}
		}
	}
	// Serverless adapters report the client in the same way.
	if key, _ := addressOf(t, "0", "203.0.113.9", "198.51.100.66"); key != "203.0.113.9" {
		t.Errorf("without proxies: got %q", key)
	}
}

func TestAProcessWarnsOnceIfItsCountedProxyForwardsNoAddress(t *testing.T) {
	hasWarnedOfNoForwarding.Store(false)
	for _, c := range []struct {
		proxies, forwardedFor string
		warns                 bool
	}{{"", "", false}, {"0", "", false}, {"10.0.0.1", "", false}, {"1", "10.0.0.1", false}, {"1", "", true}, {"2", "", false}} {
		key, logged := addressOf(t, c.proxies, "10.0.0.1:1", c.forwardedFor)
		if key != "10.0.0.1" || strings.Contains(logged, "has no X-Forwarded-For although proxies is set") != c.warns {
			t.Errorf("%+v: got %q, and the log %q", c, key, logged)
		}
	}
}
