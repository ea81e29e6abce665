package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"
)

// If a call takes longer than probeAfter, a probe on another connection tells a slow call from a silent node.
const probeAfter = 250 * time.Millisecond

// A node is one URL of the cluster. Behind a load balancer or a name with several addresses, it stands for several.
type node struct {
	url string
	// name is the URL without a password, for messages.
	name   string
	health health
	pool   *pool
	queues [kindCount]*queue
}

// requestOptions are what all requests of one batch have in common.
type requestOptions struct {
	token   string
	timeout time.Duration
}

// shared has a *node for each URL and set of CAs that a client of this process has used.
var shared sync.Map

// sharedNode takes a configuration of TLS that depends only on the certificates.
func sharedNode(url *url.URL, certificates string, tlsConfig *tls.Config) *node {
	name := [2]string{url.String(), certificates}
	known, ok := shared.Load(name)
	if !ok {
		known, _ = shared.LoadOrStore(name, newNode(url, nil, tlsConfig))
	}
	return known.(*node)
}

func newNode(url *url.URL, custom *http.Client, tlsConfig *tls.Config) *node {
	n := &node{url: strings.TrimRight(url.String(), "/"), name: url.Redacted(), pool: newPool(url.Hostname(), custom, tlsConfig)}
	for kind := range kindCount {
		n.queues[kind] = &queue{node: n, route: routes[kind]}
	}
	return n
}

// parseURL gives a node without a scheme http://.
func parseURL(text string) (*url.URL, error) {
	full := strings.TrimSpace(text)
	if !strings.Contains(full, ":/") {
		full = "http://" + full
	}
	parsed, err := url.Parse(full)
	// Digits alone would be taken for a host, but they mean a port.
	if err != nil || (parsed.Scheme != "http" && parsed.Scheme != "https") || strings.Trim(parsed.Host, "0123456789") == "" ||
		strings.ContainsAny(full, "?#,") {
		return nil, fmt.Errorf("onceward: a node must be one URL like http://localhost:4001, not %q", text)
	}
	return parsed, nil
}

func (n *node) request(ctx context.Context, call *Call, options requestOptions) (*http.Request, error) {
	request, err := http.NewRequestWithContext(ctx, call.Method, n.url+call.Path, bytes.NewReader(call.Body))
	if err != nil {
		return nil, err
	}
	request.Header = http.Header{
		"User-Agent":      {"onceward-client"},
		"Accept-Encoding": {"identity"},
		// The node should give up first, because its 503 or 504 tells more than no response.
		"Onceward-Timeout-Ms": {strconv.FormatInt(max(options.timeout.Milliseconds()*4/5, 1), 10)},
	}
	if call.ContentType != "" {
		request.Header.Set("Content-Type", call.ContentType)
	} else if call.Body != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	if options.token != "" {
		request.Header.Set("Authorization", "Bearer "+options.token)
	}
	return request, nil
}

// exchange makes one HTTP request, and lets read take the response. It uses only the values of ctx. isSilent says
// whether it has timed out while nothing arrived from this URL.
func (n *node) exchange(ctx context.Context, call *Call, options requestOptions, read func(*http.Response) error) (failed *failure, isSilent bool) {
	timeout, sent, responses := options.timeout+call.Wait, time.Now(), n.health.responses.Load()
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	go func() {
		defer cancel()
		untilProbe := min(probeAfter, timeout/2)
		if waitWhileRunning(ctx, untilProbe) {
			if n.health.responses.Load() == responses {
				n.startProbes()
			}
			waitWhileRunning(ctx, timeout-untilProbe)
		}
	}()

	if failed = n.roundTrip(ctx, call, options, read); failed == nil {
		return nil, false
	}
	var silence time.Duration
	if ctx.Err() != nil {
		failed = failureOfTimeout(timeout)
		if isSilent = n.health.responses.Load() == responses; isSilent {
			silence = timeout
		}
	}
	if failed.cause == timedOut || failed.cause == broken {
		n.pool.leaveAddress(sent)
	}
	n.health.noteFailure(failed, silence)
	return &failure{failed.cause, n.name + ": " + failed.reason, failed.retryAfter, failed.mayHaveApplied}, isSilent
}

func (n *node) roundTrip(ctx context.Context, call *Call, options requestOptions, read func(*http.Response) error) *failure {
	request, err := n.request(ctx, call, options)
	if err != nil {
		return failureOfError(err)
	}
	sent := time.Now()
	response, err := n.pool.client().Do(request)
	if err != nil {
		return failureOfError(err)
	}
	defer response.Body.Close()
	if response.StatusCode >= 500 {
		n.pool.tryAnotherAddress(sent)
	}
	if isProxyError(response) {
		// A connection is only kept if its response is read to the end.
		_, _ = io.Copy(io.Discard, response.Body)
		return failureOfStatus(&Response{Status: response.StatusCode, Header: response.Header})
	}
	n.health.markAlive()
	if err := read(response); err != nil {
		return failureOfError(err)
	}
	return nil
}

func isFromNode(response *http.Response) bool {
	return response.Header.Get("Onceward-Node") != ""
}

func isProxyError(response *http.Response) bool {
	return response.StatusCode >= 500 && !isFromNode(response)
}
