//! This crate runs one Raft group per shard: a replicated log of command batches, and the state that applying them
//! yields.
//!
//! A group's inputs are batches to propose, Raft frames from peers, and queries about leadership. It returns the
//! replies of applied batches, sends frames to peers through [`Links`](onceward_transport::Links), and writes through
//! the node's single log writer. No other crate imports openraft, and no openraft type appears in this crate's API. It
//! knows neither what the commands mean (`core`'s `Machine` does) nor where they come from.

mod applied;
mod blocking;
mod campaigns;
mod clock;
mod commits;
mod config;
mod encoding;
mod error;
pub mod format1;
mod frames;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod group;
mod incoming;
mod lagging;
mod leadership;
mod lease;
mod log;
mod maintenance;
mod membership;
mod network;
mod outgoing;
pub mod restore;
mod state;
#[cfg(test)]
mod tests;
mod types;

pub use blocking::spawn_blocking_or_inline;
pub use config::{GroupConfig, KEEP_BYTES, KEEP_ENTRIES, RaftTiming, SNAPSHOT_EVERY_BYTES, SNAPSHOT_EVERY_ENTRIES};
pub use error::{ConsensusError, ProposeError, ReadError};
pub use frames::METHODS;
pub use group::{Group, GroupFuture, GroupStatus, StateHash};
pub use leadership::Leadership;
pub use state::{ApplyStats, OnStateChange, StateChange};
