//! Limits of gates that nobody needs to change, each with its reason.

use std::time::Duration;

/// The body of an `explain`: the head of a request, and as much of its body as limits read by default, with escapes.
pub const EXPLAIN_BODY_BYTES_MAX: usize = 2 << 20;

/// A server that couldn't be reached is tried last for this long.
pub const SERVER_AVOIDED_FOR: Duration = Duration::from_secs(10);

/// The log has one line in this time about a server that keeps failing.
pub const SERVER_LOGGED_EVERY: Duration = Duration::from_secs(10);

/// The headers of an upstream's response. A page may have a `Link` for each of its files.
pub const RESPONSE_HEADERS_MAX: usize = 256;

/// How long a connection to an API is kept for the next request. Common servers close idle connections after 2 s or more.
pub const API_IDLE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How often the system asks whether the host of an API still exists, while it is silent.
pub const API_KEEPALIVE: Duration = Duration::from_secs(15);

/// The names and values of the headers that are kept for retries. A content security policy alone may take several kB.
pub const KEPT_HEADER_BYTES_MAX: usize = 32 << 10;

/// A response of unknown length to a request with a key is a stream if it hasn't ended after this time.
pub const STREAM_AFTER: Duration = Duration::from_secs(1);

/// The preflights of one client that a gate passes on without an account. A browser sends one for a request at most.
pub const PREFLIGHTS_RATE: &str = "100/s";

/// A gate reads this much of a body for the keys of limits, even if `gates.max_body_bytes` is less.
pub const KEYS_BODY_BYTES_MIN: usize = 64 << 10;

/// How long a retry waits for the first request with its idempotency key. Then the client asks again.
pub const RETRY_WAIT_MS: u64 = 5_000;

/// The lease of a call to an API. It is renewed three times as often. If the node dies, retries learn of it after this, and the
/// call's slots are free.
pub const CALL_LEASE_MS: u64 = 9_000;

/// How long the end of a response waits for the settlement of its leases. That is enough for an election.
pub const SETTLE_WAIT: Duration = Duration::from_secs(2);

/// How long a gate repeats a write whose outcome it doesn't know. By then, a shard that can have a leader has one.
pub const REPEAT_FOR: Duration = Duration::from_secs(60);
