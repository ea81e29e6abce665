//! The errors of this crate, grouped by what the caller can do about them.

use onceward_core::cluster::MemberId;
use onceward_storage::StorageError;

/// An error from opening, changing or querying a Raft group.
#[derive(Debug, thiserror::Error)]
pub enum ConsensusError {
    /// The configuration is inconsistent.
    #[error("consensus configuration: {0}")]
    Config(String),
    /// Reading or writing failed, and the process must exit.
    #[error("storage: {0}")]
    Storage(#[from] StorageError),
    /// Stored data cannot be decoded or is inconsistent. The node must not start from it.
    #[error("{what} is corrupt: {detail}")]
    Corrupt { what: String, detail: String },
    /// Nothing was done, and the caller should call the leader instead.
    #[error("this member doesn't lead the shard")]
    NotLeader { hint: Option<MemberId> },
    /// The operation is not possible now, for the reason given. A later retry is safe.
    #[error("{0}")]
    Unavailable(String),
    /// The operation took too long and may still take effect. A retry is safe.
    #[error("timed out: {0}")]
    TimedOut(String),
    /// The group was stopped, or hit a fatal error that makes the process exit.
    #[error("the group has stopped: {0}")]
    Stopped(String),
}

/// The reason why a proposal returned no replies.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The batch was refused before it reached the log, so it was definitely not applied.
    #[error("this member doesn't lead the shard")]
    NotLeader { hint: Option<MemberId> },
    /// The batch is larger than an entry may be. It was definitely not applied.
    #[error("a batch of {bytes} bytes is larger than an entry may be")]
    TooLarge { bytes: usize },
    /// The batch may have been applied, or may be applied later.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

/// The reason why this replica can't serve a linearizable read at the moment.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("this member doesn't lead the shard")]
    NotLeader { hint: Option<MemberId> },
    /// No majority confirmed this leader, or the group has stopped.
    #[error("unavailable: {0}")]
    Unavailable(String),
}
