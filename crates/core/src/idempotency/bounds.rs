//! The size and time limits of idempotency keys.

pub use crate::account::{ACCOUNT_BYTES_MAX, KEY_BYTES_MAX};

/// The longest fingerprint, which is the caller's hash of its request. It fits a SHA-512 in hexadecimal.
pub const FINGERPRINT_BYTES_MAX: usize = 128;
/// The longest `attempt_id`. It equals the limit for the `request_id` of a rate-limit check.
pub const ATTEMPT_ID_BYTES_MAX: usize = 64;
/// The most retired attempts that a key remembers. It forgets the oldest first.
pub const RETIRED_ATTEMPTS_MAX: usize = 32;
/// The longest time for which a free key remembers its retired attempts. Each 401 from a gate's upstream leaves such a
/// row, so the row must not stay for days.
pub const RETIRED_FOR_US_MAX: u64 = 3_600_000_000;

pub const LEASE_MS_MIN: u64 = 100;
pub const LEASE_MS_MAX: u64 = 3_600_000;
pub const LEASE_MS_DEFAULT: u64 = 30_000;

pub const TTL_MS_MIN: u64 = 1_000;
pub const TTL_MS_MAX: u64 = 365 * 86_400_000;
pub const TTL_MS_DEFAULT: u64 = 86_400_000;

/// The longest that a `begin` may wait for another attempt of the same key to end.
pub const WAIT_MS_MAX: u64 = 30_000;

/// The greatest fencing token. Tokens are JSON numbers, and every client reads those exactly up to this value (RFC
/// 8259, section 6). Counting from 1 is not expected to reach 2⁴⁰, which leaves enough numbers for a restored shard to
/// continue above [`crate::restore::RestoreRecord::token_and_sequence_floor`].
pub const TOKEN_MAX: u64 = (1 << 53) - 1;

/// The largest body of a stored response, after base64 is decoded.
pub const BODY_BYTES_MAX: usize = 256 << 10;
/// The most distinct header names in a stored response.
pub const HEADERS_MAX: usize = 256;
/// The most bytes that the header names and values of a stored response may have in total. An empty value counts as one
/// byte, so that this also limits the number of values. A content security policy alone may take several kB.
pub const HEADER_BYTES_MAX: usize = 32 << 10;
pub const STATUS_MIN: u16 = 100;
pub const STATUS_MAX: u16 = 599;

/// The most records on one page of a list.
pub const PAGE_MAX: u32 = 250;
pub const PAGE_DEFAULT: u32 = 50;
