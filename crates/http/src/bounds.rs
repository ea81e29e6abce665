//! Fixed limits of the HTTP server, each with its reason. Limits that depend on the deployment are settings instead.

use std::time::Duration;

/// The maximum size of the request target. A policy name and a key of 512 bytes fit, even if each byte is
/// percent-encoded.
pub const TARGET_BYTES_MAX: usize = 8 * 1024;

/// The maximum length of a caller's request id. The ids of all common tracing schemes fit, and log systems truncate
/// longer ones.
pub const REQUEST_ID_BYTES_MAX: usize = 128;

/// The default and maximum timeout of a call. `Onceward-Timeout-Ms` can only lower it.
pub const DEADLINE_MS_MAX: u64 = 2_000;

/// The maximum body size of a call that takes a whole document, like an OpenAPI import. The documents of large APIs
/// have several megabytes.
pub const DOCUMENT_BYTES_MAX: usize = 8 << 20;

/// The maximum number of requests in one batch. Deciding that many occupies a thread for a few milliseconds.
pub const BATCH_REQUESTS_MAX: usize = 1_000;

/// The timeout for receiving a request body. The largest body that the default settings allow arrives in time at 250
/// kB/s, and the largest document at 850 kB/s.
pub const BODY_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits for a lingering close: reading and discarding the rest of a request after an early response. Closing a socket
/// with unread bytes resets it, so a client that is still sending would never see the response. The byte limit is eight
/// times the largest configurable body. A client that is idle for [`LINGER_IDLE_TIMEOUT`] has sent everything, or is
/// stuck.
pub const LINGER_BYTES_MAX: usize = 32 << 20;
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(10);
pub const LINGER_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of overflow connections: those beyond the connection limit, which may make one health request
/// each. The newest replaces the oldest. Even at ten thousand new connections a second, each has 12 ms to send its
/// request.
pub const OVERFLOW_CONNECTIONS_MAX: usize = 128;
pub const OVERFLOW_CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an HTTP/2 connection to a gate stays open. Each of its requests is rejected.
pub const REFUSED_HTTP2_TIMEOUT: Duration = Duration::from_secs(30);
/// The concurrent streams of such a connection. Each keeps its response until the client reads it.
pub const REFUSED_HTTP2_STREAMS_MAX: u32 = 16;

/// The timeout for a TLS handshake, which normally takes two round trips and a few milliseconds. A slower client only
/// wastes a connection.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The most that a client may send in a TLS handshake. A hello with a post-quantum key has about 2 KiB.
pub const TLS_HANDSHAKE_BYTES_MAX: usize = 16 * 1024;
/// The most bytes of one read from a client. After a read of 16 KiB, hyper would double the connection's buffer, and keep
/// that while the connection is idle.
pub const READ_BYTES_MAX: usize = 16 * 1024 - 1;
/// A client counts as slow once its request has been arriving, or its response has been unread, for this long.
pub const SLOW_CLIENT_AFTER: Duration = Duration::from_secs(1);
/// What an unfinished body counts for its handler's state, and the step in which heads are counted.
pub const UNFINISHED_BYTES_STEP: usize = 4 * 1024;
/// The memory of a decoded header, beside its name and value.
pub const HEADER_OVERHEAD_BYTES: usize = 80;

/// hyper's own limit on the size of a request head, above the configurable one.
pub const HEAD_BYTES_HARD_MAX: usize = 128 * 1024;
/// hyper's limit on the number of headers, as a multiple of `http.max_headers`. Memory for that many is allocated for
/// every request.
pub const HEADERS_HARD_FACTOR: usize = 4;

/// The maximum number of concurrent HTTP/2 streams on one connection from Envoy, which opens another connection for
/// more.
pub const STREAMS_MAX: u32 = 1_024;

/// Request and response bodies up to this size don't count against the budget of large bodies. While such a request is
/// unfinished, it counts against its port's budget.
pub const BODY_BYTES_UNCOUNTED: usize = 64 * 1024;

/// The maximum number of invalid fields that one error response lists.
pub const FIELD_ERRORS_MAX: usize = 16;

/// A token bucket for failed authentications: how many invalid API tokens an address may send in a burst before it is
/// rate-limited, and how often it earns another try. A service that restarts with an old secret stays below this for a
/// while.
pub const AUTH_FAILURES_BURST: u32 = 64;
pub const AUTH_FAILURE_REFILL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a stopping node waits for its last connections: twice the default call timeout. Calls that wait for the
/// outcome of an idempotency key get their response as soon as the shutdown begins.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(4);

/// The retry delay in a 503 response. By then an overload has eased, or a shard has elected a leader.
pub const UNAVAILABLE_RETRY_AFTER_MS: u64 = 1_000;

/// The largest `Retry-After`, one year. Common clients overflow on much larger values.
pub const RETRY_AFTER_S_MAX: u64 = 365 * 86_400;

/// A call waits for an audit event to be replicated for at most its timeout divided by this number, which is 250 ms by
/// default.
pub const AUDIT_WAIT_DIVISOR: u32 = 8;
/// How long a node keeps trying to replicate an audit event. That is longer than an election or a restart takes.
pub const AUDIT_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
pub const AUDIT_RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// The maximum number of audit events per section that may be queued on a node. Further ones go only to the node's own
/// log.
pub const AUDIT_BACKLOG_MAX: usize = 1_024;
/// The maximum number of audit events per section that a node has in flight, so that they can't fill the system shard's
/// queue.
pub const AUDIT_IN_FLIGHT_MAX: usize = 16;
/// The most policies that have their own label in a metric, and the most inline rates. Each makes two series.
pub const POLICY_LABELS_MAX: usize = 250;
/// The lengths to which an audit event truncates the path and each additional name. The longest key fits unless it is
/// percent-encoded.
pub const AUDIT_PATH_BYTES_MAX: usize = 1_024;
pub const AUDIT_NAME_BYTES_MAX: usize = 512;
