//! Reads a request as a gate does, and checks its limits. The proxy, forward auth and dry runs all go through here.
//!
//! - [`context`]: the route, the plan of checks, and their result; `quotas`: checks without a lease
//! - [`parts`], [`fields`], [`multipart`]: the values for keys
//! - `callers`: the caller's account; [`idempotency_key`]: the key in its header
//! - [`headers`], [`connection`], [`cors`]: the headers that a gate treats specially
//! - [`uncharged`]: requests that would evade their cost; [`completions`]: the fields of a call to a language model
//! - [`json_scanner`]: the scanner for JSON that streams

mod callers;
pub mod completions;
pub mod connection;
pub mod context;
pub mod cors;
pub mod fields;
pub mod headers;
pub mod idempotency_key;
pub mod json_scanner;
pub mod multipart;
pub mod parts;
mod quotas;
pub mod uncharged;

use onceward_core::seams::Entropy;
use onceward_shard::OsEntropy;

/// Returns a random id for a lease or an attempt. It must be unguessable, because anyone who knows it can end that
/// lease or attempt.
pub fn unguessable_id() -> String {
    format!("{:032x}", OsEntropy.nonce())
}
