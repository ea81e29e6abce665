//! Hold: the first half of a check over several shards. Debits every named bucket of this shard and keeps the debit
//! as a grant until it is settled; a hold that lapses counts as spent.

use serde::{Deserialize, Serialize};

use super::{
    CheckItem, CheckReply, Decision, Refusal,
    bounds::{ABORTED_ATTEMPTS_MAX, TOMBSTONE_US},
    counter::Subject,
    decide::Draft,
    turn::{Found, Turn, View},
};
use crate::{rows::RowsError, time::ShardTime};

/// Names a hold across its retries: the request_id's hash where there is one, else the coordinator's nonce.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HoldId(pub u128);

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

/// What is known of a hold's id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HoldRow {
    pub(super) held: Option<Held>,
    /// Attempts that were aborted, the latest last; their hold may still be on its way.
    pub(super) aborted: Vec<u128>,
    /// How long `aborted` is kept.
    pub(super) remembered_until: ShardTime,
}

/// A hold that nobody settled yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Held {
    /// The newest attempt that holds it.
    pub(super) attempt: u128,
    pub(super) items: Vec<CheckItem>,
    pub(super) request_id: Option<String>,
    pub(super) decision: Decision,
    pub(super) ends_at: ShardTime,
    /// The other attempts that hold it: each may have been admitted by it, or be yet. [`ABORTED_ATTEMPTS_MAX`] at most:
    /// with the newest these are more than can be known to have aborted, so that the hold never goes back.
    #[serde(default)]
    pub(super) earlier: Vec<u128>,
    /// Places of items for which nothing was taken: their key is exempt, or had the request_id admitted before. A refund
    /// may end that admission meanwhile, and then the hold must not renew it.
    #[serde(default)]
    pub(super) untaken: Vec<u32>,
    /// Format 3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) tentative: Vec<Tentative>,
}

/// What a hold has taken from a quota, or under a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tentative {
    /// The place of the first item on the counter.
    pub(super) place: u32,
    pub(super) epoch: u64,
    pub(super) taken_at: ShardTime,
    /// The counter lists the cost as held until then.
    pub(super) until: ShardTime,
    pub(super) is_leased: bool,
}

impl HoldRow {
    pub(super) fn due(&self) -> ShardTime {
        self.held.as_ref().map_or(self.remembered_until, |held| held.ends_at.max(self.remembered_until))
    }

    /// The hold, if it hasn't lapsed.
    pub(super) fn live(&self, now: ShardTime) -> Option<&Held> {
        self.held.as_ref().filter(|held| held.ends_at > now)
    }

    /// Takes out the hold if this attempt's commit ends it.
    pub(super) fn take_spent(&mut self, attempt: u128, now: ShardTime) -> Option<Held> {
        self.held.take_if(|held| held.ends_at > now && held.is_held_by(attempt))
    }

    /// Takes out the hold if nobody can have been admitted by it.
    pub(super) fn take_aborted(&mut self, now: ShardTime) -> Option<Held> {
        let aborted = &self.aborted;
        self.held.take_if(|held| held.ends_at > now && held.holders().all(|attempt| aborted.contains(&attempt)))
    }

    pub(super) fn note_aborted(&mut self, attempt: u128, now: ShardTime) {
        if !self.aborted.contains(&attempt) {
            if self.aborted.len() >= ABORTED_ATTEMPTS_MAX {
                self.aborted.remove(0);
            }
            self.aborted.push(attempt);
        }
        self.remembered_until = now.plus_us(TOMBSTONE_US);
    }
}

impl HoldCommand {
    pub(crate) fn apply(&self, turn: &mut Turn<'_>) -> Result<HoldReply, RowsError> {
        let found = turn.hold(self.id)?;
        let row = found.value.unwrap_or_default();
        if row.aborted.contains(&self.attempt) {
            return Ok(HoldReply::Aborted);
        }
        if let Some(held) = row.live(turn.now)
            && !held.repeats_refunded(turn.view())?
        {
            if !held.is_of(&self.items, self.request_id.as_deref()) {
                return Ok(HoldReply::Refused(held.other_items()));
            }
            let decision = held.decision.clone();
            if !held.is_held_by(self.attempt) {
                self.join(turn, Found { row: found.row, exists: found.exists, value: row })?;
            }
            return Ok(HoldReply::Decided(decision));
        }
        let mut draft = match turn.decide(&self.items, self.request_id.as_deref()).and_then(Draft::expect_leases) {
            Ok(draft) => draft,
            Err(stop) => return Ok(HoldReply::Refused(stop.refusal()?)),
        };
        if !draft.allowed() {
            let reply = draft.untaken();
            draft.store_refusal(turn);
            return Ok(reply.into());
        }
        let tentative = draft.take(Some(self));
        let decision = draft.decision();
        let held = self.held(decision.clone(), turn.now.plus_us(self.lease_us), draft.uncounted_items(), tentative);
        draft.store(turn, false);
        let value = HoldRow { held: Some(held), ..row };
        let due = value.due();
        turn.put_expiring(Found { row: found.row, exists: found.exists, value }, due);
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
    fn join(&self, turn: &mut Turn<'_>, mut found: Found<HoldRow>) -> Result<(), RowsError> {
        let Some(held) = &mut found.value.held else { return Ok(()) };
        let ends_at = held.ends_at.max(turn.now.plus_us(self.lease_us));
        held.ends_at = ends_at;
        held.share_with(self.attempt);
        for item in &self.items {
            let Some(chain) = turn.chain(&item.policy)? else { continue };
            let mut bucket = turn.view().bucket(Subject { chain: &chain, policy: &item.policy, key: &item.key })?;
            if bucket.exists {
                bucket.value.pass_on(self.id, self.attempt, ends_at);
                turn.put_bucket(bucket, &chain, &item.key);
            }
        }
        let due = found.value.due();
        turn.put_expiring(found, due);
        Ok(())
    }
}

impl Held {
    pub(super) fn is_of(&self, items: &[CheckItem], request_id: Option<&str>) -> bool {
        self.items == items && self.request_id.as_deref() == request_id
    }

    fn holders(&self) -> impl Iterator<Item = u128> {
        self.earlier.iter().copied().chain([self.attempt])
    }

    fn is_held_by(&self, attempt: u128) -> bool {
        self.holders().any(|holder| holder == attempt)
    }

    fn share_with(&mut self, attempt: u128) {
        let earlier = std::mem::replace(&mut self.attempt, attempt);
        if self.earlier.len() < ABORTED_ATTEMPTS_MAX {
            self.earlier.push(earlier);
        }
    }

    /// Whether an admission that it repeated was refunded since: then whoever asks now is charged anew.
    pub(super) fn repeats_refunded(&self, view: View<'_>) -> Result<bool, RowsError> {
        let Some(request_id) = &self.request_id else { return Ok(false) };
        for item in self.untaken.iter().filter_map(|&place| self.items.get(place as usize)) {
            let earlier = view.admitted_id(&item.policy, &item.key, request_id)?.value;
            if earlier.is_some_and(|earlier| earlier.refund.is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether it took anything for the item at this place.
    pub(super) fn took_for(&self, place: usize) -> bool {
        !self.untaken.iter().any(|&untaken| untaken as usize == place)
    }

    /// What the items on this item's bucket cost together.
    pub(super) fn cost_on_bucket_of(&self, item: &CheckItem) -> u64 {
        let same = self.items.iter().filter(|other| other.is_on_bucket_of(item));
        same.fold(0, |sum, other| sum.saturating_add(other.cost))
    }

    /// The answer to a hold of the same id that names other items: its request_id is taken.
    fn other_items(&self) -> Refusal {
        let (policy, key, admitted_cost) =
            self.items.first().map_or_else(Default::default, |item| (item.policy.clone(), item.key.clone(), item.cost));
        Refusal::RequestIdReused { policy, key, admitted_cost }
    }
}
