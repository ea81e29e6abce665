//! The outcomes of commands, and the one place where a command changes from "certainly not applied" to "may be
//! applied".

use std::{
    any::type_name,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
};

use onceward_core::{
    cluster::NodeId,
    command::Reply,
    faults::{self, Fault},
    format::Format,
    operation::{Operation, OtherReply},
};
use tracing::error;

/// The outcome of a command or query.
#[derive(Debug)]
pub(crate) enum Outcome<T> {
    /// Committed, synced on a majority and applied.
    Applied(T),
    /// Definitely not applied, now or later.
    NotApplied(NotApplied),
    /// Handed to a leader's log. It may or may not be applied.
    Unknown,
}

/// Why a command was definitely not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotApplied {
    /// That node doesn't lead the shard. `hint` probably does.
    NotLeader { hint: Option<NodeId> },
    /// No leader with a quorum is known.
    NoQuorum,
    /// A bounded queue is full.
    Overloaded,
    /// The deadline passed while the command was still queued.
    DeadlinePassed,
    /// The command adds data, and the disk of the shard's leader is nearly full.
    DiskLow,
    /// The query met a row that can't be decoded. All replicas have the same one, so no retry helps.
    Unreadable,
    /// The cluster has not risen to the format that the command needs.
    NeedsUpgrade { needed: Format, format: Format },
}

/// Why a call has no answer, as the HTTP contract distinguishes it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// 503: definitely not applied.
    #[error("not applied: {reason}")]
    Unavailable { reason: String, retry_after_ms: u64 },
    /// 409: not applied, and not until the upgrade is finished.
    #[error("this needs format {needed}, and the cluster has format {format}")]
    NeedsUpgrade { needed: Format, format: Format },
    /// 504: it may or may not have been applied.
    #[error("the outcome is unknown")]
    Unknown,
}

/// A shard without a leader usually has one again after an election.
const RETRY_AFTER_ELECTION_MS: u64 = 1_000;
/// A full queue drains within a few rounds; a second spreads the clients that come back.
const RETRY_AFTER_OVERLOAD_MS: u64 = 1_000;
/// An operator has to act, for example to free space.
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

impl Outcome<Reply> {
    /// The outcome of an operation, with its own reply.
    pub(crate) fn reply_to<O: Operation>(self) -> Outcome<O::Reply> {
        self.take(O::reply)
    }
}

impl<T> Outcome<T> {
    /// The outcome with what was asked for, out of what such requests are answered.
    pub(crate) fn answer<R: TryFrom<T>>(self) -> Outcome<R> {
        self.take(R::try_from)
    }

    fn take<R, E>(self, take: impl FnOnce(T) -> Result<R, E>) -> Outcome<R> {
        match self {
            Outcome::Applied(reply) => take(reply).map_or_else(
                |_| {
                    // The reply itself may hold secrets.
                    error!(expected = type_name::<R>(), "{OtherReply}");
                    Outcome::Unknown
                },
                Outcome::Applied,
            ),
            Outcome::NotApplied(why) => Outcome::NotApplied(why),
            Outcome::Unknown => Outcome::Unknown,
        }
    }

    /// The reply, where there is one.
    pub(crate) fn applied(self) -> Option<T> {
        match self {
            Outcome::Applied(reply) => Some(reply),
            Outcome::NotApplied(_) | Outcome::Unknown => None,
        }
    }

    /// The outcome as the API answers it.
    pub(crate) fn into_result(self) -> Result<T, ServiceError> {
        match self {
            Outcome::Applied(value) => Ok(value),
            Outcome::NotApplied(why) => Err(why.into()),
            Outcome::Unknown => Err(ServiceError::Unknown),
        }
    }
}

const QUEUED: u8 = 0;
const HANDED_OVER: u8 = 1;
const ABANDONED: u8 = 2;

/// Decides the race between the deadline and the hand-over of a command: the first to change the state wins.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ticket(Arc<AtomicU8>);

impl Ticket {
    /// Called right before the command goes to a log or to another node. False: the caller gave up, so the command must
    /// be dropped.
    pub(crate) fn hand_over(&self) -> bool {
        self.leave_queue(HANDED_OVER)
    }

    /// The caller gives up. True: the command will never be handed over, so it is certainly not applied.
    pub(crate) fn abandon(&self) -> bool {
        self.leave_queue(ABANDONED) || faults::active(Fault::RefuseAfterHandOver)
    }

    fn leave_queue(&self, to: u8) -> bool {
        self.0.compare_exchange(QUEUED, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_that_loses_against_the_hand_over_is_unknown() {
        let ticket = Ticket::default();
        assert!(ticket.hand_over());
        assert!(!ticket.abandon());
    }

    #[test]
    fn an_abandoned_command_is_never_handed_over() {
        let ticket = Ticket::default();
        assert!(ticket.abandon());
        assert!(!ticket.hand_over());
    }
}
