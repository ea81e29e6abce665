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

/// How long a connection to an API is kept for the next request. Common servers close idle connections after 2 s or
/// more.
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

/// The lease of a call to an API. It is renewed three times as often. If the node dies, retries learn of it after this,
/// and the call's slots are free.
pub const CALL_LEASE_MS: u64 = 9_000;

/// How long the end of a response waits for the settlement of its leases. That is enough for an election.
pub const SETTLE_WAIT: Duration = Duration::from_secs(2);

/// How long a received event waits for its shard, and the backoff between the tries. GitHub waits for 10 s, and never
/// retries.
pub const STORE_WAIT: Duration = Duration::from_secs(8);
pub const STORE_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// The bodies of one inbox may take this part of `http.max_buffered_bytes`, so that a flood leaves the rest to other
/// routes.
pub const INBOX_SHARES: usize = 4;

/// A secret that a route shares with a provider.
pub const SECRET_BYTES_MAX: usize = 512;

/// How long a gate repeats a write whose outcome it doesn't know. By then, a shard that can have a leader has one.
pub const REPEAT_FOR: Duration = Duration::from_secs(60);
/// The deadline of a refund that has no request id. Nobody may send it again, so it must outlast its connection.
pub const GIVE_BACK_DEADLINE: Duration = Duration::from_secs(60);

/// The calls whose checks may have counted, and which a node goes on settling for as long as that takes. While a shard is
/// down, every call that `on_unavailable` decides looks like one.
pub const UNSURE_CALLS_MAX: usize = 4_096;

/// An answer without a usage has a token for so many bytes of its text.
pub const TOKEN_BYTES: u64 = 4;

/// After a refusal by a quota, `identify` is asked again, but only once in this time for each credential.
pub const IDENTIFY_AFTER_REFUSAL_EVERY: Duration = Duration::from_secs(1);
/// How long `identify` may take. A request waits for it.
pub const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(3);
/// A credential that was refused, or whose call has failed, is asked about again after this time. A key that was just
/// issued may reach the API's database a moment late.
pub const IDENTIFY_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// The calls that a node has open to one gate's `identify`. Further ones wait.
pub const IDENTIFY_CALLS_MAX: usize = 64;
/// The credentials of one gate that a node remembers. A known one takes about 200 bytes.
pub const IDENTITIES_MAX: usize = 100_000;
pub const UNKNOWN_CREDENTIALS_MAX: usize = 10_000;
/// A longer credential counts as unknown. Tokens with many claims have a few kB.
pub const CREDENTIAL_BYTES_MAX: usize = 8 << 10;
/// The answer of `identify`. It may be the customer's whole record.
pub const IDENTITY_BYTES_MAX: usize = 64 << 10;

/// A gate reads at most this much of an answer whose client has left. The longest completions have some MB of events.
pub const READ_ON_BYTES_MAX: usize = 64 << 20;
/// The `stream_options` of a request, and an event that may be the usage of a stream.
pub const USAGE_TEXT_BYTES_MAX: usize = 8 << 10;
