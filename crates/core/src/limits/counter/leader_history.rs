//! A shard's replicated record of its leaders, and of the debits for checks that they may have admitted without logging
//! them.
//!
//! While a shard is *open*, its leader admits checks from memory. For each bucket, the log lacks at most the bucket's
//! *advance*. If the next leader finds the shard open, it adds a *debit*: every bucket is charged its advance once the
//! previous leader is certain to have stopped answering, and withholds that amount until then. So a crash may cost a
//! key a few admissions, but never adds one.

use serde::{Deserialize, Serialize};

use crate::limits::bounds::{DEBITS_MAX, PREVIOUS_LEADER_US, RECENT_DEBITS_MAX, RECENT_DEBITS_US};
use crate::time::ShardTime;

/// The current leader's term, and the debits that earlier leaders have left by crashing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderChangeHistory {
    /// The Raft term of the leader whose entries are being applied, or 0 before the first leader.
    pub(crate) term: u64,
    /// The time from which the previous leader can no longer answer from memory, or `None` if there was no previous
    /// leader.
    pub(crate) predecessor_silent_at: Option<ShardTime>,
    /// The debits for crashed leaders. It is `None` until the shard is first opened for answers from memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) debits: Option<Debits>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Debits {
    /// The term in which the shard was first opened. Leaders from this term on don't use the advances that old rows
    /// store.
    pub(crate) first_term: u64,
    is_open: bool,
    /// The due times of the most recent debits, in ascending order.
    due: Vec<ShardTime>,
    /// The due time of the latest debit that was dropped from `due`.
    forgotten: ShardTime,
}

impl LeaderChangeHistory {
    /// Records that the first entry of a new leader is applied at `now`, and adds a debit if the shard was open. A
    /// majority has acknowledged that entry, so the previous leader can't renew its lease any more.
    pub(crate) fn record_new_leader(&mut self, term: u64, now: ShardTime) {
        let silent_at = now.plus_us(PREVIOUS_LEADER_US);
        self.predecessor_silent_at = (self.term > 0).then_some(silent_at);
        self.term = term;
        if let Some(debits) = &mut self.debits
            && std::mem::take(&mut debits.is_open)
        {
            debits.due.push(silent_at);
            if debits.due.len() > DEBITS_MAX {
                debits.forgotten = debits.due.remove(0);
            }
        }
    }

    /// Opens the shard for answers from memory, unless it has had too many debits lately.
    pub(crate) fn start_answering_ahead(&mut self, now: ShardTime) {
        let (first_term, may_open) = (self.term, now >= self.earliest_open_time());
        self.debits.get_or_insert_with(|| Debits { first_term, ..Debits::default() }).is_open |= may_open;
    }

    pub(crate) fn stop_answering_ahead(&mut self) {
        if let Some(debits) = &mut self.debits {
            debits.is_open = false;
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.debits.as_ref().is_some_and(|debits| debits.is_open)
    }

    pub(crate) fn was_ever_open(&self) -> bool {
        self.debits.is_some()
    }

    /// Returns the earliest time at which the shard can be opened.
    pub(crate) fn earliest_open_time(&self) -> ShardTime {
        let debits = self.debits_after(ShardTime::ZERO);
        debits.iter().nth_back(RECENT_DEBITS_MAX - 1).map_or(ShardTime::ZERO, |due| due.plus_us(RECENT_DEBITS_US))
    }

    /// Returns the remembered debits that are due later than `at`.
    pub(crate) fn debits_after(&self, at: ShardTime) -> &[ShardTime] {
        match &self.debits {
            Some(Debits { due: debits, .. }) if debits.last().is_some_and(|&last| last > at) => {
                &debits[debits.partition_point(|&due| due <= at)..]
            }
            _ => &[],
        }
    }

    /// Returns the latest forgotten debit, if it was due later than `at`.
    pub(crate) fn forgotten_debit_after(&self, at: ShardTime) -> Option<ShardTime> {
        self.debits.as_ref().map(|debits| debits.forgotten).filter(|&due| due > at)
    }

    /// Returns whether a debit may have been due after `from`, and no later than `until`.
    pub(crate) fn has_debit_within(&self, from: ShardTime, until: ShardTime) -> bool {
        self.forgotten_debit_after(from).is_some() || self.debits_after(from).first().is_some_and(|&due| due <= until)
    }

    /// Returns whether the previous leader may still be answering checks from its memory, by the policies that it
    /// knows.
    pub(crate) fn previous_leader_may_answer(&self, now: ShardTime) -> bool {
        self.predecessor_silent_at.is_some_and(|silent_at| now < silent_at)
    }
}
