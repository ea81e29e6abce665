//! The limits and default durations of webhook delivery, each with its reason.

use std::time::Duration;

/// The most bytes of a response head that a connection buffers. Any ordinary head fits, and each attempt in flight may
/// use this much memory.
pub const HEAD_BYTES_MAX: usize = 32 << 10;
/// The most headers in a receiver's response. A web page may have a `Link` header for each of its files.
pub const HEADERS_MAX: usize = 256;

/// The most concurrent DNS lookups for this node's deliveries. Each blocks a thread until the system's resolver
/// returns, and the runtime has 512 blocking threads.
pub const LOOKUPS_MAX: usize = 128;
/// The most concurrent DNS lookups for endpoints that are being created. Beyond that, a host name is only checked at
/// the first attempt.
pub const CREATE_LOOKUPS_MAX: usize = 32;
/// How many of a host name's IP addresses are tried, one after another.
pub const DIAL_ADDRESSES_MAX: usize = 3;
/// The connect timeout for an IP address while there is another one left to try.
pub const DIAL_NEXT_AFTER: Duration = Duration::from_secs(3);

/// The most idle connections on the whole node. All of them may go to one server, which can be the receiver of many
/// endpoints.
pub const IDLE_MAX: usize = 512;
/// How long an idle connection is kept. Common servers close theirs after 5 s, so a shorter time keeps requests from
/// racing with the close.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a connection is reused. Reconnecting notices when a receiver has moved to another IP address.
pub const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

/// The default limit on concurrent attempts to a healthy endpoint.
pub const HEALTHY_CONCURRENCY_MAX: usize = 32;
/// The limit on concurrent attempts to an endpoint of unknown health. It grows by one with every success.
pub const UNTESTED_CONCURRENCY_MAX: usize = 4;
/// The limit on concurrent attempts to a failing endpoint, which is enough to notice its recovery.
pub const FAILING_CONCURRENCY_MAX: usize = 2;
/// After this many consecutive failures, a healthy endpoint counts as failing. A single failure must not slow down a
/// busy endpoint.
pub const FAILING_STREAK: u32 = 3;
/// An endpoint counts as responsive for this long after a successful attempt.
pub const RESPONSIVE_FOR: Duration = Duration::from_secs(1);
/// One endpoint may use a quarter of the node's free permits. An application may exceed its own share by as much for
/// endpoints that have nothing in flight, so that its slow endpoints can't starve its other ones.
pub const ENDPOINT_SHARE_DIVISOR: usize = 4;
/// How many new deliveries are buffered per endpoint, and separately how many retries and redeliveries.
pub const READ_AHEAD: usize = 64;
/// After this many new messages in a row, one retry or redelivery is sent, so that those don't starve on an endpoint
/// that is always busy.
pub const NEW_IN_A_ROW_MAX: usize = 8;
/// How many finished attempts to one endpoint may wait to be recorded, on top of a full set of attempts in flight.
pub const ENDPOINT_UNRECORDED_MAX: usize = 256;
/// How long the dispatcher keeps the state of an idle endpoint. It is longer than the window of the endpoint's rate
/// limit, and long enough that most endpoints still have their state when the next message arrives.
pub const ENDPOINT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an endpoint pauses after an attempt that ended without an outcome.
pub const CRASHED_ATTEMPT_BACKOFF: Duration = Duration::from_secs(1);
/// The interval at which an inbox retries a waiting event early (a probe), and how many times the backoff for one event
/// may double, which takes it to about an hour.
pub const PROBE_EVERY: Duration = Duration::from_secs(15);
pub const PROBE_DOUBLINGS_MAX: u32 = 8;
/// How many times the probe backoff may double after a 502 or 503, which caps it at 4 min. A proxy returns these both
/// for a crashed handler and while the whole upstream is down.
pub const PROBE_DOUBLINGS_AFTER_PROXY_ERROR: u32 = 4;
/// How many endpoints with pending deliveries the dispatcher loads in one step, before it handles other work.
pub const LOAD_PAGE: usize = 256;
/// The page size, and the delay between pages, when a new leader scans for endpoints whose last attempt failed.
pub const FAILURE_SCAN_PAGE: usize = 32;
pub const FAILURE_SCAN_DELAY: Duration = Duration::from_millis(10);
/// The most consecutive failures per endpoint that a new leader reads from the stored attempts.
pub const SCANNED_FAILURES_MAX: usize = 32;
/// For how long an attempt counts in the metric of reached receivers, for how long a failure does in an outage,
/// and the most receivers that it counts.
pub const REACH_WINDOW: Duration = Duration::from_mins(10);
pub const REACH_OUTAGE_MAX: Duration = Duration::from_hours(6);
pub const REACH_RECEIVERS_MAX: usize = 10_000;

/// The most OAuth tokens that a node caches. Each takes at most 16 KiB, and usually 1 KiB.
pub const TOKENS_MAX: usize = 10_000;
/// An OAuth token is renewed after nine tenths of its lifetime, but no earlier than this long before it expires.
pub const TOKEN_MARGIN_MAX: Duration = Duration::from_secs(60);
/// The shortest time between OAuth token requests while the receiver rejects fresh tokens too.
pub const TOKEN_COOLDOWN: Duration = Duration::from_secs(300);
/// The lifetime of an OAuth token if its server states none, and the longest lifetime that is accepted.
pub const TOKEN_LIFE_DEFAULT: Duration = Duration::from_secs(3_600);
pub const TOKEN_LIFE_MAX: Duration = Duration::from_secs(30 * 86_400);

/// The limit on the total size of all payloads in flight. With payloads of ordinary size, the limit on attempts is
/// reached first. Only an application with nothing in flight may exceed it, by one payload.
pub const PAYLOAD_BYTES_MAX: usize = 64 << 20;
/// Payloads above this size are read and signed one at a time per node. That takes a core for up to a millisecond, and
/// small payloads must not wait while a large one is prepared for a hundred endpoints.
pub const LARGE_PAYLOAD_BYTES: usize = 32 << 10;
/// The most bytes of outcomes in one command, so that other commands still fit into the same log entry.
pub const OUTCOME_BYTES_MAX: usize = 512 << 10;
/// The most outcomes per shard that may wait to be written to the log. One application may use half of that, and then
/// starts no more attempts.
pub const UNRECORDED_MAX: usize = 4_096;
/// The most bytes of outcomes per shard that may wait to be written to the log.
pub const UNRECORDED_BYTES_MAX: usize = 8 << 20;
/// The shortest interval between batches of successful outcomes, so that many share a log entry. If the leader fails
/// before it writes a batch, the next leader redelivers those messages.
pub const REPORT_EVERY: Duration = Duration::from_millis(10);
/// The timeout for writing a batch of outcomes to the log, after which the result counts as unknown.
pub const RECORD_TIMEOUT: Duration = Duration::from_secs(5);
/// The first and the longest backoff before writing a batch of outcomes is retried. It doubles each time.
pub const RECORD_BACKOFF_MIN: Duration = Duration::from_millis(20);
pub const RECORD_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How long a new leader waits for confirmation that its rows are up to date, before it tries again.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader that has lost contact with its majority starts no attempts, before it checks again.
pub const NO_QUORUM_BACKOFF: Duration = Duration::from_secs(1);
/// The delay before a leader retries after it failed to read its shard or the shard clock.
pub const READ_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long running attempts may take to finish when the node shuts down.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The cap on a receiver's `Retry-After`.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(24 * 3_600);
/// The cap on the waits that Discord asks for, because its `Retry-After` may be in milliseconds.
pub const DISCORD_WAIT_MAX: Duration = Duration::from_secs(60);
/// The wait before a message's first early retry, if its 429 has no `Retry-After`. It is short, because an ordered queue
/// stands still meanwhile.
pub const EARLY_RETRY_WAIT_MIN: Duration = Duration::from_millis(50);
/// The most messages of an endpoint that wait for an early retry. Each takes about 150 bytes.
pub const EARLY_RETRIES_MAX: usize = 8_192;
/// How many deliveries of an endpoint a new leader reads at once to find the refused ones, and how many such pages
/// before it pauses for [`FAILURE_SCAN_DELAY`].
pub const RECALL_PAGE: usize = 32;
pub const RECALL_PAGES_AT_ONCE: usize = 4;
/// For how long 429s postpone a delivery's last attempt, and by how much each does.
pub const POSTPONE_FOR: Duration = Duration::from_secs(3_600);
pub const POSTPONE_BY: Duration = Duration::from_secs(300);
/// The jitter of retry delays, in percent in either direction, so that a recovering receiver isn't flooded.
pub const JITTER_PERCENT: u64 = 20;
