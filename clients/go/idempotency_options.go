package onceward

import (
	"bytes"
	"cmp"
	"database/sql"
	"fmt"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"time"
)

// IdempotencyOptions are the options of [Client.Idempotency]. Only Account or LookupAccount is required.
type IdempotencyOptions struct {
	// Account says whose request it is, from verified credentials: whoever names an account and its key gets the
	// response. With "", the request gets 401.
	Account func(*http.Request) string
	// LookupAccount replaces Account if finding the account can fail. Its error is logged, and the request gets 503.
	LookupAccount func(*http.Request) (string, error)
	// When selects the requests that may have a key. The default is all.
	When func(*http.Request) bool
	// Required gives a request without a key 400.
	Required bool
	// Optional lets a request without a key pass although there is a Database. It gets an attempt and a transaction that ends
	// by the same rules, but calls no node and stores no receipt. Its account may be "".
	Optional bool
	// KeyHeader is the header that has the key. The default is "Idempotency-Key".
	KeyHeader string
	// Fingerprint returns what a retry must repeat, instead of the query and the body. The method and the path always
	// count. With nil, the query and the body do too. r is a copy of the request, whose form is parsed.
	Fingerprint func(r *http.Request, body []byte) []byte
	// Scope names this API. If APIs share accounts, a key that one has used gets 422 at the others instead of a replay.
	Scope string
	// Wait is how long a retry waits for the first request before it gets 409. The default is 5 s. If it is negative, a
	// retry doesn't wait.
	Wait time.Duration
	// Lease is how long a key outlives a dead process. It is renewed for up to ten minutes. The default is 30 s, or with
	// a Database 5 s, because a receipt keeps a second attempt out by itself.
	Lease time.Duration
	// OnLeaseExpiry is [Hold] by default.
	OnLeaseExpiry OnLeaseExpiry
	// TTL is how long a response is kept. The default is a day.
	TTL time.Duration
	// Frees are the statuses besides 307 and 308 after which a retry runs again. With nil, they are 401 and 429.
	Frees []int
	// MaxBodyBytes is the size above which a request with a key gets 413. The default is 1 MiB.
	MaxBodyBytes int64

	// Database is a PostgreSQL database with [ReceiptsMigration]. The handler then writes with [Tx] or its
	// driver's Tx, and its writes are committed with a receipt if it responds with a status below 400. It implies Required,
	// unless you set Optional. The client sweeps it in the background.
	Database Database
	// Isolation is the level of that transaction. The default is the database's.
	Isolation sql.IsolationLevel
}

// Proxies drop headers with other characters.
var headerName = regexp.MustCompile(`^[A-Za-z0-9-]+$`)

// checked returns the options with their defaults.
func (o IdempotencyOptions) checked() (IdempotencyOptions, keyOptions) {
	shared, err := newKeyOptions(o.Lease, o.TTL, o.OnLeaseExpiry, o.Database, o.Isolation)
	require(err == nil, "%v", err)
	if o.Lease == 0 && shared.database != nil {
		shared.lease = 5 * time.Second
	}
	o.Lease, o.TTL, o.OnLeaseExpiry = shared.lease, shared.ttl, shared.onLeaseExpiry
	o.KeyHeader, o.Wait, o.MaxBodyBytes = cmp.Or(o.KeyHeader, "Idempotency-Key"), cmp.Or(o.Wait, 5*time.Second), cmp.Or(o.MaxBodyBytes, 1<<20)
	require(!o.Optional || !o.Required, "Optional and Required exclude each other")
	require(!o.Optional || shared.database != nil, "Optional needs a Database: without one, the key is optional unless you set Required")
	o.Database, o.Required = shared.database, o.Required || (shared.database != nil && !o.Optional)
	if o.Frees == nil {
		o.Frees = []int{http.StatusUnauthorized, http.StatusTooManyRequests}
	}
	require(o.Account != nil || o.LookupAccount != nil, "Account must be a function that says whose request it is, unless you set LookupAccount")
	require(o.Account == nil || o.LookupAccount == nil, "Account and LookupAccount exclude each other")
	require(headerName.MatchString(o.KeyHeader), `KeyHeader must be a name of letters, digits and hyphens, like "X-Idempotency-Key", not %q`, o.KeyHeader)
	require(o.Wait < 0 || o.Wait >= time.Millisecond, "Wait must be at least a millisecond, like 5 * time.Second, or negative")
	require(areStatuses(o.Frees), "Frees must have statuses, like 401 and 429")
	require(o.MaxBodyBytes > 0, "MaxBodyBytes must not be negative")
	return o, shared
}

func (o IdempotencyOptions) accountOf(r *http.Request) (string, error) {
	if o.Account != nil {
		return o.Account(r), nil
	}
	account, err := o.LookupAccount(r)
	if err != nil {
		// %v keeps an error of the app's own calls to a node from passing for a refusal of this key.
		return "", fmt.Errorf("LookupAccount has failed: %v", err)
	}
	return account, nil
}

// differencesFrom names the options that would give an outer layer another attempt for this request and body.
// Both have their defaults.
func (o IdempotencyOptions) differencesFrom(outer IdempotencyOptions, r *http.Request, body []byte) []string {
	return namesOf(map[string]bool{
		"KeyHeader":     http.CanonicalHeaderKey(o.KeyHeader) != http.CanonicalHeaderKey(outer.KeyHeader),
		"Fingerprint":   !isSameFingerprint(o.Fingerprint, outer.Fingerprint, r, body),
		"Scope":         o.Scope != outer.Scope,
		"Wait":          o.Wait != outer.Wait,
		"Lease":         o.Lease != outer.Lease,
		"OnLeaseExpiry": o.OnLeaseExpiry != outer.OnLeaseExpiry,
		"TTL":           o.TTL != outer.TTL,
		"Frees":         !containsAll(o.Frees, outer.Frees) || !containsAll(outer.Frees, o.Frees),
		"MaxBodyBytes":  o.MaxBodyBytes != outer.MaxBodyBytes,
		"Database":      o.Database != outer.Database,
		"Isolation":     o.Isolation != outer.Isolation,
	})
}

// namesOf returns the sorted names of the options that differ.
func namesOf(options map[string]bool) (names []string) {
	for name, differs := range options {
		if differs {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// isSameFingerprint also compares the results, because closures with different variables can share their code.
func isSameFingerprint(a, b func(*http.Request, []byte) []byte, r *http.Request, body []byte) bool {
	return reflect.ValueOf(a).Pointer() == reflect.ValueOf(b).Pointer() &&
		(a == nil || bytes.Equal(a(parsedCopy(r, body), body), b(parsedCopy(r, body), body)))
}

func containsAll(statuses, others []int) bool {
	return !slices.ContainsFunc(others, func(status int) bool { return !slices.Contains(statuses, status) })
}
