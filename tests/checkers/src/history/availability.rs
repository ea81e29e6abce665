//! The records of a history about availability during a fault, and about CPU saturation of the test machine.

use serde::{Deserialize, Serialize};

/// A fault that stayed unchanged while the shards were probed, with no other fault active.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastingFault {
    pub from_us: u64,
    pub nemesis: String,
    /// The nodes that were down.
    pub dead: Vec<u16>,
    /// The nodes whose disks were slow.
    pub slow: Vec<u16>,
    /// The pairs of nodes whose link was cut or slow, in any direction and for any size of packets.
    pub links: Vec<(u16, u16)>,
    /// The voters of each shard. The index is the shard's id.
    pub voters: Vec<Vec<u16>>,
    pub probes: Vec<Probe>,
}

/// One attempt to use a shard through a node, without retries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub node: u16,
    pub shard: u16,
    pub invoked_us: u64,
    pub returned_us: u64,
    /// What went wrong, or `None` if the shard served.
    pub failure: Option<String>,
}

/// An interval in which the machine had no processor time to spare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saturation {
    pub from_us: u64,
    pub until_us: u64,
}

impl Probe {
    /// Returns whether the probe failed only with a timeout, a 503 or a 504, and not with a wrong response.
    pub fn was_late(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| ["503", "504", "in time"].iter().any(|end| failure.ends_with(end)))
    }
}

impl LastingFault {
    /// Returns whether the node is linked both ways to a healthy, fully connected majority of the shard's voters.
    pub fn must_serve(&self, node: u16, shard: u16) -> bool {
        let voters = &self.voters[usize::from(shard)];
        let subset = |bits: u32| (0..).zip(voters).filter(move |(bit, _)| bits >> bit & 1 == 1).map(|(_, node)| *node);
        let mut majorities = (0..1_u32 << voters.len()).filter(|bits| bits.count_ones() as usize > voters.len() / 2);
        majorities.any(|bits| {
            let reaches_all = |from| subset(bits).all(|to| self.are_linked(from, to));
            reaches_all(node) && subset(bits).all(|voter| !self.slow.contains(&voter) && reaches_all(voter))
        })
    }

    fn are_linked(&self, one: u16, other: u16) -> bool {
        [(one, other), (other, one)].iter().all(|link| !self.dead.contains(&link.0) && !self.links.contains(link))
    }
}
