//! Holds in the log. A shard reserves its part of a check over several shards until it learns the outcome from the
//! deciding shard.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::assess::{ChargeOrigin, CheckAssessment, PendingCharge};
use crate::limits::bounds::{HOLD_ATTEMPTS_MAX, HOLD_CLAIM_US, OVERDUE_US};
use crate::limits::counter::{Claim, ClaimPurpose, ExpiringAmounts};
use crate::limits::items::{CheckItem, HoldId, first_item_per_counter};
use crate::limits::results::HoldReply;
use crate::limits::tx::{HeldClaim, Hold, LimitsTx, LimitsView, LoadedRow};
use crate::rows::{RowsError, Table};
use crate::{cluster::ShardId, codec::keys};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldCommand {
    pub id: HoldId,
    /// The coordinator's attempt. All attempts with one id share the hold, which is spent if one of them is admitted,
    /// and released when all are aborted.
    pub attempt: u128,
    pub decider: ShardId,
    pub items: Vec<CheckItem>,
    pub request_id: Option<String>,
}

/// A command that reports the outcome of one attempt to its hold. The reply says whether the hold had that attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndHold {
    pub id: HoldId,
    pub attempt: u128,
    pub is_admitted: bool,
}

impl HoldCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<HoldReply, RowsError> {
        let mut found = tx.view().hold(self.id)?;
        let mut hold = match found.value.take() {
            Some(hold) if self.may_join_hold(&hold, tx.view())? => hold,
            Some(_) => return Ok(HoldReply::Busy),
            None => match tx.assess_or_deny(&self.items, self.request_id.as_deref())? {
                Ok(assessment) => self.reserve_costs(tx, assessment)?,
                Err(reply) => return Ok(reply.into()),
            },
        };
        hold.attempts.retain(|(attempt, _)| *attempt != self.attempt);
        hold.attempts.push((self.attempt, tx.now));
        let reply = HoldReply::Decided(hold.decision.clone());
        tx.put_expiring(found.map(|_| hold), tx.now.plus_us(OVERDUE_US));
        Ok(reply)
    }

    fn reserve_costs(&self, tx: &mut LimitsTx<'_>, assessment: CheckAssessment<'_>) -> Result<Hold, RowsError> {
        let (mut claims, taken_at, ends_at) =
            (Vec::new(), tx.now, ExpiringAmounts::rounded_expiry(tx.now, HOLD_CLAIM_US));
        let reserve =
            |PendingCharge { item_index, counter, effective_limit, cost, created_revision, lease }: PendingCharge<
                '_,
            >| {
                let (purpose, is_listed) =
                    lease.map_or((ClaimPurpose::Hold, false), |it| (ClaimPurpose::HeldLease, it.is_listed));
                let claim = Claim { purpose, epoch: counter.epoch(), taken_at, ends_at, cost, is_listed };
                counter.reserve(effective_limit, &claim);
                claims.push(HeldClaim { item_index, created_revision, claim });
            };
        let decision = assessment.take_costs(tx, ChargeOrigin::Hold, reserve)?;
        let HoldCommand { decider, items, request_id, .. } = self.clone();
        let hold = Hold { attempts: Vec::new(), decider, items, request_id, decision, claims };
        refund_blocker_keys(&hold).for_each(|row| tx.rows.put(Table::State, row, Bytes::new()));
        Ok(hold)
    }

    fn may_join_hold(&self, hold: &Hold, view: LimitsView<'_>) -> Result<bool, RowsError> {
        // The hold took nothing for an item that was already admitted. If that admission has been refunded since, the
        // new attempt must be charged, so it can't share the hold.
        for (item_index, item) in first_item_per_counter(&hold.items) {
            if let Some(request_id) = &hold.request_id
                && hold.claims.iter().all(|held| held.item_index != item_index)
                && view.admitted_id(item, request_id)?.value.is_some_and(|it| it.refund.is_some())
            {
                return Ok(false);
            }
        }
        let is_same = hold.matches_check(&self.items, self.request_id.as_deref()) && hold.decider == self.decider;
        Ok(is_same && hold.attempts.len() < HOLD_ATTEMPTS_MAX)
    }
}

/// Returns the keys of the marker rows that make a refund wait until the hold has ended.
fn refund_blocker_keys(hold: &Hold) -> impl Iterator<Item = Bytes> {
    hold.claims.iter().filter(|held| held.claim.purpose == ClaimPurpose::Hold).filter_map(|held| {
        let item = &hold.items[held.item_index];
        Some(keys::held_request_id(&item.policy, &item.key, hold.request_id.as_deref()?))
    })
}

impl EndHold {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<bool, RowsError> {
        let LoadedRow { row, value: Some(mut hold), .. } = tx.view().hold(self.id)? else { return Ok(false) };
        let Some(at) = hold.attempts.iter().position(|(attempt, _)| *attempt == self.attempt) else { return Ok(false) };
        hold.attempts.remove(at);
        if !self.is_admitted && !hold.attempts.is_empty() {
            tx.put(row, &hold);
            return Ok(true);
        }
        tx.delete_hold_or_outcome(row)?;
        refund_blocker_keys(&hold).for_each(|row| tx.rows.delete(Table::State, row));
        hold.claims.iter().try_for_each(|held| self.commit_or_release_claim(tx, &hold, held))?;
        Ok(true)
    }

    fn commit_or_release_claim(&self, tx: &mut LimitsTx<'_>, hold: &Hold, held: &HeldClaim) -> Result<(), RowsError> {
        let (item @ CheckItem { policy, key, .. }, claim) = (&hold.items[held.item_index], &held.claim);
        let (is_leased, request_id) = (claim.purpose == ClaimPurpose::HeldLease, hold.request_id.as_deref());
        let cancelled = match request_id.filter(|_| is_leased) {
            Some(request_id) => tx.end_held_lease((item, held.created_revision), request_id, self.is_admitted)?,
            None => None,
        };
        // If the policy is gone, so is the counter.
        let key_with_policy = tx.key_with_policy_generation((policy, held.created_revision), key)?;
        let Some(key_with_policy) = &key_with_policy else { return Ok(()) };
        let mut found = tx.view().counter(key_with_policy)?;
        let (effective_limit, counter) = (key_with_policy.effective_limit(found.value.plan()), &mut found.value);
        if is_leased {
            counter.remove_claim(claim);
            cancelled.iter().for_each(|lease| counter.settle(&effective_limit, &lease.claim(), 0));
        } else {
            counter.settle(&effective_limit, claim, if self.is_admitted { claim.cost } else { 0 });
            if let Some(request_id) = request_id.filter(|_| self.is_admitted) {
                let earlier = tx.view().admitted_id(item, request_id)?;
                let until = tx.record_admission(
                    earlier,
                    (key_with_policy, item),
                    (claim.epoch, claim.cost),
                    hold.decision.results[held.item_index].clone(),
                )?;
                counter.as_quota_mut().into_iter().for_each(|it| it.keep_open_for_refund(claim.epoch, tx.now, until));
            }
        }
        if found.exists {
            tx.put_counter(key_with_policy, found)?;
        }
        Ok(())
    }
}
