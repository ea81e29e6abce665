//! The rows of the holds of formats 2 and 3.

use serde::{Deserialize, Serialize};

use super::{Found, View};
use crate::limits::counter::{Bucket, Claim, Purpose, Subject};
use crate::limits::items::{CheckItem, HoldId};
use crate::limits::results::{Decision, Refusal};
use crate::{codec::keys, rows::RowsError, time::ShardTime};

/// How long an ended hold, or an abort that came before its hold, is remembered: far longer than a command is on its
/// way.
const TOMBSTONE_US: u64 = 60_000_000;
/// Aborted attempts that a hold remembers; each is a request that ran into its deadline within [`TOMBSTONE_US`].
pub const ABORTED_ATTEMPTS_MAX: usize = 8;

/// What is known of a hold's id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LapsingHoldRow {
    pub(crate) held: Option<Held>,
    /// Attempts that were aborted, the latest last; their hold may still be on its way.
    pub(crate) aborted: Vec<u128>,
    /// How long `aborted` is kept.
    pub(crate) remembered_until: ShardTime,
}

/// A hold that nobody settled yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Held {
    /// The newest attempt that holds it.
    pub(crate) attempt: u128,
    pub(crate) items: Vec<CheckItem>,
    pub(crate) request_id: Option<String>,
    pub(crate) decision: Decision,
    pub(crate) ends_at: ShardTime,
    /// The other attempts that hold it: each may have been admitted by it, or be yet. [`ABORTED_ATTEMPTS_MAX`] at most:
    /// with the newest these are more than can be known to have aborted, so that the hold never goes back.
    #[serde(default)]
    pub(crate) earlier: Vec<u128>,
    /// Places of items for which nothing was taken: their key is exempt, or had the request_id admitted before. A
    /// refund may end that admission meanwhile, and then the hold must not renew it.
    #[serde(default)]
    pub(crate) untaken: Vec<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tentative: Vec<Tentative>,
}

/// What a hold has taken from a quota, or under a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tentative {
    /// The place of the first item on the counter.
    pub(crate) place: u32,
    pub(crate) epoch: u64,
    pub(crate) taken_at: ShardTime,
    /// The counter lists the cost as held until then.
    pub(crate) until: ShardTime,
    pub(crate) is_leased: bool,
}

impl Tentative {
    pub(crate) fn claim(&self, cost: u64) -> Claim {
        let purpose = if self.is_leased { Purpose::HeldLease } else { Purpose::Hold };
        Claim { purpose, epoch: self.epoch, taken_at: self.taken_at, ends_at: self.until, cost, is_listed: true }
    }
}

impl LapsingHoldRow {
    pub(crate) fn due(&self) -> ShardTime {
        self.held.as_ref().map_or(self.remembered_until, |held| held.ends_at.max(self.remembered_until))
    }

    /// The hold, if it hasn't lapsed.
    pub(crate) fn live(&self, now: ShardTime) -> Option<&Held> {
        self.held.as_ref().filter(|held| held.ends_at > now)
    }

    /// Takes out the hold if this attempt's commit ends it.
    pub(crate) fn take_spent(&mut self, attempt: u128, now: ShardTime) -> Option<Held> {
        self.held.take_if(|held| held.ends_at > now && held.is_held_by(attempt))
    }

    /// Takes out the hold if nobody can have been admitted by it.
    pub(crate) fn take_aborted(&mut self, now: ShardTime) -> Option<Held> {
        let aborted = &self.aborted;
        self.held.take_if(|held| held.ends_at > now && held.holders().all(|attempt| aborted.contains(&attempt)))
    }

    pub(crate) fn note_aborted(&mut self, attempt: u128, now: ShardTime) {
        if !self.aborted.contains(&attempt) {
            if self.aborted.len() >= ABORTED_ATTEMPTS_MAX {
                self.aborted.remove(0);
            }
            self.aborted.push(attempt);
        }
        self.remembered_until = now.plus_us(TOMBSTONE_US);
    }
}

impl Held {
    pub(crate) fn is_of(&self, items: &[CheckItem], request_id: Option<&str>) -> bool {
        self.items == items && self.request_id.as_deref() == request_id
    }

    fn holders(&self) -> impl Iterator<Item = u128> {
        self.earlier.iter().copied().chain([self.attempt])
    }

    pub(crate) fn is_held_by(&self, attempt: u128) -> bool {
        self.holders().any(|holder| holder == attempt)
    }

    pub(crate) fn share_with(&mut self, attempt: u128) {
        let earlier = std::mem::replace(&mut self.attempt, attempt);
        if self.earlier.len() < ABORTED_ATTEMPTS_MAX {
            self.earlier.push(earlier);
        }
    }

    /// Whether an admission that it repeated was refunded since: then whoever asks now is charged anew.
    pub(crate) fn repeats_refunded(&self, view: View<'_>) -> Result<bool, RowsError> {
        let Some(request_id) = &self.request_id else { return Ok(false) };
        for item in self.untaken.iter().filter_map(|&place| self.items.get(place as usize)) {
            let earlier = view.admitted_id(item, request_id)?.value;
            if earlier.is_some_and(|earlier| earlier.refund.is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether it took anything for the item at this place.
    pub(crate) fn took_for(&self, place: usize) -> bool {
        !self.untaken.iter().any(|&untaken| untaken as usize == place)
    }

    /// The answer to a hold of the same id that names other items: its request_id is taken.
    pub(crate) fn other_items(&self) -> Refusal {
        let (policy, key, admitted_cost) =
            self.items.first().map_or_else(Default::default, |item| (item.policy.clone(), item.key.clone(), item.cost));
        Refusal::RequestIdReused { policy, key, admitted_cost }
    }
}

impl View<'_> {
    /// The bucket as it stands now. Without a row it has the assigned plan.
    pub(crate) fn bucket(&self, of: &Subject<'_>) -> Result<Found<Bucket>, RowsError> {
        self.bucket_under(of, of.spec().known_plan(self.assignment(of)?.plan.as_deref()))
    }

    /// Returns the decision of a hold that an earlier attempt of the same check has left.
    pub(crate) fn lapsing_hold_of(
        &self,
        id: HoldId,
        items: &[CheckItem],
        request_id: Option<&str>,
    ) -> Result<Option<Decision>, RowsError> {
        let row = self.lapsing_hold(id)?.value.unwrap_or_default();
        let Some(held) = row.live(self.now).filter(|held| held.is_of(items, request_id)) else { return Ok(None) };
        Ok((!held.repeats_refunded(*self)?).then(|| held.decision.clone()))
    }

    pub(crate) fn lapsing_hold(&self, id: HoldId) -> Result<Found<Option<LapsingHoldRow>>, RowsError> {
        self.found(keys::lapsing_hold(id))
    }
}
