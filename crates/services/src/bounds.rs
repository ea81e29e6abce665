//! Limits on request bodies and on numbers that several front ends share, each with its reason.

/// The maximum body size of a rate-limit call. In the worst case, 16 checks with keys of 512 bytes, each byte written
/// as a six-byte escape, take 52 KiB.
pub const LIMITS_BODY_BYTES_MAX: usize = 64 * 1024;

/// The maximum number of batched checks in flight on a node, which is a fraction of a second's work. A single caller
/// may use half of them.
pub const BATCH_CHECKS_IN_FLIGHT_MAX: usize = 64_000;
/// The maximum number of batched `begin` and `complete` requests in flight on a node. It is lower than the limit for
/// checks, because each response line may carry a replay.
pub const BATCH_KEYS_IN_FLIGHT_MAX: usize = 8_000;

/// The maximum body size of a call that writes a policy or a gate. `http.max_body_bytes` may be lower.
pub const POLICY_BODY_BYTES_MAX: usize = 1 << 20;

/// The maximum body size of the other webhook calls. An endpoint's 100 event types of 256 characters, each written as a
/// six-byte escape, take 153 KiB.
pub const WEBHOOKS_BODY_BYTES_MAX: usize = 256 * 1024;

/// The maximum nesting depth of a payload. Common JSON parsers reject deeper documents, so receivers would too.
pub const PAYLOAD_DEPTH_MAX: usize = 128;

/// The latest reset time, in seconds since 1970: the end of the year 9999, the last one that common date types support.
pub const RESET_S_MAX: u64 = 253_402_300_799;

/// The largest integer that an HTTP structured field can hold (RFC 9651, section 3.3.1). Every JSON client also reads
/// it exactly.
pub const INTEGER_MAX: u64 = 999_999_999_999_999;
