//! All limits and default times of the peer links, each with its reason.

use std::time::Duration;

/// The largest body of a request or an answer. Batches have at most 2 MiB, and snapshot chunks and Raft appends a few.
/// This also limits what one frame can make a node allocate.
pub const BODY_BYTES_MAX: usize = 8 << 20;
/// The same on the control lane, where a large body would delay a heartbeat.
pub const CONTROL_BODY_BYTES_MAX: usize = 64 << 10;
/// The longest encoded head of a frame: an array marker and five integers of at most 9, 1, 2, 3 and 5 bytes.
pub const HEAD_BYTES_MAX: usize = 21;
/// The largest frame before a peer has proved who it is. A Hello and the text of a refusal fit.
pub const HANDSHAKE_FRAME_BYTES_MAX: usize = 4 << 10;
/// The longest text of a refusal, in a log line or a final frame.
pub const REFUSAL_TEXT_BYTES_MAX: usize = 1 << 10;
/// The shortest shared secret: 128 bits, so that nobody can find it by trying secrets on a recorded handshake.
pub const SECRET_BYTES_MIN: usize = 16;

/// How many connections may be open whose peer has not yet proved who it is. Further ones are closed at once. A cluster
/// of five needs 16.
pub const UNAUTHENTICATED_MAX: usize = 64;

/// How many calls may wait for the socket of one connection.
pub const WAITING_CALLS_MAX: usize = 4096;
/// The bytes of these calls.
pub const WAITING_BYTES_MAX: usize = 32 << 20;
/// How many calls of one connection may be sent and not yet answered.
pub const UNANSWERED_CALLS_MAX: usize = 16_384;
/// A call counts as this many bytes of work, beside its bodies.
pub const CALL_WORK_BYTES: usize = 1 << 10;
/// How many bytes are given to the socket at once. If the connection breaks, calls beyond them still count as not sent.
pub const WRITE_ROUND_BYTES: usize = 256 << 10;
/// Bodies up to this size are copied behind their heads, so that many frames leave in one system call. Larger bodies
/// are written from where they are.
pub const COPIED_BODY_BYTES_MAX: usize = 16 << 10;
/// The room for reading from a socket. New room is made when less than [`READ_BYTES_MIN`] is left.
pub const READ_BYTES: usize = 32 << 10;
/// The least room for a read. Bodies keep the memory that they were read into, so no large part of it should stay
/// unused.
pub const READ_BYTES_MIN: usize = 4 << 10;

/// How many requests of one connection may be handled or have answers that wait for the socket. Further ones are
/// refused. A request that only waits for its shard doesn't count: shards have limits of their own, and a busy shard
/// must not block requests to others.
pub const INBOUND_REQUESTS_MAX: usize = 2048;
/// The bytes of the bodies of these requests.
pub const INBOUND_BYTES_MAX: usize = 64 << 20;
/// How many answers of one connection may wait for the socket before the node stops reading from it.
pub const WAITING_ANSWERS_MAX: usize = 4096;
/// The bytes of these answers. A peer that lets more pile up is disconnected.
pub const WAITING_ANSWER_BYTES_MAX: usize = 64 << 20;

/// The longest timeout of a call.
pub const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// A request's delay counts only beyond this, so that ordinary jitter and the rounding of stamps change nothing.
pub const DELAY_IGNORED: Duration = Duration::from_millis(10);
/// The monotonic clocks of two nodes may drift apart by one part in this many, as all guarantees about time allow.
pub const CLOCK_DRIFT_DIVISOR: u32 = 100;
/// The time from a TCP connection to an admitted peer. The TCP connection itself gets the same time.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the side that dialled asks for a sign of life. On a busy connection that is one frame among thousands.
pub const PING_EVERY: Duration = Duration::from_secs(5);
/// A connection is dead if nothing arrives for this long, or if a write takes this long.
pub const DEAD_AFTER: Duration = Duration::from_secs(10);
/// The first pause before dialling again. It doubles with every failure, and a quarter of it is random.
pub const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest pause before dialling again, so that a restarted node is found within about a second.
pub const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The snapshot lane is closed after this time without a call.
pub const SNAPSHOT_IDLE: Duration = Duration::from_secs(30);
/// How long a closing connection may take to give its last frames to the socket.
pub const LAST_WRITES_TIMEOUT: Duration = Duration::from_secs(1);

/// Refusals and failures are logged at most once per peer in this time.
pub const LOG_EVERY: Duration = Duration::from_secs(10);
/// For how many peers the time of the last log line is remembered. This limits the memory that many source addresses
/// can take.
pub const LOG_PEERS_MAX: usize = 1024;
