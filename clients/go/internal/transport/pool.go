package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"sync"
	"time"
)

const (
	// idleMax is how long an unused connection is kept. Nodes, balancers and firewalls keep theirs longer.
	idleMax      = 15 * time.Second
	handshakeMax = 10 * time.Second
	// An address that responds with errors is kept for stayMin, so that overload causes no flood of new connections.
	stayMin      = time.Second
	redirectsMax = 5
)

// A pool has the connections to one URL. To leave an address, it replaces its whole HTTP client.
type pool struct {
	// forProbes opens a connection for each request, to one address after the other.
	forProbes *http.Client
	// addresses is nil with the user's client, which manages its own connections.
	addresses *addresses
	tlsConfig *tls.Config

	mu      sync.Mutex
	current *http.Client
	resetAt time.Time
}

func newPool(host string, custom *http.Client, tlsConfig *tls.Config) *pool {
	if custom != nil {
		// Each exchange has its own timeout.
		client := &http.Client{Transport: custom.Transport, Jar: custom.Jar, CheckRedirect: checkRedirect}
		return &pool{forProbes: client, current: client}
	}
	p := &pool{addresses: &addresses{host: host}, tlsConfig: withoutALPN(tlsConfig)}
	p.forProbes, p.current = p.newClient(true), p.newClient(false)
	return p
}

// withCA returns a configuration that trusts only the CAs in a file, and the file's content. Without a path, it returns config.
func withCA(config *tls.Config, path string) (_ *tls.Config, certificates string, err error) {
	if path == "" {
		return config, "", nil
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, "", fmt.Errorf("onceward: CA must be the path of a PEM file: %w", err)
	}
	config = cmp.Or(config.Clone(), &tls.Config{})
	if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(content) {
		return nil, "", fmt.Errorf("onceward: CA must be the path of a PEM file, but %s has no certificate", path)
	}
	return config, string(content), nil
}

// withoutALPN returns a copy that offers no protocol, so the server speaks HTTP/1.1. Another HTTP client adds h2 to a
// configuration that it shares, and the connections here can't speak that.
func withoutALPN(config *tls.Config) *tls.Config {
	if config = config.Clone(); config != nil {
		config.NextProtos = nil
	}
	return config
}

func (p *pool) newClient(isForProbes bool) *http.Client {
	return &http.Client{CheckRedirect: checkRedirect, Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return p.addresses.dial(ctx, address, isForProbes)
		},
		TLSClientConfig:     p.tlsConfig,
		TLSHandshakeTimeout: handshakeMax,
		DisableKeepAlives:   isForProbes,
		IdleConnTimeout:     idleMax,
		MaxIdleConnsPerHost: int(kindCount) * inFlightMax,
	}}
}

// checkRedirect follows only redirects that keep the method and the body.
func checkRedirect(request *http.Request, via []*http.Request) error {
	status := request.Response.StatusCode
	if len(via) > redirectsMax || (status != http.StatusTemporaryRedirect && status != http.StatusPermanentRedirect) {
		return http.ErrUseLastResponse
	}
	return nil
}

func (p *pool) client() *http.Client {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.current
}

// reset closes the idle connections, and the others when their calls end.
func (p *pool) reset() {
	p.resetIf(func() bool { return true })
}

// leaveAddress goes on with the next address, unless that has happened since the failed call was sent.
func (p *pool) leaveAddress(sent time.Time) {
	p.resetIf(func() bool {
		isCurrent := !p.resetAt.After(sent)
		if isCurrent {
			p.addresses.rotate()
		}
		return isCurrent
	})
}

// tryAnotherAddress is like leaveAddress, for an address that has responded with an error.
func (p *pool) tryAnotherAddress(sent time.Time) {
	p.resetIf(func() bool { return !p.resetAt.After(sent) && time.Since(p.resetAt) >= stayMin && p.addresses.rotate() })
}

// prefer sends later calls to an address at which a probe got a response.
func (p *pool) prefer(remote net.Addr) {
	if address, ok := remote.(*net.TCPAddr); ok {
		p.resetIf(func() bool { return p.addresses.prefer(address.AddrPort().Addr().Unmap()) })
	}
}

// resetIf calls isDue with the lock held.
func (p *pool) resetIf(isDue func() bool) {
	if p.addresses == nil {
		return
	}
	p.mu.Lock()
	former := p.current
	if isDue() {
		p.current, p.resetAt = p.newClient(false), time.Now()
		defer former.CloseIdleConnections()
	}
	p.mu.Unlock()
}
