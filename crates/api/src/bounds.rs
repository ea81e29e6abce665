//! Limits on the request bodies and batches that only this API reads, each with its reason.

use std::time::Duration;

use onceward_core::{
    idempotency::bounds::{BODY_BYTES_MAX, HEADER_BYTES_MAX},
    webhooks::bounds::{COMPLETION_MESSAGES_MAX, COMPLETION_PAYLOAD_BYTES_MAX, PAYLOAD_BYTES_MAX},
};
pub use onceward_http::bounds::BATCH_REQUESTS_MAX;

/// The maximum body size of a batch, chosen so that its checks fit into one message to a leader.
pub const BATCH_BODY_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a replay in a batch response. With the limit above, it bounds the memory of lines that are
/// not read yet, which don't count against the budget for large bodies.
pub const BATCH_KEY_LINE_BYTES_MAX: u32 = 16 << 10;
/// How long the first lines of a batch response wait for the remaining ones. A response in a single chunk is cheaper
/// for both sides.
pub const BATCH_FIRST_LINES_DELAY_MAX: Duration = Duration::from_millis(5);

/// The maximum body size of a `complete` call: the largest response that can be stored, in the least compact JSON
/// encoding. Each byte of its body is a six-byte escape. Each byte of its headers is a separate value in a list, with
/// three more bytes for quotes and a comma. The rest is for field names, the account and the key. Message payloads are
/// limited by their encoded size in this body.
pub const COMPLETE_BODY_BYTES_MAX: usize = 6 * BODY_BYTES_MAX
    + 9 * HEADER_BYTES_MAX
    + 16 * 1024
    + COMPLETION_PAYLOAD_BYTES_MAX
    + COMPLETION_MESSAGES_MAX * MESSAGE_OVERHEAD_BYTES_MAX;

/// The maximum encoded size of a message without its payload. Its type, event id, 5 channels and 8 tags are 2 176
/// characters, each written as a six-byte escape. The rest is for field names.
const MESSAGE_OVERHEAD_BYTES_MAX: usize = 14 * 1024;

/// The maximum body size of a call that publishes a message: the largest payload, plus an application to create along
/// with it.
pub const MESSAGE_BODY_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + 64 * 1024;
/// The maximum body size of a call that publishes many messages.
pub const MESSAGE_BATCH_BODY_BYTES_MAX: usize = (2 << 20) + (512 << 10);
