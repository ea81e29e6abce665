//! The outcomes of commands, and the errors that the front ends get for them.

use std::any::type_name;

use onceward_core::{
    cluster::NodeId,
    command::Reply,
    format::Format,
    operation::{Operation, UnexpectedReply},
};
use tracing::error;

/// The outcome of a command or query.
#[derive(Debug)]
pub(crate) enum CommandOutcome<T> {
    /// The command was synced on a majority, committed and applied.
    Applied(T),
    /// The command was not applied, and never will be.
    NotApplied(NotApplied),
    /// The command may have reached a leader's log, so it may or may not be applied.
    Unknown,
}

/// Why a command was definitely not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotApplied {
    /// The node that was called doesn't lead the shard. `hint` is the node that probably does.
    NotLeader { hint: Option<NodeId> },
    /// No leader with a quorum is known.
    NoQuorum,
    /// A bounded queue is full.
    Overloaded,
    /// The deadline passed while the command was still queued.
    DeadlinePassed,
    /// The command adds data, and the disk of the shard's leader is nearly full.
    DiskLow,
    /// The query hit a row that can't be decoded. All replicas have the same row, so retrying doesn't help.
    Unreadable,
    /// The cluster has not been upgraded to the format that the command needs.
    NeedsUpgrade { needed: Format, format: Format },
}

/// The reason why a call failed. Each variant maps to one HTTP status.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// 503: definitely not applied.
    #[error("not applied: {reason}")]
    Unavailable { reason: String, retry_after_ms: u64 },
    /// 409: not applied, and it can't be until the cluster's upgrade is finished.
    #[error("this needs format {needed}, and the cluster has format {format}")]
    NeedsUpgrade { needed: Format, format: Format },
    /// 504: it may or may not have been applied.
    #[error("the outcome is unknown")]
    Unknown,
}

/// The retry delay suggested while a shard has no leader. It usually has one again after an election.
const RETRY_AFTER_ELECTION_MS: u64 = 1_000;
/// The retry delay suggested under overload. A full queue drains within a few log entries, and a whole second spreads
/// out the clients' retries.
const RETRY_AFTER_OVERLOAD_MS: u64 = 1_000;
/// The retry delay suggested when an operator has to act, for example to free disk space.
const RETRY_AFTER_OPERATOR_MS: u64 = 10_000;

pub(crate) const UNREADABLE: &str = "a stored row can't be decoded, and the log of the shard's leader names it; all \
                                     replicas have the same row, so only a fixed version or a backup brings it back";

impl From<NotApplied> for ServiceError {
    fn from(why: NotApplied) -> Self {
        let (reason, retry_after_ms) = match why {
            NotApplied::NeedsUpgrade { needed, format } => return ServiceError::NeedsUpgrade { needed, format },
            NotApplied::NotLeader { .. } | NotApplied::NoQuorum => {
                ("the shard has no leader with a quorum", RETRY_AFTER_ELECTION_MS)
            }
            NotApplied::Overloaded => ("the node is overloaded", RETRY_AFTER_OVERLOAD_MS),
            NotApplied::DeadlinePassed => {
                ("the deadline passed before the command was taken up", RETRY_AFTER_OVERLOAD_MS)
            }
            NotApplied::Unreadable => (UNREADABLE, RETRY_AFTER_OPERATOR_MS),
            NotApplied::DiskLow => {
                ("the disk of the shard's leader is nearly full; deletions are still taken", RETRY_AFTER_OPERATOR_MS)
            }
        };
        ServiceError::Unavailable { reason: reason.to_owned(), retry_after_ms }
    }
}

impl CommandOutcome<Reply> {
    /// Converts the untyped reply to the reply type of the operation `O`.
    pub(crate) fn into_typed_reply<O: Operation>(self) -> CommandOutcome<O::Reply> {
        self.try_map_reply(O::reply)
    }
}

impl<T> CommandOutcome<T> {
    /// Converts the reply to the expected type `R`. A reply of another type is logged as an error, and makes the
    /// outcome unknown.
    pub(crate) fn downcast<R: TryFrom<T>>(self) -> CommandOutcome<R> {
        self.try_map_reply(R::try_from)
    }

    fn try_map_reply<R, E>(self, map: impl FnOnce(T) -> Result<R, E>) -> CommandOutcome<R> {
        match self {
            CommandOutcome::Applied(reply) => map(reply).map_or_else(
                |_| {
                    // Log only the expected type, because the reply itself may contain secrets.
                    error!(expected = type_name::<R>(), "{UnexpectedReply}");
                    CommandOutcome::Unknown
                },
                CommandOutcome::Applied,
            ),
            CommandOutcome::NotApplied(why) => CommandOutcome::NotApplied(why),
            CommandOutcome::Unknown => CommandOutcome::Unknown,
        }
    }

    /// Returns the reply if the command was applied.
    pub(crate) fn into_reply(self) -> Option<T> {
        match self {
            CommandOutcome::Applied(reply) => Some(reply),
            CommandOutcome::NotApplied(_) | CommandOutcome::Unknown => None,
        }
    }

    /// Converts the outcome to the result that the API returns.
    pub(crate) fn into_result(self) -> Result<T, ServiceError> {
        match self {
            CommandOutcome::Applied(value) => Ok(value),
            CommandOutcome::NotApplied(why) => Err(why.into()),
            CommandOutcome::Unknown => Err(ServiceError::Unknown),
        }
    }
}
