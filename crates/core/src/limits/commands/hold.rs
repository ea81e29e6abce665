//! A shard holds its part of a check over several shards until it learns how the deciding shard has decided.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::assess::{TakenBy, Taking};
use crate::{
    cluster::ShardId,
    codec::{self, keys},
    limits::{
        bounds::{HOLD_ATTEMPTS_MAX, HOLD_CLAIM_US, OVERDUE_US},
        counter::{
            Subject,
            ledger::{Claim, Ending, Purpose},
        },
        items::{CheckItem, HoldId},
        results::HoldReply,
        tx::{
            Found, LimitsTx, View,
            holds::{HeldClaim, Hold},
        },
    },
    rows::{RowsError, Table},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldCommand {
    pub id: HoldId,
    /// All attempts with one id share the hold. It is spent if one of them is admitted, and comes back when all are aborted.
    pub attempt: u128,
    pub decider: ShardId,
    pub items: Vec<CheckItem>,
    pub request_id: Option<String>,
}

/// Tells a hold how one of its attempts has ended. The reply says whether the hold had that attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndHold {
    pub id: HoldId,
    pub attempt: u128,
    pub is_admitted: bool,
}

impl HoldCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<HoldReply, RowsError> {
        let Found { row, exists, value } = tx.view().hold(self.id)?;
        let hold = match value {
            Some(hold) => self.share(tx, hold)?,
            None => self.take(tx)?,
        };
        Ok(hold.map_or_else(
            |reply| reply,
            |value| {
                let reply = HoldReply::Decided(value.decision.clone());
                tx.put_expiring(Found { row, exists, value }, tx.now.plus_us(OVERDUE_US));
                reply
            },
        ))
    }

    fn take(&self, tx: &mut LimitsTx<'_>) -> Result<Result<Hold, HoldReply>, RowsError> {
        let mut assessment = match tx.admit(&self.items, self.request_id.as_deref())? {
            Ok(assessment) => assessment,
            Err(reply) => return Ok(Err(reply.into())),
        };
        let (mut claims, ends_at) = (Vec::new(), Ending::end(tx.now, HOLD_CLAIM_US));
        assessment.take_with(|place, Taking { counter, terms, cost, created_revision, is_leased, is_listed }| {
            let purpose = if is_leased { Purpose::HeldLease } else { Purpose::Hold };
            let claim = Claim { purpose, epoch: counter.epoch(), taken_at: tx.now, ends_at, cost };
            match is_leased {
                true => counter.ledger(is_listed).add(&claim),
                false => counter.set_aside(terms, &claim, false),
            }
            claims.push(HeldClaim { place, created_revision, claim, is_listed: is_leased && is_listed });
        });
        let HoldCommand { attempt, decider, items, request_id, .. } = self.clone();
        let decision = assessment.decision();
        assessment.store(tx, TakenBy::Hold);
        let hold = Hold { attempts: vec![(attempt, tx.now)], decider, items, request_id, decision, claims };
        held_ids(&hold).for_each(|row| tx.rows.put(Table::State, row, Bytes::new()));
        Ok(Ok(hold))
    }

    fn share(&self, tx: &LimitsTx<'_>, mut hold: Hold) -> Result<Result<Hold, HoldReply>, RowsError> {
        let is_same = hold.is_of(&self.items, self.request_id.as_deref()) && hold.decider == self.decider;
        if !is_same || hold.attempts.len() >= HOLD_ATTEMPTS_MAX || repeats_refunded(&hold, tx.view())? {
            return Ok(Err(HoldReply::Busy));
        }
        hold.attempts.retain(|(attempt, _)| *attempt != self.attempt);
        hold.attempts.push((self.attempt, tx.now));
        Ok(Ok(hold))
    }
}

/// Returns whether the hold took nothing for an admission that was refunded since. Whoever asks now has to be charged anew.
fn repeats_refunded(hold: &Hold, view: View<'_>) -> Result<bool, RowsError> {
    let Some(request_id) = &hold.request_id else { return Ok(false) };
    for item in &hold.items {
        let has_claim = hold.claims.iter().any(|held| hold.items[held.place].is_on_bucket_of(item));
        if !has_claim
            && view.admitted_id(&item.policy, &item.key, request_id)?.value.is_some_and(|it| it.refund.is_some())
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the rows that make a refund wait for the end of the hold.
fn held_ids(hold: &Hold) -> impl Iterator<Item = Bytes> {
    hold.claims.iter().filter(|held| held.claim.purpose == Purpose::Hold).filter_map(|held| {
        let item = &hold.items[held.place];
        Some(keys::held_id(&item.policy, &item.key, hold.request_id.as_deref()?))
    })
}

impl EndHold {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<bool, RowsError> {
        let Found { row, value: Some(mut hold), .. } = tx.view().hold(self.id)? else { return Ok(false) };
        let Some(at) = hold.attempts.iter().position(|(attempt, _)| *attempt == self.attempt) else { return Ok(false) };
        hold.attempts.remove(at);
        if !self.is_admitted && !hold.attempts.is_empty() {
            tx.rows.put(Table::State, row, codec::encode(&hold));
            return Ok(true);
        }
        tx.finish(row)?;
        held_ids(&hold).for_each(|row| tx.rows.delete(Table::State, row));
        hold.claims.iter().try_for_each(|held| self.close(tx, &hold, held))?;
        Ok(true)
    }

    fn close(&self, tx: &mut LimitsTx<'_>, hold: &Hold, held: &HeldClaim) -> Result<(), RowsError> {
        let (item @ CheckItem { policy, key, .. }, claim) = (&hold.items[held.place], &held.claim);
        let (is_leased, request_id) = (claim.purpose == Purpose::HeldLease, hold.request_id.as_deref());
        let cancelled = match request_id.filter(|_| is_leased) {
            Some(request_id) => tx.end_held_lease((item, held.created_revision), request_id, self.is_admitted)?,
            None => None,
        };
        // The counter is gone with its policy.
        let chain = tx.chain(policy)?.filter(|chain| chain.created_revision == held.created_revision);
        let Some(chain) = chain else { return Ok(()) };
        let of = Subject { chain: &chain, policy, key };
        let mut found = tx.view().counter(of)?;
        let (terms, counter) = (of.terms(found.value.plan()), &mut found.value);
        if is_leased {
            counter.unlist(claim, held.is_listed);
            cancelled.iter().for_each(|lease| counter.close(&terms, &lease.claim(), 0, held.is_listed));
        } else {
            counter.close(&terms, claim, if self.is_admitted { claim.cost } else { 0 }, false);
            if let Some(request_id) = request_id.filter(|_| self.is_admitted) {
                let earlier = tx.view().admitted_id(policy, key, request_id)?;
                tx.remember(earlier, &chain, claim.epoch, claim.cost, hold.decision.results[held.place].clone());
            }
        }
        if found.exists {
            tx.put_counter(of, found);
        }
        Ok(())
    }
}
