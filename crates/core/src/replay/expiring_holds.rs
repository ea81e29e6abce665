//! The holds of formats 2 and 3, which count as spent when they expire after 5 s.
//!
//! A commit by any attempt that shares the hold is final. An abort gives nothing back while another attempt may have
//! been admitted by the same hold. It also leaves a tombstone, so that a hold that arrives after its abort takes
//! nothing.

use serde::{Deserialize, Serialize};

use super::expiring_hold_rows::{LegacyHoldRow, OpenLegacyHold, TentativeCharge};
use crate::limits::{
    ChargeOrigin, CheckItem, Counter, Decision, ExpiringAmounts, HoldId, HoldReply, KeyWithPolicy, LeaseKind, LimitsTx,
    LoadedRow, PendingCharge, first_item_per_counter,
};
use crate::{rows::RowsError, time::ShardTime};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LegacyHold {
    pub id: HoldId,
    /// The coordinator's attempt. Attempts with the same id share the hold: the first commit spends it for all, and it
    /// is released only when all of them have aborted.
    pub attempt: u128,
    pub items: Vec<CheckItem>,
    pub request_id: Option<String>,
    /// How long after the entry's timestamp the hold expires.
    pub lease_us: u64,
}

impl LegacyHold {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<HoldReply, RowsError> {
        let found = tx.view().legacy_hold(self.id)?;
        let row = found.value.unwrap_or_default();
        if row.aborted.contains(&self.attempt) {
            return Ok(HoldReply::Aborted);
        }
        if let Some(held) = row.unexpired_hold(tx.now)
            && !held.relies_on_refunded_admission(tx.view())?
        {
            if !held.matches_check(&self.items, self.request_id.as_deref()) {
                return Ok(HoldReply::Refused(held.id_reused_refusal()));
            }
            let decision = held.decision.clone();
            if !held.is_held_by(self.attempt) {
                self.join_existing_hold(tx, LoadedRow { row: found.row, exists: found.exists, value: row })?;
            }
            return Ok(HoldReply::Decided(decision));
        }
        let assessment = match tx.assess_or_deny(&self.items, self.request_id.as_deref())? {
            Ok(assessment) => assessment,
            Err(reply) => return Ok(reply.into()),
        };
        let untaken = (0..).zip(assessment.item_evaluations()).filter(|(_, (evaluation, _))| evaluation.is_err());
        let (untaken, mut tentative, now) = (untaken.map(|(item_index, _)| item_index).collect(), Vec::new(), tx.now);
        let decision = assessment
            .take_costs(tx, ChargeOrigin::LegacyHold, |charge| tentative.extend(self.reserve_cost(charge, now)))?;
        let held = self.build_open_hold(decision.clone(), now.plus_us(self.lease_us), untaken, tentative);
        let value = LegacyHoldRow { held: Some(held), ..row };
        let due = value.next_expiry_check();
        tx.put_expiring(LoadedRow { row: found.row, exists: found.exists, value }, due);
        Ok(HoldReply::Decided(decision))
    }

    /// Reserves one cost. Without a lease, a bucket records it as a grant. Any other cost is taken as for a check, and
    /// returned as a tentative charge that an abort undoes.
    fn reserve_cost(&self, charge: PendingCharge<'_>, now: ShardTime) -> Option<TentativeCharge> {
        let PendingCharge { item_index, counter, effective_limit, cost, lease, .. } = charge;
        let is_leased = lease.is_some();
        match counter {
            _ if is_leased => {}
            Counter::Bucket(bucket) => {
                bucket.add_grant(effective_limit, self.id, self.attempt, cost, now.plus_us(self.lease_us));
                return None;
            }
            _ => counter.take(effective_limit, cost),
        }
        let until = ExpiringAmounts::rounded_expiry(now, self.lease_us);
        let tentative =
            TentativeCharge { item_index: item_index as u32, epoch: counter.epoch(), taken_at: now, until, is_leased };
        let claim = tentative.claim(cost);
        counter.ledger_for(&claim)?.add(&claim);
        Some(tentative)
    }

    fn build_open_hold(
        &self,
        decision: Decision,
        ends_at: ShardTime,
        untaken: Vec<u32>,
        tentative: Vec<TentativeCharge>,
    ) -> OpenLegacyHold {
        OpenLegacyHold {
            attempt: self.attempt,
            items: self.items.clone(),
            request_id: self.request_id.clone(),
            decision,
            ends_at,
            earlier: Vec::new(),
            untaken,
            tentative,
        }
    }

    /// Adds this attempt to those that share the hold. The hold lasts until the latest of their expiry times.
    fn join_existing_hold(&self, tx: &mut LimitsTx<'_>, mut found: LoadedRow<LegacyHoldRow>) -> Result<(), RowsError> {
        let Some(held) = &mut found.value.held else { return Ok(()) };
        let ends_at = held.ends_at.max(tx.now.plus_us(self.lease_us));
        held.ends_at = ends_at;
        held.add_holder(self.attempt);
        for item in &self.items {
            let Some(key_with_policy) = &tx.key_with_policy(&item.policy, &item.key)? else { continue };
            let mut bucket = tx.view().bucket(key_with_policy)?;
            if bucket.exists {
                bucket.value.transfer_grant(self.id, self.attempt, ends_at);
                tx.put_bucket(key_with_policy, bucket);
            }
        }
        let due = found.value.next_expiry_check();
        tx.put_expiring(found, due);
        Ok(())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndLegacyHold {
    pub id: HoldId,
    pub attempt: u128,
    /// Whether to commit the hold, which also remembers its `request_id` as admitted. Otherwise it is aborted.
    pub spent: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndLegacyHoldReply {
    /// Whether this command ended the hold. It is false if the hold was unknown, expired or already ended, and for an
    /// abort if another attempt still shares it.
    pub settled: bool,
}

impl EndLegacyHold {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<EndLegacyHoldReply, RowsError> {
        let found = tx.view().legacy_hold(self.id)?;
        let mut row = found.value.unwrap_or_default();
        let held = if self.spent {
            row.take_if_committed(self.attempt, tx.now)
        } else {
            row.record_aborted(self.attempt, tx.now);
            row.take_if_all_aborted(tx.now)
        };
        if held.is_none() && self.spent {
            return Ok(EndLegacyHoldReply { settled: false });
        }
        let due = row.next_expiry_check();
        tx.put_expiring(LoadedRow { row: found.row, exists: found.exists, value: row }, due);
        if let Some(held) = &held {
            self.settle_counters(tx, held)?;
        }
        Ok(EndLegacyHoldReply { settled: held.is_some() })
    }

    fn settle_counters(&self, tx: &mut LimitsTx<'_>, held: &OpenLegacyHold) -> Result<(), RowsError> {
        for (at, item) in first_item_per_counter(&held.items) {
            let Some(key_with_policy) = &tx.key_with_policy(&item.policy, &item.key)? else { continue };
            let mut counter = tx.view().counter(key_with_policy)?;
            let tentative = held.tentative.iter().find(|tentative| tentative.item_index as usize == at);
            let epoch = tentative.map_or(counter.value.epoch(), |tentative| tentative.epoch);
            if let Some(tentative) = tentative {
                self.commit_or_undo_charge(tx, key_with_policy, &mut counter.value, tentative, held)?;
            } else if let Counter::Bucket(bucket) = &mut counter.value {
                bucket.end_grant(self.id, held.attempt, self.spent);
            }
            // Without a row there is nothing to update: the hold was spent, or the policy has been replaced.
            if counter.exists {
                tx.put_counter(key_with_policy, counter)?;
            }
            let is_admitted = self.spent && held.has_charged_item(at) && !tentative.is_some_and(|it| it.is_leased);
            if let Some(request_id) = held.request_id.as_deref().filter(|_| is_admitted)
                && let Some(result) = held.decision.results.get(at)
            {
                let found = tx.view().admitted_id(item, request_id)?;
                if !found.value.as_ref().is_some_and(|earlier| earlier.is_admitted(&key_with_policy.chain, tx.now)) {
                    tx.record_admission(
                        found,
                        (key_with_policy, item),
                        (epoch, item.total_cost_on_counter(&held.items)),
                        result.clone(),
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Makes a tentative charge final, or gives it back.
    fn commit_or_undo_charge(
        &self,
        tx: &mut LimitsTx<'_>,
        key_with_policy: &KeyWithPolicy<'_>,
        counter: &mut Counter,
        tentative: &TentativeCharge,
        held: &OpenLegacyHold,
    ) -> Result<(), RowsError> {
        let item = &held.items[tentative.item_index as usize];
        let cost = item.total_cost_on_counter(&held.items);
        counter.remove_claim(&tentative.claim(cost));
        match held.request_id.as_deref().filter(|_| tentative.is_leased) {
            _ if self.spent => {}
            Some(request_id) => {
                match tx.end_held_lease((item, key_with_policy.chain.created_revision), request_id, false)? {
                    Some(lease) if lease.kind == LeaseKind::Listed => {
                        counter.remove_claim(&lease.claim());
                        counter.refund(tentative.epoch, tentative.taken_at, cost);
                    }
                    Some(lease) => counter.settle(&key_with_policy.effective_limit(counter.plan()), &lease.claim(), 0),
                    None => {}
                }
            }
            None => _ = counter.refund(tentative.epoch, tentative.taken_at, cost),
        }
        Ok(())
    }
}
