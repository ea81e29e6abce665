//! All limits and default times of the dispatchers, each with its reason.

use std::time::Duration;

/// How much of an answer's head a connection may buffer. Every usual head fits, and each attempt in flight may need
/// this much.
pub const HEAD_BYTES_MAX: usize = 32 << 10;
/// The headers of an answer. A page may have a `Link` for each of its files.
pub const HEADERS_MAX: usize = 256;

/// How many lookups of names may run for deliveries of this node. Each occupies a thread for as long as the system's
/// resolver takes, and the runtime has 512 threads for such work.
pub const LOOKUPS_MAX: usize = 128;
/// The same for endpoints that are being created. Beyond it, their names are checked at the first attempt.
pub const CREATE_LOOKUPS_MAX: usize = 32;
/// How many addresses of a name are tried, one after another.
pub const DIAL_ADDRESSES_MAX: usize = 3;
/// How long an address may take to accept a connection while there is another one to try.
pub const DIAL_NEXT_AFTER: Duration = Duration::from_secs(3);

/// Idle connections of the whole node. All of them may lead to one server, which can be the receiver of many endpoints.
pub const IDLE_MAX: usize = 512;
/// Common servers close idle connections after 5 s. This is shorter, so that few requests meet a connection that is
/// closing.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// New connections notice that a receiver has moved to another address.
pub const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

/// The most attempts in flight to an endpoint that answers, unless a setting says otherwise.
pub const LANE_HEALTHY_MAX: usize = 32;
/// The same for an endpoint that isn't known to answer. It grows by one with every success.
pub const LANE_NEW_MAX: usize = 4;
/// The same for an endpoint that fails: enough to notice that it answers again.
pub const LANE_FAILING_MAX: usize = 2;
/// After this many failures in a row, an endpoint that used to answer counts as failing. A single failure must not hold
/// up a busy endpoint.
pub const FAILING_STREAK: u32 = 3;
/// One endpoint may use a quarter of the free attempts of the node. An application may exceed its share by as much for
/// endpoints that have nothing in flight, so that many slow endpoints leave room for its other ones.
pub const LANE_SHARE: usize = 4;
/// How many new deliveries are kept ahead of their attempts, and how many others.
pub const READ_AHEAD: usize = 64;
/// After this many new messages, one that is sent again has its turn. So it is also sent to an endpoint that is always
/// busy.
pub const OVERTAKING_MAX: usize = 8;
/// The most attempts to one endpoint that have ended and are not yet recorded, while as many as allowed are in flight.
pub const LANE_UNRECORDED_MAX: usize = 256;
/// An idle endpoint is forgotten after this time. That is longer than the window of its rate limit, and long enough
/// that most endpoints are still known when they get their next message.
pub const LANE_IDLE: Duration = Duration::from_secs(60);
/// How long an endpoint pauses after an attempt that ended without an outcome.
pub const LANE_PAUSE: Duration = Duration::from_secs(1);
/// How often an inbox tries a waiting event early, and how often that pause may double for one event: to about an hour.
pub const PROBE_EVERY: Duration = Duration::from_secs(15);
pub const PROBE_DOUBLINGS_MAX: u32 = 8;
/// A proxy answers 502 or 503 for a crashed handler, and also while the app is down. Then the pause stops at 4 min.
pub const PROBE_DOUBLINGS_IN_DOUBT: u32 = 4;
/// How many endpoints with pending deliveries are loaded at once, before others get their turn.
pub const LOAD_PAGE: usize = 256;
/// A new leader looks for the endpoints whose last attempt failed: so many at a time, with this pause in between.
pub const RECALL_PAGE: usize = 32;
pub const RECALL_PAUSE: Duration = Duration::from_millis(10);
/// How many failures in a row it counts for each.
pub const RECALLED_FAILURES_MAX: usize = 32;

/// The OAuth tokens that a node keeps. Each has at most 16 KiB, and usually one.
pub const TOKENS_MAX: usize = 10_000;
/// A token is renewed after nine tenths of its life, but at most this long before it expires.
pub const TOKEN_MARGIN_MAX: Duration = Duration::from_secs(60);
/// While a receiver refuses new tokens too, one is fetched at most this often.
pub const TOKEN_COOLDOWN: Duration = Duration::from_secs(300);
/// How long a token is used if its server doesn't say, and how long at most.
pub const TOKEN_LIFE_DEFAULT: Duration = Duration::from_secs(3_600);
pub const TOKEN_LIFE_MAX: Duration = Duration::from_secs(30 * 86_400);

/// The bytes of all payloads in flight. As many payloads of usual size fit as there are attempts, and large ones are
/// limited. Only an application that has none in flight may exceed this, with one payload.
pub const PAYLOAD_BYTES_MAX: usize = 64 << 20;
/// Reading and signing a larger payload takes a core for up to a millisecond. A node does that with one at a time, so
/// that small payloads don't wait for a large one to a hundred endpoints.
pub const LARGE_PAYLOAD_BYTES: usize = 32 << 10;
/// The most bytes of outcomes in one command, so that its log entry has room for other commands.
pub const OUTCOME_BYTES_MAX: usize = 512 << 10;
/// How many outcomes of a shard may wait to be recorded. One application may have half of them. Beyond that, no attempt
/// of it is started.
pub const UNRECORDED_MAX: usize = 4_096;
/// The bytes of these outcomes.
pub const UNRECORDED_BYTES_MAX: usize = 8 << 20;
/// Successes wait until the last report began this long ago, so that many share a log entry. If the leader is lost, the
/// next one sends them again.
pub const REPORT_EVERY: Duration = Duration::from_millis(10);
/// How long a report may take before its result counts as unknown.
pub const RECORD_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a report is repeated. It doubles each time, from the first value to the second.
pub const RECORD_AGAIN_MIN: Duration = Duration::from_millis(20);
pub const RECORD_AGAIN_MAX: Duration = Duration::from_secs(1);

/// How long a new leader waits to learn whether its rows are up to date, before it asks again.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader starts nothing after it has lost touch with its majority, before it asks again.
pub const LEAD_PAUSE: Duration = Duration::from_secs(1);
/// How soon a leader tries again if it couldn't read its shard or its clock.
pub const AGAIN: Duration = Duration::from_millis(100);
/// How long running attempts may take to end when the node stops.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// A longer `Retry-After` from a receiver is cut to this.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(24 * 3_600);
/// A 429 pauses its whole endpoint for at most this long. No chat's `Retry-After` counts as longer either, because
/// Discord may give it in milliseconds.
pub const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Retries are moved by up to this many percent in both directions, so that a receiver that comes back isn't flooded.
pub const JITTER_PERCENT: u64 = 20;
