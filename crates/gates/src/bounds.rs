//! The fixed limits and timeouts that gates have in every front end, each with its reason.

use std::time::Duration;

/// How long an unreachable upstream server is moved to the end of the order in which servers are tried.
pub const SERVER_AVOIDED_FOR: Duration = Duration::from_secs(10);

/// The shortest interval between log lines about a server that keeps failing.
pub const SERVER_LOGGED_EVERY: Duration = Duration::from_secs(10);

/// The most headers in an upstream's response. A web page may have a `Link` header for each of its files.
pub const RESPONSE_HEADERS_MAX: usize = 256;

/// How long an idle connection to an upstream is kept. Common servers close idle connections after 2 s or more.
pub const UPSTREAM_IDLE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The TCP keepalive time of upstream connections, which detects a host that has disappeared.
pub const UPSTREAM_KEEPALIVE: Duration = Duration::from_secs(15);

/// The rate limit per client for CORS preflights, which a gate forwards without an account. A browser sends at most one
/// per request.
pub const PREFLIGHTS_RATE: &str = "100/s";

/// How long a gate goes on listening for the response to a request with an idempotency key after its timeout.
pub const OVERTIME_MAX: Duration = Duration::from_secs(600);

/// The length of the leases that an upstream call holds, which are renewed every third of this time. If the node dies,
/// the call's slots are freed and retries learn of it after this time.
pub const CALL_LEASE_MS: u64 = 9_000;

pub const STORE_RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The request bodies of one inbox may use `http.max_buffered_bytes` divided by this, so that a flood leaves the rest
/// to other routes.
pub const INBOX_SHARES: usize = 4;

/// The longest secret that a route can share with a webhook provider.
pub const SECRET_BYTES_MAX: usize = 512;

/// The shortest interval, per credential, at which a quota denial causes a fresh call to the gate's `identify` URL.
pub const IDENTIFY_AFTER_REFUSAL_EVERY: Duration = Duration::from_secs(1);
/// The timeout of a call to a gate's `identify` URL, for which the client's request waits.
pub const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an unknown credential or a failed `identify` call is cached. It is short because a newly issued API key may
/// reach the upstream's database a moment late.
pub const IDENTIFY_NEGATIVE_TTL: Duration = Duration::from_secs(5);
/// The most concurrent calls from a node to one gate's `identify` URL. Further ones wait.
pub const IDENTIFY_CALLS_MAX: usize = 64;
/// The most valid and the most unknown credentials that a node caches per gate. A valid one takes about 200 bytes.
pub const IDENTITIES_MAX: usize = 100_000;
pub const UNKNOWN_CREDENTIALS_MAX: usize = 10_000;
/// The longest credential that is looked up. A longer one counts as unknown. JWTs with many claims have a few kB.
pub const CREDENTIAL_BYTES_MAX: usize = 8 << 10;
/// The largest response from an `identify` URL, which may be the customer's whole record.
pub const IDENTITY_BYTES_MAX: usize = 64 << 10;
/// The most bytes of JSON in the claims from `identify`, which a node caches for each API key.
pub const CLAIMS_BYTES_MAX: usize = 1 << 10;

/// An edit of a gate is checked against about this many waiting events of an inbox. Each is read with its payload.
pub const EVENTS_CHECKED_MAX: usize = 1_000;

/// A gate reads up to this much of a body to find rate-limit keys, even if `gates.max_body_bytes` is lower.
pub const KEYS_BODY_BYTES_MIN: usize = 64 << 10;
/// The most bytes that are buffered of a request's `stream_options`, or of a streamed event that may report the usage.
pub const USAGE_TEXT_BYTES_MAX: usize = 8 << 10;
