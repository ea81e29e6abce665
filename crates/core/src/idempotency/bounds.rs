//! The limits of idempotency keys, with the reason for each number.

pub use crate::account::{ACCOUNT_BYTES_MAX, KEY_BYTES_MAX};

/// The caller's hash of its request: as long as a SHA-512 in hexadecimal.
pub const FINGERPRINT_BYTES_MAX: usize = 128;
/// An attempt_id, as long as a request_id.
pub const ATTEMPT_ID_BYTES_MAX: usize = 64;

pub const LEASE_MS_MIN: u64 = 100;
pub const LEASE_MS_MAX: u64 = 3_600_000;
pub const LEASE_MS_DEFAULT: u64 = 30_000;

pub const TTL_MS_MIN: u64 = 1_000;
pub const TTL_MS_MAX: u64 = 365 * 86_400_000;
pub const TTL_MS_DEFAULT: u64 = 86_400_000;

/// How long a `begin` may wait for another attempt.
pub const WAIT_MS_MAX: u64 = 30_000;

/// Tokens are JSON numbers that every client reads exactly (RFC 8259, section 6). Counting from 1 never reaches bit 40.
/// A restored shard goes on above [`crate::restore::Restored::floor`].
pub const TOKEN_MAX: u64 = (1 << 53) - 1;

/// The decoded body of a stored response.
pub const BODY_BYTES_MAX: usize = 256 << 10;
/// The number of header names in a stored response.
pub const HEADERS_MAX: usize = 32;
/// The total size of its header names and values. An empty value counts as one byte, so that this also limits the
/// number of values.
pub const HEADER_BYTES_MAX: usize = 8 << 10;
pub const STATUS_MIN: u16 = 100;
pub const STATUS_MAX: u16 = 599;

/// Records of one page of a list.
pub const PAGE_MAX: u32 = 250;
pub const PAGE_DEFAULT: u32 = 50;
