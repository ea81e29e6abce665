//! Limits of the HTTP server that nobody needs to change, each with its reason. Limits that depend on the deployment
//! are settings.

use std::time::Duration;

/// Bytes of the request target. A policy and a key of 512 bytes fit, even if each byte is percent-encoded.
pub const TARGET_BYTES_MAX: usize = 8 * 1024;

/// The ids of all common tracing schemes fit. Log systems cut longer ones.
pub const REQUEST_ID_BYTES_MAX: usize = 128;

/// The default deadline of a call, and also the longest. `Onceward-Timeout-Ms` can only lower it.
pub const DEADLINE_MS_MAX: u64 = 2_000;

/// The body of a call that takes a whole document, like an import of OpenAPI. Those of large APIs have several
/// megabytes.
pub const DOCUMENT_BYTES_MAX: usize = 8 << 20;

/// A client that takes longer to send its body is stalled. The largest body that the default settings allow arrives in
/// time at 250 kB/s, and the largest document at 850 kB/s.
pub const BODY_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// How much is read and dropped after an answer that came before the end of its request. If a socket is closed with
/// unread bytes, it is reset, and a client that is still sending never sees the answer. The limit is eight times the
/// largest body that can be configured. A client that pauses this long has sent everything, or is stuck.
pub const LINGER_BYTES_MAX: usize = 32 << 20;
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(10);
pub const LINGER_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Connections beyond the limit that may still ask for the node's health, with one request each. The newest replaces
/// the oldest. Even with ten thousand new ones a second, each has 12 ms to send its request.
pub const SPARE_CONNECTIONS_MAX: usize = 128;
pub const SPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a connection of HTTP/2 to a gate stays open. Each of its requests is refused.
pub const REFUSED_HTTP2_TIMEOUT: Duration = Duration::from_secs(30);

/// A TLS handshake takes two round trips and some milliseconds. A client that needs longer occupies a connection for
/// nothing.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// hyper's own limits for a request head, above those that are settings. Only a request beyond these is refused without
/// a problem body.
pub const HEAD_BYTES_HARD_MAX: usize = 128 * 1024;
/// A multiple of `http.max_headers`. There is room for all of them in memory with every request.
pub const HEADERS_HARD_FACTOR: usize = 4;

/// Requests at once on one connection of an Envoy. It opens another connection for more.
pub const STREAMS_MAX: u32 = 1_024;

/// Bodies and answers up to this size don't count against `http.max_buffered_bytes`. What arrives together with its
/// head is in memory anyway, and the number of connections limits it.
pub const BODY_BYTES_UNCOUNTED: usize = 64 * 1024;

/// How many invalid fields one answer lists.
pub const FIELD_ERRORS_MAX: usize = 16;

/// How many wrong tokens an address may send at once before it is told to wait, and the time in which it earns another
/// try. A service that restarts with an old secret stays below this for a while.
pub const AUTH_FAILURES_BURST: u32 = 64;
pub const AUTH_FAILURE_EARNED_EVERY: Duration = Duration::from_secs(1);

/// How long a stopping node waits for its last connections: two default deadlines. Calls that wait for the outcome of a
/// key are answered as soon as the node begins to stop.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(4);

/// When refused clients should come back. By then an overload has eased, or a shard has elected a leader.
pub const UNAVAILABLE_RETRY_AFTER_MS: u64 = 1_000;

/// One year: common clients overflow when `Retry-After` is much larger.
pub const RETRY_AFTER_S_MAX: u64 = 365 * 86_400;

/// A call waits for an audit event at most for its timeout divided by this, which is 250 ms by default.
pub const AUDIT_WAIT_DIVISOR: u32 = 8;
/// A node tries this long to replicate an audit event, which outlasts an election or a restart.
pub const AUDIT_RETRY_FOR: Duration = Duration::from_secs(60);
pub const AUDIT_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// This many events of each section may wait on a node. Further ones are only in its log.
pub const AUDIT_BACKLOG_MAX: usize = 1_024;
/// A node sends this many events of each section at once, so that they can't fill the queue of the system shard.
pub const AUDIT_IN_FLIGHT_MAX: usize = 16;
/// An audit event has this much of a path, and of each name beside it. The longest key fits unless it is
/// percent-encoded.
pub const AUDIT_PATH_BYTES_MAX: usize = 1_024;
pub const AUDIT_NAME_BYTES_MAX: usize = 512;
