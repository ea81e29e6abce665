//! What a history says about the nodes: when their processes started, and how many members the cluster had.

use serde::{Deserialize, Serialize};

use super::{History, Run};

/// The start of a node's process, recorded after its previous process has exited and just before the new one starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    pub at_us: u64,
    pub node: u16,
    /// Whether the process runs the program of an earlier release.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_old: bool,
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

    /// Returns whether the run is an upgrade that may have begun at a format below this one.
    pub fn began_below_format(&self, format: u64) -> bool {
        self.run.as_ref().is_some_and(Run::is_mixed) && self.first_format.is_none_or(|first| first < format)
    }

    /// Returns whether a node may have run a release below format 4 at some time in this interval.
    pub fn may_be_old(&self, node: u16, from_us: u64, until_us: u64) -> bool {
        self.first_format.is_none_or(|first| first < 4)
            && self.processes(node, from_us, until_us).iter().any(|start| start.is_old)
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
