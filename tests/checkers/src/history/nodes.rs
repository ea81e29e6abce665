//! What a history says about the nodes: when their processes started, and how many members the cluster had.

use serde::{Deserialize, Serialize};

use super::History;

/// The start of a node's process, recorded after its previous process has exited and just before the new one starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    pub at_us: u64,
    pub node: u16,
}

/// The number of members from this time on. Before the first such record, all nodes of the run are members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    pub at_us: u64,
    /// `None` while the members change, because the nodes may disagree about them.
    pub count: Option<u16>,
}

impl History {
    /// Returns the processes of a node that may have run at some time in this interval, the newest first.
    pub(crate) fn processes(&self, node: u16, from_us: u64, until_us: u64) -> Vec<Start> {
        let starts = self.starts.iter().filter(|start| start.node == node);
        in_force(starts.copied(), |start| start.at_us, from_us, until_us)
    }

    /// Returns the memberships that may have been in force at some time in this interval, the newest first.
    pub(crate) fn memberships(&self, from_us: u64, until_us: u64) -> Vec<Members> {
        let initial = Members { at_us: 0, count: self.run.as_ref().map(|run| run.nodes) };
        in_force([initial].into_iter().chain(self.members.iter().copied()), |it| it.at_us, from_us, until_us)
    }
}

/// Returns the records that were in force at some time in the interval, the newest first. `records` must be in time
/// order, and each is in force until the next one.
fn in_force<R>(
    records: impl DoubleEndedIterator<Item = R>,
    at_us: fn(&R) -> u64,
    from_us: u64,
    until_us: u64,
) -> Vec<R> {
    let mut found: Vec<R> = Vec::new();
    for record in records.rev().filter(|record| at_us(record) <= until_us) {
        if found.last().is_some_and(|later| at_us(later) < from_us) {
            break;
        }
        found.push(record);
    }
    found
}
