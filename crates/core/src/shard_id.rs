//! The id of a shard. It is separate from `cluster` to avoid a dependency cycle: webhook ids contain a shard id, and
//! `cluster` places data by those ids.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The id of a shard, which is a Raft group and its state. Shard 0 is the system shard, and shards 1 to n hold the
/// data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ShardId(pub u16);

impl ShardId {
    pub const SYSTEM: ShardId = ShardId(0);

    pub const fn is_system(self) -> bool {
        self.0 == 0
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
