//! Maps each rate-limit bucket to a data shard by hashing.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::shard_id::ShardId;

/// Which parts of a bucket's name are hashed to choose its shard. It is fixed when the policy is created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placement {
    /// The policy name and the key are hashed. This is used for old policies whose rows name no placement, and for
    /// rates that are given inline instead of a policy.
    #[default]
    PolicyAndKey,
    /// Only the key is hashed, so all limits of one key are on the same shard.
    Key,
}

impl Placement {
    pub fn opposite(self) -> Placement {
        match self {
            Placement::PolicyAndKey => Placement::Key,
            Placement::Key => Placement::PolicyAndKey,
        }
    }

    pub fn shard(self, policy: &str, key: &str, data_shards: u16) -> ShardId {
        match self {
            Placement::PolicyAndKey => hash_to_shard(&[policy.as_bytes(), key.as_bytes()], data_shards),
            Placement::Key => hash_to_shard(&[key.as_bytes()], data_shards),
        }
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == Placement::default()
    }
}

/// A shard's id and the number of data shards. The shard needs both to reject buckets that hash to another shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardIdAndCount {
    pub shard: ShardId,
    pub data_shards: u16,
}

impl ShardIdAndCount {
    pub(crate) fn owns_bucket(self, placement: Placement, policy: &str, key: &str) -> bool {
        placement.shard(policy, key, self.data_shards) == self.shard
    }
}

impl Default for ShardIdAndCount {
    /// Returns the position of the only data shard in a cluster that has just one.
    fn default() -> ShardIdAndCount {
        ShardIdAndCount { shard: ShardId(1), data_shards: 1 }
    }
}

pub(crate) fn hash_to_shard(parts: &[&[u8]], data_shards: u16) -> ShardId {
    ShardId(1 + (stable_hash(parts) % u64::from(data_shards)) as u16)
}

/// Hashes the parts with XXH3-64, seed 0. Each part is prefixed with its length (u32 little-endian), so `a_b`+`c`
/// differs from `a`+`b_c`.
fn stable_hash(parts: &[&[u8]]) -> u64 {
    let (mut short, mut long) = ([0; 128], Vec::new());
    let bytes = parts.iter().map(|part| part.len() + 4).sum();
    let buffer = short.get_mut(..bytes).unwrap_or_else(|| {
        long.resize(bytes, 0);
        &mut long
    });
    let mut at = 0;
    for part in parts {
        buffer[at..at + 4].copy_from_slice(&(part.len() as u32).to_le_bytes());
        buffer[at + 4..][..part.len()].copy_from_slice(part);
        at += 4 + part.len();
    }
    xxh3_64(buffer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_matches_golden_values_and_depends_on_part_boundaries() {
        assert_ne!(stable_hash(&[b"a_b", b"c"]), stable_hash(&[b"a", b"b_c"]));
        assert_ne!(stable_hash(&[b"ab", b""]), stable_hash(&[b"", b"ab"]));
        // Changing this number moves every bucket of every existing cluster to another shard.
        assert_eq!(stable_hash(&[b"api", b"key_123"]), 2_045_778_534_175_816_908);
        let long = [7; 200];
        assert_eq!(stable_hash(&[&long]), xxh3_64(&[&[200, 0, 0, 0], &long[..]].concat()));
    }

    #[test]
    fn bucket_placement_matches_golden_values() {
        let shards = |placement: Placement| ["key_123", "", "ü", "a_b"].map(|key| placement.shard("api", key, 8).0);
        assert_eq!([shards(Placement::PolicyAndKey), shards(Placement::Key)], [[5, 5, 6, 8], [8, 6, 5, 1]]);
    }
}
