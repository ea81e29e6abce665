//! Hold: the first half of a check over several shards. Debits every named bucket of this shard and keeps the debit
//! as a grant until it is settled; a hold that lapses counts as spent.

use serde::{Deserialize, Serialize};

use super::assess::Assessment;
use crate::{
    limits::{
        counter::Subject,
        items::{CheckItem, HoldId},
        results::{CheckReply, Decision, Refusal},
        tx::{
            Found, LimitsTx,
            holds::{Held, HoldRow, Tentative},
        },
    },
    rows::RowsError,
    time::ShardTime,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldCommand {
    pub id: HoldId,
    /// The coordinator's attempt. Several on one id share the hold: the first that commits it spends it for all, and it
    /// goes back only when every one of them has aborted.
    pub attempt: u128,
    pub items: Vec<CheckItem>,
    pub request_id: Option<String>,
    /// The grant lapses this long after the entry's stamp.
    pub lease_us: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldReply {
    /// `allowed`: held. Otherwise nothing was taken.
    Decided(Decision),
    Refused(Refusal),
    /// This attempt was aborted before its hold arrived; nothing was taken.
    Aborted,
    /// As [`CheckReply::AwaitsHolds`].
    AwaitsHolds(Decision),
}

impl From<CheckReply> for HoldReply {
    fn from(reply: CheckReply) -> HoldReply {
        match reply {
            CheckReply::Decided(decision) => HoldReply::Decided(decision),
            CheckReply::Refused(refusal) => HoldReply::Refused(refusal),
            CheckReply::AwaitsHolds(decision) => HoldReply::AwaitsHolds(decision),
        }
    }
}

impl HoldCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<HoldReply, RowsError> {
        let found = tx.view().hold(self.id)?;
        let row = found.value.unwrap_or_default();
        if row.aborted.contains(&self.attempt) {
            return Ok(HoldReply::Aborted);
        }
        if let Some(held) = row.live(tx.now)
            && !held.repeats_refunded(tx.view())?
        {
            if !held.is_of(&self.items, self.request_id.as_deref()) {
                return Ok(HoldReply::Refused(held.other_items()));
            }
            let decision = held.decision.clone();
            if !held.is_held_by(self.attempt) {
                self.join(tx, Found { row: found.row, exists: found.exists, value: row })?;
            }
            return Ok(HoldReply::Decided(decision));
        }
        let mut assessment =
            match tx.assess(&self.items, self.request_id.as_deref()).and_then(Assessment::expect_leases) {
                Ok(assessment) => assessment,
                Err(stop) => return Ok(HoldReply::Refused(stop.refusal()?)),
            };
        if !assessment.allowed() {
            let reply = assessment.untaken();
            assessment.store_refusal(tx);
            return Ok(reply.into());
        }
        let tentative = assessment.take(Some(self));
        let decision = assessment.decision();
        let held = self.held(decision.clone(), tx.now.plus_us(self.lease_us), assessment.uncounted_items(), tentative);
        assessment.store(tx, false);
        let value = HoldRow { held: Some(held), ..row };
        let due = value.due();
        tx.put_expiring(Found { row: found.row, exists: found.exists, value }, due);
        Ok(HoldReply::Decided(decision))
    }

    fn held(&self, decision: Decision, ends_at: ShardTime, untaken: Vec<u32>, tentative: Vec<Tentative>) -> Held {
        Held {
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

    /// This attempt holds it, too, from now on. The hold lasts as long as the longest of their leases.
    fn join(&self, tx: &mut LimitsTx<'_>, mut found: Found<HoldRow>) -> Result<(), RowsError> {
        let Some(held) = &mut found.value.held else { return Ok(()) };
        let ends_at = held.ends_at.max(tx.now.plus_us(self.lease_us));
        held.ends_at = ends_at;
        held.share_with(self.attempt);
        for item in &self.items {
            let Some(chain) = tx.chain(&item.policy)? else { continue };
            let mut bucket = tx.view().bucket(Subject { chain: &chain, policy: &item.policy, key: &item.key })?;
            if bucket.exists {
                bucket.value.pass_on(self.id, self.attempt, ends_at);
                tx.put_bucket(bucket, &chain, &item.key);
            }
        }
        let due = found.value.due();
        tx.put_expiring(found, due);
        Ok(())
    }
}
