package onceward

import (
	"cmp"
	"database/sql"
	"net/http"
	"regexp"
	"slices"
	"time"
)

// IdempotencyOptions are the options of [Client.Idempotency]. Only Account is required.
type IdempotencyOptions struct {
	// Account says whose request it is, from verified credentials: whoever names an account and its key gets the
	// response. With "", the request gets 401.
	Account func(*http.Request) string
	// When selects the requests that may have a key. The default is all.
	When func(*http.Request) bool
	// Required gives a request without a key 400.
	Required bool
	// KeyHeader is the header that has the key. The default is "Idempotency-Key".
	KeyHeader string
	// Fingerprint returns what a retry must repeat, instead of the query and the body. The method and the path always
	// count. With nil, the query and the body do too.
	Fingerprint func(r *http.Request, body []byte) []byte
	// Scope names this API, so that APIs with shared accounts don't replay each other's responses.
	Scope string
	// Wait is how long a retry waits for the first request before it gets 409. The default is 5 s. If it is negative, a
	// retry doesn't wait.
	Wait time.Duration
	// Lease is how long a key outlives a dead process. It is renewed for up to ten minutes. The default is 30 s.
	Lease time.Duration
	// OnLeaseExpiry is [Hold] by default.
	OnLeaseExpiry OnLeaseExpiry
	// TTL is how long a response is kept. The default is a day.
	TTL time.Duration
	// Frees are the statuses besides 307 and 308 after which a retry runs again. With nil, they are 401 and 429.
	Frees []int
	// MaxBodyBytes is the size above which a request with a key gets 413. The default is 1 MiB.
	MaxBodyBytes int64

	// Database is a PostgreSQL database with [ReceiptsMigration]. The handler then writes with [Tx], and its writes are
	// committed with a receipt if its status is below 400. It implies Required.
	Database *sql.DB
	// Isolation is the level of that transaction. The default is the database's.
	Isolation sql.IsolationLevel
}

// Proxies drop headers with other characters.
var headerName = regexp.MustCompile(`^[A-Za-z0-9-]+$`)

// checked returns the options with their defaults.
func (o IdempotencyOptions) checked() (IdempotencyOptions, keyTerms) {
	terms, err := keyTerms{o.Lease, o.TTL, o.OnLeaseExpiry, o.Database, o.Isolation}.withDefaults()
	require(err == nil, "%v", err)
	o.Lease, o.TTL, o.OnLeaseExpiry = terms.lease, terms.ttl, terms.onLeaseExpiry
	o.KeyHeader, o.Wait, o.MaxBodyBytes = cmp.Or(o.KeyHeader, "Idempotency-Key"), cmp.Or(o.Wait, 5*time.Second), cmp.Or(o.MaxBodyBytes, 1<<20)
	o.Required = o.Required || o.Database != nil
	if o.Frees == nil {
		o.Frees = []int{http.StatusUnauthorized, http.StatusTooManyRequests}
	}
	require(o.Account != nil, "Account must be a function that says whose request it is")
	require(headerName.MatchString(o.KeyHeader), `KeyHeader must be a name of letters, digits and hyphens, like "X-Idempotency-Key", not %q`, o.KeyHeader)
	require(o.Wait < 0 || o.Wait >= time.Millisecond, "Wait must be at least a millisecond, like 5 * time.Second, or negative")
	require(areStatuses(o.Frees), "Frees must have statuses, like 401 and 429")
	require(o.MaxBodyBytes > 0, "MaxBodyBytes must not be negative")
	return o, terms
}

// ignoredBehind names the options that are set here, and have no effect on the attempt of an outer layer.
func (o IdempotencyOptions) ignoredBehind(outer IdempotencyOptions) (names []string) {
	for name, isIgnored := range map[string]bool{
		"KeyHeader":     o.KeyHeader != "" && http.CanonicalHeaderKey(o.KeyHeader) != http.CanonicalHeaderKey(outer.KeyHeader),
		"Fingerprint":   o.Fingerprint != nil,
		"Scope":         differs(o.Scope, outer.Scope),
		"Wait":          differs(o.Wait, outer.Wait),
		"Lease":         differs(o.Lease, outer.Lease),
		"OnLeaseExpiry": differs(o.OnLeaseExpiry, outer.OnLeaseExpiry),
		"TTL":           differs(o.TTL, outer.TTL),
		"Frees":         o.Frees != nil && !slices.Equal(o.Frees, outer.Frees),
		"MaxBodyBytes":  differs(o.MaxBodyBytes, outer.MaxBodyBytes),
		"Isolation":     differs(o.Isolation, outer.Isolation),
	} {
		if isIgnored {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func differs[T comparable](given, inEffect T) bool {
	var unset T
	return given != unset && given != inEffect
}
