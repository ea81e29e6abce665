//! Limits of the API's bodies and numbers, each with its reason.

use std::time::Duration;

use onceward_core::{
    idempotency::bounds::{BODY_BYTES_MAX, HEADER_BYTES_MAX},
    webhooks::bounds::{COMPLETION_MESSAGES_MAX, COMPLETION_PAYLOAD_BYTES_MAX, PAYLOAD_BYTES_MAX},
};

/// The body of a call on limits: 16 checks with keys of 512 bytes, each byte written as a six-byte escape, take 52 KiB.
pub const LIMITS_BODY_BYTES_MAX: usize = 64 * 1024;

/// The requests of one batch. Deciding them keeps a thread for a few milliseconds.
pub const BATCH_REQUESTS_MAX: usize = 1_000;
/// The body of a batch. Its checks fit into one message to a leader.
pub const BATCH_BODY_BYTES_MAX: usize = 1 << 20;
/// The checks of all batches that a node has in flight: a fraction of a second's work. One caller alone may have half
/// of them.
pub const BATCH_CHECKS_IN_FLIGHT_MAX: usize = 64_000;
/// The same for begins and completions. There are fewer of them, because each line may be a replay.
pub const BATCH_KEYS_IN_FLIGHT_MAX: usize = 8_000;
/// A larger replay is not sent in a batch, whose lines don't count against the budget for large bodies.
pub const BATCH_KEY_LINE_BYTES_MAX: u64 = 16 << 10;
/// The first lines of a batch wait this long for the others, because an answer in one piece costs both sides less.
pub const BATCH_FIRST_LINES_WITHIN: Duration = Duration::from_millis(5);

/// The body of a call that writes a policy or a gate. `http.max_body_bytes` may be lower.
pub const POLICY_BODY_BYTES_MAX: usize = 1 << 20;

/// The body of a `complete`: the largest response that is kept, written as badly as JSON allows. Each byte of its body
/// is a six-byte escape. Each byte of its headers is a value of its own in a list, with three more bytes for quotes and
/// a comma. The rest is for field names, the account and the key. Payloads are limited by their size in this body.
pub const COMPLETE_BODY_BYTES_MAX: usize = 6 * BODY_BYTES_MAX
    + 9 * HEADER_BYTES_MAX
    + 16 * 1024
    + COMPLETION_PAYLOAD_BYTES_MAX
    + COMPLETION_MESSAGES_MAX * MESSAGE_BYTES_BESIDE_MAX;

/// A message without its payload. Its type, event id, 5 channels and 8 tags are 2 176 characters, each written as a
/// six-byte escape. The rest is for field names.
const MESSAGE_BYTES_BESIDE_MAX: usize = 14 * 1024;

/// The body of a call that publishes: the largest payload, and an application to create with it.
pub const MESSAGE_BODY_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + 64 * 1024;

/// The body of the other webhook calls: an endpoint's 100 event types of 256 characters, each written as a six-byte
/// escape, take 153 KiB.
pub const WEBHOOKS_BODY_BYTES_MAX: usize = 256 * 1024;

/// How deeply a payload may be nested. Beyond this, common JSON parsers give up, and so would the receivers.
pub const PAYLOAD_DEPTH_MAX: usize = 128;

/// The end of the year 9999, the last one that common date types support.
pub const RESET_S_MAX: u64 = 253_402_300_799;

/// The greatest integer of a structured field (RFC 9651, section 3.3.1). Every JSON client reads it exactly, too.
pub const INTEGER_MAX: u64 = 999_999_999_999_999;
