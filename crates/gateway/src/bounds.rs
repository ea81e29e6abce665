//! The fixed limits and timeouts of the proxy and its HTTP operations, each with its reason.

use std::time::Duration;

/// The largest body of an `explain` call. It fits a request head and as much of a body as limits read by default, with
/// JSON escapes.
pub const EXPLAIN_BODY_BYTES_MAX: usize = 2 << 20;

/// For a request with an idempotency key, a response of unknown length is treated as a stream if it hasn't ended after
/// this time.
pub const STREAM_AFTER: Duration = Duration::from_secs(1);

/// How long a retry waits for the running request with the same idempotency key. After that, the client has to retry
/// again.
pub const RETRY_WAIT_MS: u64 = 5_000;

/// How long the end of a response is held back while its leases are settled. That is enough for a leader election.
pub const SETTLE_WAIT: Duration = Duration::from_secs(2);

/// How long a gate tries to store a received webhook, and the backoff between tries. GitHub waits for 10 s, and never
/// retries.
pub const STORE_WAIT: Duration = Duration::from_secs(8);

/// The deadline of a refund that has no request id. It is long because such a refund can't be retried, and so must not
/// time out before its connection does.
pub const REFUND_DEADLINE: Duration = Duration::from_secs(60);

/// The most calls with a check of unknown outcome for which a node retries the settlement without a time limit. The
/// bound is needed because while a shard is down, every call that `on_unavailable` decides is such a call.
pub const UNCERTAIN_CALLS_MAX: usize = 4_096;

/// The bytes of text per LLM token, for estimating the cost of a response that reports no usage.
pub const BYTES_PER_LLM_TOKEN: u64 = 4;

/// The most bytes of a response that a gate reads after its client has disconnected. The longest LLM completions have a
/// few MB of events.
pub const BACKGROUND_READ_BYTES_MAX: usize = 64 << 20;
