//! Hashes a shard's rows, so that replicas can be compared.

use std::fmt;

use onceward_core::rows::Table;
use xxhash_rust::xxh3::Xxh3;

/// The XXH3-128 hash of all of a shard's rows in order. It detects replicas that have diverged, but it is no defence
/// against forgery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StateHash(pub u128);

impl fmt::Display for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Computes a [`StateHash`]. It must be given the rows in key order, with the State table first.
pub(crate) struct RowHasher {
    hasher: Xxh3,
    rows: u64,
}

impl RowHasher {
    pub(crate) fn new() -> Self {
        RowHasher { hasher: Xxh3::new(), rows: 0 }
    }

    /// Hashes a row in its snapshot layout: the table (u8), the lengths of key and value (big-endian u32), the key and
    /// the value.
    pub(crate) fn add_row(&mut self, table: Table, key: &[u8], value: &[u8]) {
        self.hasher.update(&super::format::encode_row_head(table, key, value));
        self.hasher.update(key);
        self.hasher.update(value);
        self.rows += 1;
    }

    pub(crate) fn rows(&self) -> u64 {
        self.rows
    }

    pub(crate) fn finish(&self) -> StateHash {
        StateHash(self.hasher.digest128())
    }
}
