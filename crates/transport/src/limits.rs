//! The limits and default timeouts of the peer links, each with its reason.

use std::time::Duration;

/// The largest body of a request or a response. Command batches have at most 2 MiB, and snapshot chunks and Raft
/// appends a few. This also limits what one frame can make a node allocate.
pub const BODY_BYTES_MAX: usize = 8 << 20;
/// The largest body in the control class, where a large one would delay a heartbeat.
pub const CONTROL_BODY_BYTES_MAX: usize = 64 << 10;
/// The longest encoded head of a frame: an array marker and five integers of at most 9, 1, 2, 3 and 5 bytes.
pub const HEAD_BYTES_MAX: usize = 21;
/// The largest frame before a peer has authenticated. A `Hello` and the text of a refusal fit.
pub const HANDSHAKE_FRAME_BYTES_MAX: usize = 4 << 10;
/// The longest text of a refusal, in a log line or a final frame.
pub const REFUSAL_TEXT_BYTES_MAX: usize = 1 << 10;
/// The shortest shared secret: 128 bits, so that it can't be brute-forced from a recorded handshake.
pub const SECRET_BYTES_MIN: usize = 16;

/// How many connections may be open whose peer has not authenticated yet. A further one replaces the oldest of the
/// address that has most. A cluster of five needs 16.
pub const UNAUTHENTICATED_MAX: usize = 64;

/// How many calls may be queued for the socket of one connection.
pub const QUEUED_CALLS_MAX: usize = 4096;
/// The limit on the total body size of the calls that are queued for one connection.
pub const QUEUED_CALL_BYTES_MAX: usize = 32 << 20;
/// How many calls of one connection may be queued or awaiting their response.
pub const PENDING_CALLS_MAX: usize = 16_384;
/// The fixed number of bytes that each call adds to a connection's traffic count, in addition to its bodies.
pub const CALL_OVERHEAD_BYTES: usize = 1 << 10;
/// How many bytes are written to the socket in one batch. If the connection breaks, the calls that are still queued
/// count as not sent.
pub const WRITE_BATCH_BYTES: usize = 256 << 10;
/// Bodies up to this size are copied into the write buffer, so that many frames leave in one system call. Larger bodies
/// are written without a copy.
pub const COPIED_BODY_BYTES_MAX: usize = 16 << 10;
/// How much buffer space is reserved for reading from a socket, whenever less than [`READ_BYTES_MIN`] is left.
pub const READ_BYTES: usize = 32 << 10;
/// The least free buffer space for a read. It is small because bodies keep the buffer that they were read into alive,
/// so little of it should stay unused.
pub const READ_BYTES_MIN: usize = 4 << 10;
/// How many bytes a TLS connection reads from its socket at once: about four of the largest records.
pub const TLS_READ_BYTES: usize = 64 << 10;

/// How many requests of one connection may be in a handler or have a response queued. Further ones are refused. A
/// request that only waits for its shard doesn't count: shards have limits of their own, and a busy shard must not
/// block requests to others.
pub const INBOUND_REQUESTS_MAX: usize = 2048;
/// The limit on the total body size of the requests that [`INBOUND_REQUESTS_MAX`] counts.
pub const INBOUND_BYTES_MAX: usize = 64 << 20;
/// How many responses may be queued for one connection before the node stops reading from it.
pub const QUEUED_RESPONSES_MAX: usize = 4096;
/// The limit on the total size of the responses that are queued for one connection. A peer that lets more pile up is
/// disconnected.
pub const QUEUED_RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The longest timeout of a call.
pub const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// A request's delay counts only beyond this, so that ordinary jitter and the rounding of timestamps have no effect.
pub const DELAY_TOLERANCE: Duration = Duration::from_millis(10);
/// The monotonic clocks of two nodes may drift apart by one part in this many. All guarantees about time assume the
/// same bound.
pub const CLOCK_DRIFT_DIVISOR: u32 = 100;
/// The timeout for the handshake of a peer connection. On the dialling side, it includes the TCP connect.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the dialling side sends a keep-alive ping. On a busy connection that is one frame among thousands.
pub const PING_EVERY: Duration = Duration::from_secs(5);
/// A connection is dead if nothing arrives for this long, or if a write takes this long.
pub const DEAD_AFTER: Duration = Duration::from_secs(10);
/// The first backoff before redialling. It doubles with every failure, and up to a quarter is subtracted as jitter.
pub const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest backoff before redialling, so that a restarted node is found within about a second.
pub const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// A snapshot connection is closed after this time without a call.
pub const SNAPSHOT_IDLE: Duration = Duration::from_secs(30);
/// How long a closing connection may take to write its last frames to the socket.
pub const LAST_WRITES_TIMEOUT: Duration = Duration::from_secs(1);

/// Refusals and connection failures are logged at most once per peer in this interval.
pub const LOG_EVERY: Duration = Duration::from_secs(10);
/// The number of peers for which the time of the last log line is remembered. This limits the memory that many source
/// addresses can take.
pub const LOG_PEERS_MAX: usize = 1024;
