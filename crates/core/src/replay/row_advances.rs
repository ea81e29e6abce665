//! Answering ahead at format 2, where each bucket's row stores its *advance*: how many tokens a leader may admit from
//! memory before it logs them with a [`SpendCommand`]. Later formats compute that number from the policy.
//!
//! `apply` keeps giving rows such an advance until the shard is first opened. A row pays a previous leader's advance
//! once.

use serde::{Deserialize, Serialize};

use crate::limits::{
    Algorithm, Bucket, CheckItem, EffectiveLimit, EffectiveRule, Escrow, LeaderChangeHistory, LimitsTx, PendingDebit,
};
use crate::{rows::RowsError, time::ShardTime};

/// After a change of leaders, format 2 gives rows no new advance for this long. The time counts from when the previous
/// leader is certain to have stopped answering.
const ROW_ADVANCE_PAUSE_US: u64 = 30_000_000;
/// For this long after a bucket's row was written, a leader of format 2 may admit checks on it from memory. The row
/// must not expire earlier.
pub const ROW_ADVANCE_AGE_US: u64 = 30_000_000;

/// How many tokens the format 2 leader of `term` may admit from this bucket without logging them. Rows stop getting
/// this field once the shard uses the scheme of later formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RowAdvance {
    pub(crate) term: u64,
    pub(crate) tokens: u64,
}

/// The command that logs the tokens that a leader of format 2 has admitted from memory, with one item for each bucket.
/// It comes first in its entry, so that the other commands are decided by what is left. The callers already have their
/// replies, so it is never refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpendCommand {
    pub items: Vec<CheckItem>,
}

impl SpendCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        for item in &self.items {
            // If the policy was deleted, the bucket is gone too.
            let Some(key_with_policy) = &tx.key_with_policy(&item.policy, &item.key)? else { continue };
            let mut bucket = tx.view().bucket(key_with_policy)?;
            if let EffectiveRule::Limit(effective_limit) = key_with_policy.counter_rule(None) {
                bucket.value.take(&effective_limit, item.cost);
                tx.put_bucket(key_with_policy, bucket);
            }
        }
        Ok(())
    }
}

impl Bucket {
    /// Sets the row's allowance for unlogged tokens, which leaders of format 2 rely on, just before the row is written.
    /// It sets none shortly after a change of leaders. Once the shard uses the scheme of later formats, this clears the
    /// field instead, unless a previous leader's allowance has yet to be deducted.
    pub(crate) fn set_row_advance(
        &mut self,
        effective_limit: &EffectiveLimit,
        escrow: Escrow,
        leader_history: &LeaderChangeHistory,
    ) {
        if should_grant_row_advance(leader_history, self.as_of) {
            let tokens = row_advance(effective_limit, escrow);
            self.advance = (tokens > 0).then_some(RowAdvance { term: leader_history.term, tokens });
        } else if leader_history.was_ever_open() && self.row_debit.is_none() {
            self.advance = None;
        }
        if self.advance.is_some() {
            // Store an explicit level instead of "full". A new leader may deduct the allowance, and that deduction must
            // survive a later change of the policy.
            self.fill.materialize(effective_limit, self.as_of);
        }
    }

    /// Schedules the deduction of the row's allowance for unlogged tokens, if it was granted to an earlier leader,
    /// which may have used it without logging. The leader that switched the shard to the scheme of later formats uses
    /// no such allowance, and neither do its successors.
    pub(crate) fn schedule_row_debit(&mut self, leader_history: &LeaderChangeHistory) {
        let first_open_term = leader_history.debits.as_ref().map_or(leader_history.term, |debits| debits.first_term);
        let (used, silent_at) =
            (self.advance.filter(|it| it.term < first_open_term), leader_history.predecessor_silent_at);
        self.row_debit =
            used.map(|advance| PendingDebit { tokens: advance.tokens, taken_at: silent_at.unwrap_or_default() });
    }

    /// Refills the bucket until `until`, and deducts a previous format 2 leader's allowance if that falls due. The
    /// caller handles the deductions of later formats.
    pub(crate) fn refill_and_pay_row_debit(&mut self, rule: EffectiveRule, until: ShardTime) {
        self.pay_row_debit(rule, until);
        self.refill(rule, until);
    }

    /// Deducts a previous leader's allowance for unlogged tokens, if that is due by `until`. While the policy denies
    /// the key altogether, the deduction waits, because the bucket neither refills nor admits then.
    pub(crate) fn pay_row_debit(&mut self, rule: EffectiveRule, until: ShardTime) {
        if let EffectiveRule::Limit(effective_limit) = rule
            && let Some(owed) = self.row_debit.take_if(|owed| owed.taken_at <= until)
        {
            self.pay_debit(&effective_limit, owed);
            self.advance = None;
        }
    }

    /// Returns until when a format 2 leader may admit from memory on a row written at `written_at`, or `None` if the
    /// row doesn't allow that.
    pub(crate) fn advance_valid_until(&self, written_at: ShardTime) -> Option<ShardTime> {
        self.advance.map(|_| written_at.plus_us(ROW_ADVANCE_AGE_US))
    }
}

fn should_grant_row_advance(leader_history: &LeaderChangeHistory, now: ShardTime) -> bool {
    let has_paused = leader_history.predecessor_silent_at.is_none_or(|at| now >= at.plus_us(ROW_ADVANCE_PAUSE_US));
    leader_history.term > 0 && has_paused && !leader_history.was_ever_open()
}

fn row_advance(effective_limit: &EffectiveLimit, escrow: Escrow) -> u64 {
    let share = match (escrow, effective_limit.algorithm()) {
        (Escrow::Off, _) => return 0,
        (Escrow::Auto, Algorithm::TokenBucket) => effective_limit.burst() / 8,
        (Escrow::Auto, Algorithm::SlidingWindow) => effective_limit.burst() / 16,
    };
    share.min(effective_limit.tokens_refilled_in(1_000_000).max(1))
}
