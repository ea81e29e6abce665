//! The rows of leases. One row has the leases of one key and one `request_id`, under all policies.

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use super::{LimitsTx, LimitsView, LoadedRow};
use crate::codec::keys;
use crate::limits::bounds::{ADMITTED_ID_US, LATE_SETTLE_US};
use crate::limits::counter::{Claim, ClaimPurpose, Counter, KeyWithPolicy};
use crate::limits::items::CheckItem;
use crate::limits::results::ItemResult;
use crate::rows::{RowsError, Table, corruption_error, read};
use crate::time::ShardTime;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leases(pub(crate) Vec<Lease>);

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Lease {
    pub(crate) policy: String,
    pub(crate) created_revision: u64,
    /// The epoch of the counter when the cost was taken.
    pub(crate) epoch: u64,
    pub(crate) taken_at: ShardTime,
    /// The time at which the lease expires, or at which it was settled.
    pub(crate) ends_at: ShardTime,
    pub(crate) cost: u64,
    pub(crate) settled: Option<u64>,
    /// The result that retries get: that of the check, and after the settlement that of the settlement.
    pub(crate) result: ItemResult,
    #[serde(default)]
    pub(crate) kind: LeaseKind,
    /// Whether the tenant that owns the key is barred from changing the lease. A [listed](LeaseKind::Listed) lease is
    /// never guarded.
    #[serde(default)]
    pub(crate) is_guarded: bool,
    /// What the lease costs if it expires unsettled, or `None` if the estimate stays charged.
    #[serde(default)]
    pub(crate) expiry: Option<LeaseExpiryCost>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaseExpiryCost {
    Costs(u64),
    /// The lease has expired, and this cost has replaced its estimate.
    HasCost(u64),
}

/// Omits trailing fields that have their defaults, so that the bytes stay those that older releases wrote.
impl Serialize for Lease {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeTuple;

        let is_set = [self.kind != LeaseKind::Listed, self.is_guarded, self.expiry.is_some()];
        let further = is_set.iter().rposition(|is_set| *is_set).map_or(0, |last| last + 1);
        let mut fields = serializer.serialize_tuple(8 + further)?;
        fields.serialize_element(&self.policy)?;
        for number in [self.created_revision, self.epoch, self.taken_at.0, self.ends_at.0, self.cost] {
            fields.serialize_element(&number)?;
        }
        fields.serialize_element(&self.settled)?;
        fields.serialize_element(&self.result)?;
        (further > 0).then(|| fields.serialize_element(&self.kind)).transpose()?;
        (further > 1).then(|| fields.serialize_element(&self.is_guarded)).transpose()?;
        (further > 2).then(|| fields.serialize_element(&self.expiry)).transpose()?;
        fields.end()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaseKind {
    /// A lease whose estimate was charged at once. Only old rows have such leases.
    #[default]
    Listed,
    #[serde(rename = "SetAside")]
    Reserved,
    /// A lease of a check over several shards that may still be aborted. It is kept until that check is decided.
    Held,
}

impl Lease {
    pub(crate) fn new(
        (key_with_policy, item): (&KeyWithPolicy<'_>, &CheckItem),
        claim: Claim,
        is_held: bool,
        check_result: &ItemResult,
    ) -> Lease {
        let Claim { epoch, taken_at, ends_at, cost, is_listed, .. } = claim;
        let (policy, created_revision, result) =
            (key_with_policy.policy.to_owned(), key_with_policy.chain.created_revision, check_result.clone());
        let kind = if is_held { LeaseKind::Held } else { LeaseKind::Reserved };
        let (kind, is_guarded) = if is_listed { (LeaseKind::Listed, false) } else { (kind, item.options.is_guarded) };
        let (settled, expiry) = (None, None);
        Lease { policy, created_revision, epoch, taken_at, ends_at, cost, settled, result, kind, is_guarded, expiry }
    }

    /// Returns the cost that replaces the estimate when the lease expires, unless it is settled or that has happened
    /// already.
    fn expiry_cost(&self) -> Option<u64> {
        if let (Some(LeaseExpiryCost::Costs(cost)), None) = (self.expiry, self.settled) { Some(cost) } else { None }
    }

    fn retained_until(&self) -> ShardTime {
        if self.kind == LeaseKind::Held {
            return ShardTime(u64::MAX);
        }
        self.ends_at.plus_us(if self.settled.is_some() { ADMITTED_ID_US } else { LATE_SETTLE_US })
    }

    /// Returns whether the lease still has its reservation: it is neither settled nor expired. A reset only ends leases
    /// on slots.
    pub(crate) fn is_live(&self, counter: &Counter, now: ShardTime) -> bool {
        let has_slot = !matches!(counter, Counter::Slots(_)) || counter.epoch() == self.epoch;
        self.settled.is_none() && self.ends_at > now && has_slot
    }

    pub(crate) fn claim(&self) -> Claim {
        let Lease { epoch, taken_at, ends_at, cost, .. } = *self;
        let cost = if let Some(LeaseExpiryCost::HasCost(charged)) = self.expiry { charged } else { cost };
        Claim {
            purpose: ClaimPurpose::Lease,
            epoch,
            taken_at,
            ends_at,
            cost,
            is_listed: self.kind == LeaseKind::Listed,
        }
    }
}

impl Leases {
    pub(crate) fn index_for_policy(&self, key_with_policy: &KeyWithPolicy<'_>) -> Option<usize> {
        self.0.iter().position(|it| {
            it.policy == key_with_policy.policy && it.created_revision == key_with_policy.chain.created_revision
        })
    }

    /// Returns when expiry should next check the row, or `None` if it can be deleted. It checks early, because most
    /// leases are settled long before they would expire.
    pub(crate) fn next_expiry_check(&self, now: ShardTime) -> Option<ShardTime> {
        let forgotten_at = self.0.iter().map(Lease::retained_until).max()?;
        let age_us = self.0.iter().map(|lease| now.since_us(lease.taken_at)).min()?;
        let expiries = self.0.iter().filter(|lease| lease.expiry_cost().is_some()).map(|lease| lease.ends_at);
        expiries.chain([forgotten_at, now.plus_us(age_us.max(2 * ADMITTED_ID_US))]).min()
    }
}

impl LimitsView<'_> {
    /// Loads the leases of a key and a `request_id`, without those that are too old to be remembered.
    pub(crate) fn leases(&self, key: &str, request_id: &str) -> Result<LoadedRow<Leases>, RowsError> {
        let mut found = self.load_row::<Leases>(keys::leases(key, request_id))?.map(Option::unwrap_or_default);
        found.value.0.retain(|lease| lease.retained_until() > self.now);
        Ok(found)
    }
}

impl LimitsTx<'_> {
    pub(crate) fn put_leases(&mut self, found: LoadedRow<Leases>) {
        let due = found.value.next_expiry_check(self.now).unwrap_or(self.now.plus_us(1));
        self.put_expiring(found, due);
    }

    /// Applies the expiry costs of the expired leases in a row, and returns when the row should be checked again.
    pub(super) fn process_due_leases(&mut self, row: &Bytes) -> Result<Option<ShardTime>, RowsError> {
        let Some(mut leases) = read::<Leases>(self.rows, row)? else { return Ok(None) };
        let mut has_changed = false;
        for lease in &mut leases.0 {
            let Some(cost) = lease.expiry_cost().filter(|_| lease.ends_at <= self.now) else { continue };
            let key =
                keys::parse_leases(row).ok_or_else(|| corruption_error(Table::State, row, "not a key of leases"))?;
            let estimate = lease.claim();
            (lease.expiry, has_changed) = (Some(LeaseExpiryCost::HasCost(cost)), true);
            let Some(key_with_policy) =
                self.key_with_policy_generation((&lease.policy, lease.created_revision), key)?
            else {
                continue;
            };
            let mut found = self.view().counter(&key_with_policy)?;
            let Some(quota) = found.value.as_quota_mut() else { continue };
            quota.end_claim(&estimate);
            quota.refund((estimate.epoch, estimate.taken_at), estimate.cost.saturating_sub(cost));
            quota.keep_open_for_claim(&lease.claim());
            self.put_counter(&key_with_policy, found)?;
        }
        if has_changed {
            self.put(row.clone(), &leases);
        }
        // Check again soon enough for a lease that is added to the row later, whose expiry cost must be applied before
        // it is forgotten.
        let latest = (!self.view().lacks_expiry_costs()?).then(|| self.now.plus_us(LATE_SETTLE_US / 2));
        Ok(leases.next_expiry_check(self.now).map(|until| latest.map_or(until, |latest| until.min(latest))))
    }

    /// Protects an existing lease from changes by its tenant, and drops the expiry cost that the tenant named. Returns
    /// whether the lease has changed.
    pub(crate) fn protect_lease_from_tenant(
        &mut self,
        key_with_policy: &KeyWithPolicy<'_>,
        request_id: &str,
    ) -> Result<bool, RowsError> {
        let mut leases = self.view().leases(key_with_policy.key, request_id)?;
        let lease = leases.value.index_for_policy(key_with_policy).map(|at| &mut leases.value.0[at]);
        let Some(lease) = lease.filter(|it| !it.is_guarded && it.kind != LeaseKind::Listed) else { return Ok(false) };
        (lease.is_guarded, lease.expiry) = (true, None);
        self.put_leases(leases);
        Ok(true)
    }

    /// Updates a lease whose hold has ended. An abort removes the lease and returns it, unless it has been settled
    /// meanwhile.
    pub(crate) fn end_held_lease(
        &mut self,
        (item, created_revision): (&CheckItem, u64),
        request_id: &str,
        is_admitted: bool,
    ) -> Result<Option<Lease>, RowsError> {
        let mut leases = self.view().leases(&item.key, request_id)?;
        let is_selected = |lease: &Lease| lease.policy == item.policy && lease.created_revision == created_revision;
        let Some(at) = leases.value.0.iter().position(is_selected) else { return Ok(None) };
        let lease = &mut leases.value.0[at];
        let cancelled = match lease.kind {
            _ if !is_admitted && lease.settled.is_none() => Some(leases.value.0.remove(at)),
            LeaseKind::Held => {
                lease.kind = LeaseKind::Reserved;
                None
            }
            LeaseKind::Listed | LeaseKind::Reserved => return Ok(None),
        };
        self.put_leases(leases);
        Ok(cancelled)
    }
}
