// Package transport carries calls to the nodes of a cluster. It chooses a node, batches what waits, retries, and tells
// an outage from overload.
package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"
)

// TryMax is how long a call waits for one node, which may be frozen or cut off.
const TryMax = 2500 * time.Millisecond

// The pause before a retry is random, up to a limit that doubles.
const (
	backoffFirst = 100 * time.Millisecond
	backoffMax   = 2 * time.Second
)

// ErrUnavailable means that no node gave a final response in time.
var ErrUnavailable = errors.New("onceward: unavailable")

// A Call is one request with all its tries. One goroutine uses it at a time.
type Call struct {
	Kind   Kind
	Method string
	Path   string
	Body   []byte
	// ContentType is empty for JSON.
	ContentType string
	// Topic is shared by calls that have the same leader.
	Topic string
	// Wait is how long the node is asked to wait for another attempt. Each try may take that much longer.
	Wait time.Duration

	// Tries counts the tries that may have reached a node.
	Tries int
	// MayHaveApplied says whether a try that got no final response may have taken effect.
	MayHaveApplied bool
	// inFlight is closed when the latest try ends, which can be after its caller has given up.
	inFlight <-chan struct{}
}

// AwaitLastTry waits until no try of the call is on its way.
func (c *Call) AwaitLastTry() {
	if c.inFlight != nil {
		<-c.inFlight
	}
}

// outlastsShedding returns whether the call is on a key, a lease, a refund or a message, where giving up can lose work or money.
func (c *Call) outlastsShedding() bool {
	return c.Kind == Lease || strings.HasPrefix(c.Path, "/v1/idempotency") || strings.HasSuffix(c.Path, "/msg") || c.Path == "/v1/messages"
}

// isFinal returns whether a status ends the call. A balancer sheds load with 408 or 429. To a check, 429 is a decision.
func (c *Call) isFinal(status int) bool {
	if status == http.StatusRequestTimeout || status == http.StatusTooManyRequests {
		return !c.outlastsShedding()
	}
	return status < 500
}

// pauseAfter adds jitter, so that clients that were told the same time don't come back at the same moment.
func (c *Call) pauseAfter(failed *failure, backoff time.Duration) time.Duration {
	if !c.outlastsShedding() {
		return failed.retryAfter + rand.N(max(backoff, failed.retryAfter))
	}
	// A balancer's Retry-After can be far longer than its shedding, and than a lease.
	wait := min(failed.retryAfter, backoffMax/2)
	return wait + rand.N(min(max(backoff, wait), backoffMax-wait))
}

// A Response is that of a single call, or one line of the response to a batch.
type Response struct {
	Status int
	Header http.Header
	Body   []byte
	// IsFromNode is false if a proxy has written the response.
	IsFromNode bool
}

// A Transport is safe for concurrent use.
type Transport struct {
	nodes   []*node
	token   TokenSource
	leaders *leaders
}

// A TokenSource returns the API token for one try within the timeout, or "" if there is none.
type TokenSource func(ctx context.Context, timeout time.Duration) (string, error)

// Options say how to connect to the nodes. Only Token is required.
type Options struct {
	Token      TokenSource
	HTTPClient *http.Client
	TLSConfig  *tls.Config
	// CA is the path of a PEM file that replaces the roots of the system.
	CA string
}

// New returns a transport for these URLs. Without an HTTPClient and a TLSConfig, it shares its connections with the
// others of the process that trust the same CAs.
func New(urls []string, options Options) (*Transport, error) {
	t := &Transport{token: options.Token, leaders: newLeaders(len(urls))}
	tlsConfig, certificates, err := withCA(options.TLSConfig, options.CA)
	if err != nil {
		return nil, err
	}
	for _, text := range urls {
		url, err := parseURL(text)
		if err != nil {
			return nil, err
		}
		if options.HTTPClient == nil && options.TLSConfig == nil {
			t.nodes = append(t.nodes, sharedNode(url, certificates, tlsConfig))
		} else {
			t.nodes = append(t.nodes, newNode(url, options.HTTPClient, tlsConfig))
		}
	}
	return t, nil
}

// Cluster returns a name that is the same for all transports with these URLs.
func (t *Transport) Cluster() string {
	var names []string
	for _, node := range t.nodes {
		names = append(names, node.name)
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

// CloseIdle closes the connections that no call uses.
func (t *Transport) CloseIdle() {
	for _, node := range t.nodes {
		node.pool.reset()
	}
}

// Do tries one node after the other, until a response is final or the deadline passes.
func (t *Transport) Do(ctx context.Context, call *Call, deadline time.Duration) (*Response, error) {
	limited, cancel := context.WithTimeout(ctx, deadline+call.Wait)
	defer cancel()
	end, _ := limited.Deadline()
	first, backoff, reason := t.firstNode(call), backoffFirst, "no response before the deadline"
	for tries := 0; ; tries++ {
		response, failed := t.try(limited, call, (first+tries)%len(t.nodes), min(deadline, TryMax))
		if failed == nil && call.isFinal(response.Status) {
			return response, nil
		} else if failed == nil {
			failed = failureOfStatus(response)
		}
		call.MayHaveApplied = call.MayHaveApplied || failed.mayHaveApplied
		if failed.cause != abandoned {
			reason = failed.reason
		}
		// A node that fails says nothing about the next, so each is tried before the first pause.
		var pause time.Duration
		if tries+1 >= len(t.nodes) {
			pause = call.pauseAfter(failed, backoff)
			backoff = min(2*backoff, backoffMax)
		}
		isHopeless := failed.cause == queueFull || (failed.cause == noToken && !call.outlastsShedding())
		if isHopeless || pause >= time.Until(end) || !Sleep(limited, pause) {
			if err := ctx.Err(); err != nil {
				return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
			}
			return nil, fmt.Errorf("%w: %s", ErrUnavailable, reason)
		}
	}
}

// firstNode prefers a node for which a batch is forming, and then the leader. It passes over nodes that have just failed.
func (t *Transport) firstNode(call *Call) int {
	for index, node := range t.nodes {
		if node.queues[call.Kind].isForming() && !node.health.isAvoided() {
			return index
		}
	}
	leader := t.leaders.of(call.Topic)
	for step := range t.nodes {
		if index := (leader + step) % len(t.nodes); !t.nodes[index].health.isAvoided() {
			return index
		}
	}
	return leader
}

// try sends the call once. It returns either a response or a failure.
func (t *Transport) try(ctx context.Context, call *Call, index int, timeout time.Duration) (*Response, *failure) {
	token, err := t.token(ctx, timeout)
	if err != nil {
		return nil, &failure{cause: noToken, reason: err.Error()}
	}
	queue, options := t.nodes[index].queues[call.Kind], requestOptions{token, timeout}
	response, failed := queue.send(ctx, call, options, false)
	if failed == nil && call.Kind == Begin && response.Status == http.StatusRequestEntityTooLarge {
		// A line of a batch has no room for a large replay.
		response, failed = queue.send(ctx, call, options, true)
	}
	if failed == nil || failed.mayHaveApplied {
		call.Tries++
	}
	if failed == nil && call.isFinal(response.Status) {
		t.leaders.learn(call.Topic, index, response.Header)
	}
	return response, failed
}

// Sleep returns false if the context ends first.
func Sleep(ctx context.Context, duration time.Duration) bool {
	timer := time.NewTimer(duration)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
