// Package onceward calls a cluster of Onceward, which keeps an API correct under spikes and retries.
//
// [Client.RateLimit] and [Client.Idempotency] return middleware for net/http. Without HTTP, [Client.Check] asks about a
// limit, [Once] runs work once for a key, and [Client.Publish] sends a webhook. [Client.PublishTx] sends one if and only if
// your transaction commits.
package onceward

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"onceward/internal/transport"
)

// Config says how to reach a cluster. Only Nodes is required.
type Config struct {
	// Nodes are URLs like "http://localhost:4001", or that of a load balancer. The default scheme is http.
	Nodes []string
	// Token is the API token, if the cluster has any. For a token that changes, set TokenFile or TokenFunc instead.
	Token string
	// TokenFile is the path of a file with the token. It is read again after a second, so a rotation needs no restart.
	TokenFile string
	// TokenFunc returns the token for each HTTP call, so it should be fast. While it fails, calls fail and no limit fails open.
	TokenFunc func(context.Context) (string, error)
	// CA is the path of a PEM file with the CAs that this client trusts for its nodes, instead of the system's.
	CA string
	// Proxies is the number of proxies in front of the app, like "2", or their addresses and ranges, like
	// "10.0.0.0/8, 192.0.2.1". Limits then take the client's address from X-Forwarded-For. The default is the environment
	// variable ONCEWARD_PROXIES, and without that the setting of Gin or Echo.
	Proxies string
	// Database is the pool of the transactions that you pass to [Client.PublishTx], with [ReceiptsMigration]. The client sweeps
	// it from the start, so the events that a killed process has left are sent without a new write.
	Database Database
	// Deadline is how long a call is retried, unless its context ends first. The default is 5 s.
	Deadline time.Duration
	// Logger gets warnings and the errors that no caller sees. The default is [slog.Default].
	Logger *slog.Logger
	// TLSConfig is for further settings, such as a client certificate.
	TLSConfig *tls.Config
	// HTTPClient replaces the client's own connections, for a proxy or for tracing. It excludes CA and TLSConfig,
	// and must have no Timeout.
	HTTPClient *http.Client
	// OnFailOpen is for your metrics. A limiter calls it for each request that passes policies or rates without a node's
	// check, with their names: while all nodes are down, or by on_unavailable: allow. The request waits for it. A panic is
	// only logged.
	OnFailOpen func(policies []string)
}

// A Client is safe for concurrent use. Create one for the whole program.
type Client struct {
	transport  *transport.Transport
	deadline   time.Duration
	logger     *slog.Logger
	onFailOpen func(policies []string)
	proxies    proxies
	// database is nil without Config.Database.
	database    Driver
	ownDatabase ownDatabase
	// mayTrace is true if the HTTP client may add the trace of a call's context.
	mayTrace bool
	backlog  atomic.Pointer[backlog]
	// results has the steps that store what is known. releases has those that give back what may never have been taken. In an
	// outage each request can leave one of these, and they must not crowd the results out.
	results, releases retryQueue
	policies          knownPolicies
	rates             rateClaims
	// rawRefused says whether a proxy or a mock has recently refused the raw body of a response.
	rawRefused recently
	// loggedUnwritten says whether a handler without a status has recently been logged.
	loggedUnwritten recently
	// loggedExhausted says whether an exhausted pool has recently been logged.
	loggedExhausted recently
	// loggedUnsent says whether events that stay in their table have recently been logged.
	loggedUnsent recently

	sweeperMu sync.Mutex
	// sweeper is nil before the first Database, and after a shutdown.
	sweeper *sweeper
}

// New checks the configuration, and waits for no call. With a Database, it starts the background sweep.
func New(config Config) (*Client, error) {
	switch {
	case len(config.Nodes) == 0:
		return nil, errors.New("onceward: Nodes must have at least one URL, like http://localhost:4001")
	case config.Deadline < 0 || (config.Deadline > 0 && config.Deadline < time.Millisecond):
		return nil, errors.New("onceward: Deadline must be at least a millisecond, like 5 * time.Second")
	case config.HTTPClient != nil && (config.TLSConfig != nil || config.CA != ""):
		return nil, errors.New("onceward: with HTTPClient, leave out CA and TLSConfig, and set TLSClientConfig in its Transport")
	case config.CA != "" && config.TLSConfig != nil && (config.TLSConfig.RootCAs != nil || config.TLSConfig.InsecureSkipVerify):
		return nil, errors.New("onceward: with CA, TLSConfig must have neither RootCAs nor InsecureSkipVerify")
	case config.HTTPClient != nil && config.HTTPClient.Timeout != 0:
		return nil, errors.New("onceward: HTTPClient must have no Timeout; set Deadline instead")
	}
	client := &Client{
		deadline:   cmp.Or(config.Deadline, 5*time.Second),
		logger:     config.Logger,
		onFailOpen: config.OnFailOpen,
		mayTrace:   config.HTTPClient != nil,
		results:    newRetryQueue(),
		releases:   newRetryQueue(),
	}
	client.backlog.Store(newBacklog())
	token, err := client.tokenSource(config)
	if err != nil {
		return nil, err
	}
	if client.proxies, err = parseProxies(config.Proxies); err != nil {
		return nil, err
	}
	if client.database, err = driverOf(config.Database); err != nil {
		return nil, fmt.Errorf("onceward: %w", err)
	}
	options := transport.Options{Token: token, HTTPClient: config.HTTPClient, TLSConfig: config.TLSConfig, CA: config.CA}
	if client.transport, err = transport.New(config.Nodes, options); err != nil {
		return nil, err
	}
	client.policies = knownPolicies{client.transport.Cluster()}
	if client.database != nil {
		client.keepSwept(client.database)
	}
	return client, nil
}

// Shutdown ends the background sweeps, and sends the events that this process has committed, for at most Config.Deadline. It
// then waits for the completions, settlements and refunds that are still being retried, until ctx ends, or for Config.Deadline
// if ctx has no deadline. If any are left, it ends their retries, logs each, and returns an error.
//
// Call it after your server's Shutdown, and before you close your Database. It closes the idle connections, but the client
// stays usable.
func (c *Client) Shutdown(ctx context.Context) error {
	defer c.transport.CloseIdle()
	return cmp.Or(c.stopSweeping(ctx), c.endBacklog(ctx))
}

// PutPolicy creates or replaces a policy, like map[string]any{"rate": "10/min", "burst": 2}.
func (c *Client) PutPolicy(ctx context.Context, name string, policy any) error {
	return c.Call(ctx, http.MethodPut, "/v1/policies/"+url.PathEscape(name), policy, nil)
}

// Call reaches the rest of the API, which each node describes at /openapi.json. It sends body as JSON and decodes the
// response into result; either may be nil. A status from 300 to 499 is an [*Error].
//
// The call is retried, so it can take effect twice unless its body has an id. With wait_ms in its query or its body, it
// may take that much longer than the deadline.
func (c *Client) Call(ctx context.Context, method, path string, body, result any) error {
	request, err := http.NewRequest(method, path, nil)
	if err != nil || !strings.HasPrefix(path, "/") {
		return fmt.Errorf("onceward: %q and %q are no method and path like GET /v1/cluster", method, path)
	}
	call := &transport.Call{Method: method, Path: path}
	if body != nil {
		if call.Body, err = marshal(body); err != nil {
			return fmt.Errorf("onceward: %w", err)
		}
	}
	if call.Wait = waitOf(request.URL.Query(), call.Body); call.Wait > 0 {
		call.Kind = transport.LongPoll
	}
	return c.expect(ctx, call, c.deadline, result)
}

// waitOf returns how long a call asks its node to wait. The node refuses a wait_ms that is wrong or too long.
func waitOf(query url.Values, body []byte) time.Duration {
	var fields struct {
		WaitMs uint16 `json:"wait_ms"`
	}
	_ = json.Unmarshal(body, &fields)
	_ = json.Unmarshal([]byte(query.Get("wait_ms")), &fields.WaitMs)
	return time.Duration(fields.WaitMs) * time.Millisecond
}

// expect makes a call that must succeed, and decodes its response into result unless that is nil.
func (c *Client) expect(ctx context.Context, call *transport.Call, deadline time.Duration, result any) error {
	response, err := c.transport.Do(ctx, call, deadline)
	if err != nil {
		return err
	} else if response.Status >= 300 {
		return errorOf(response)
	} else if result == nil {
		return nil
	}
	return unmarshal(response, result)
}

func (c *Client) log() *slog.Logger {
	return cmp.Or(c.logger, slog.Default())
}

// post returns a call whose body always has a form in JSON.
func post(kind transport.Kind, path, topic string, body any) *transport.Call {
	encoded, err := marshal(body)
	if err != nil {
		panic(err)
	}
	return &transport.Call{Kind: kind, Method: http.MethodPost, Path: path, Topic: topic, Body: encoded}
}

// marshal writes one line of JSON. Unlike [json.Marshal], it leaves <, > and & as they are.
func marshal(value any) ([]byte, error) {
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSuffix(buffer.Bytes(), []byte("\n")), err
}

func unmarshal(response *transport.Response, result any) error {
	if err := json.Unmarshal(response.Body, result); err != nil {
		return fmt.Errorf("onceward: a response with status %d can't be read: %w", response.Status, err)
	}
	return nil
}

func newID() string {
	var id [16]byte
	if _, err := rand.Read(id[:]); err != nil {
		panic(err)
	}
	return hex.EncodeToString(id[:])
}
