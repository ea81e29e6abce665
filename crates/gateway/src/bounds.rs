//! The fixed limits and timeouts of gates, each with its reason.

use std::time::Duration;

/// The largest body of an `explain` call. It fits a request head and as much of a body as limits read by default, with
/// JSON escapes.
pub const EXPLAIN_BODY_BYTES_MAX: usize = 2 << 20;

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

/// The most bytes of response headers, names and values, that are stored for an idempotency key. A content security
/// policy alone may take several kB.
pub const STORED_HEADER_BYTES_MAX: usize = 32 << 10;

/// For a request with an idempotency key, a response of unknown length is treated as a stream if it hasn't ended after
/// this time.
pub const STREAM_AFTER: Duration = Duration::from_secs(1);

/// The rate limit per client for CORS preflights, which a gate forwards without an account. A browser sends at most one
/// per request.
pub const PREFLIGHTS_RATE: &str = "100/s";

/// A gate reads up to this much of a body to find rate-limit keys, even if `gates.max_body_bytes` is lower.
pub const KEYS_BODY_BYTES_MIN: usize = 64 << 10;

/// How long a retry waits for the running request with the same idempotency key. After that, the client has to retry
/// again.
pub const RETRY_WAIT_MS: u64 = 5_000;

/// How long a gate goes on listening for the response to a request with an idempotency key after its timeout.
pub const OVERTIME_MAX: Duration = Duration::from_secs(600);

/// The length of the leases that an upstream call holds, which are renewed every third of this time. If the node dies,
/// the call's slots are freed and retries learn of it after this time.
pub const CALL_LEASE_MS: u64 = 9_000;

/// How long the end of a response is held back while its leases are settled. That is enough for a leader election.
pub const SETTLE_WAIT: Duration = Duration::from_secs(2);

/// How long a gate tries to store a received webhook, and the backoff between tries. GitHub waits for 10 s, and never
/// retries.
pub const STORE_WAIT: Duration = Duration::from_secs(8);
pub const STORE_RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The request bodies of one inbox may use `http.max_buffered_bytes` divided by this, so that a flood leaves the rest
/// to other routes.
pub const INBOX_SHARES: usize = 4;

/// The longest secret that a route can share with a webhook provider.
pub const SECRET_BYTES_MAX: usize = 512;

/// How long a gate retries a write whose outcome is unknown. By then, a shard that can elect a leader has done so.
pub const WRITE_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The deadline of a refund that has no request id. It is long because such a refund can't be retried, and so must not
/// time out before its connection does.
pub const REFUND_DEADLINE: Duration = Duration::from_secs(60);

/// The most calls with a check of unknown outcome for which a node retries the settlement without a time limit. The
/// bound is needed because while a shard is down, every call that `on_unavailable` decides is such a call.
pub const UNCERTAIN_CALLS_MAX: usize = 4_096;

/// The bytes of text per LLM token, for estimating the cost of a response that reports no usage.
pub const BYTES_PER_LLM_TOKEN: u64 = 4;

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

/// The most bytes of a response that a gate reads after its client has disconnected. The longest LLM completions have a
/// few MB of events.
pub const BACKGROUND_READ_BYTES_MAX: usize = 64 << 20;
/// The most bytes that are buffered of a request's `stream_options`, or of a streamed event that may report the usage.
pub const USAGE_TEXT_BYTES_MAX: usize = 8 << 10;

/// An edit of a gate is checked against about this many waiting events of an inbox. Each is read with its payload.
pub const EVENTS_CHECKED_MAX: usize = 1_000;
