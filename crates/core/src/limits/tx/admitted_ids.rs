//! The `request_id`s that were admitted on a counter, which make checks and refunds idempotent.

use serde::{Deserialize, Serialize, Serializer};

use super::{LimitsTx, LimitsView, LoadedRow};
use crate::codec::keys;
use crate::faults::{self, Fault};
use crate::format::Capability;
use crate::limits::bounds::{ADMITTED_ID_US, LATE_REFUND_US};
use crate::limits::counter::KeyWithPolicy;
use crate::limits::items::CheckItem;
use crate::limits::policy::PolicyChain;
use crate::limits::results::ItemResult;
use crate::{rows::RowsError, time::ShardTime};

/// The record of a `request_id` that was admitted on a counter.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct AdmittedId {
    pub(crate) created_revision: u64,
    pub(crate) epoch: u64,
    pub(crate) admitted_at: ShardTime,
    pub(crate) cost: u64,
    pub(crate) result: ItemResult,
    pub(crate) refund: Option<RefundRecord>,
    #[serde(default)]
    pub(crate) is_guarded: bool,
    #[serde(default)]
    pub(crate) allows_late_refund: bool,
}

/// Omits trailing fields that have their defaults, so that the bytes stay those that older releases wrote.
impl Serialize for AdmittedId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let AdmittedId { created_revision: revision, epoch, admitted_at: at, cost, result, refund, .. } = self;
        match (self.is_guarded, self.allows_late_refund) {
            (false, false) => (revision, epoch, at, cost, result, refund).serialize(serializer),
            (true, false) => (revision, epoch, at, cost, result, refund, true).serialize(serializer),
            (is_guarded, true) => (revision, epoch, at, cost, result, refund, is_guarded, true).serialize(serializer),
        }
    }
}

/// The stored reply to a refund, so that a retry gets the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RefundRecord {
    pub(crate) cost: u64,
    pub(crate) credited: u64,
    pub(crate) limit: u64,
    pub(crate) remaining: u64,
}

impl AdmittedId {
    /// Returns whether the record is still valid. An expired row may not have been removed yet.
    pub(crate) fn is_valid(&self, chain: &PolicyChain, now: ShardTime) -> bool {
        self.created_revision == chain.created_revision && now < self.expires_at()
    }

    /// Returns whether the id's period may have become final.
    pub(crate) fn is_late(&self, now: ShardTime) -> bool {
        now.since_us(self.admitted_at) >= ADMITTED_ID_US
    }

    /// Returns whether a retry with this id gets the stored result without being charged. Any refund ends that, even a
    /// partial one, because the id would otherwise be admitted again for tokens that were given back.
    pub(crate) fn is_admitted(&self, chain: &PolicyChain, now: ShardTime) -> bool {
        let is_refunded = self.refund.is_some() && !faults::active(Fault::PassRefunded);
        self.is_valid(chain, now) && !self.is_late(now) && !is_refunded
    }

    pub(crate) fn expires_at(&self) -> ShardTime {
        self.admitted_at.plus_us(if self.allows_late_refund { LATE_REFUND_US } else { ADMITTED_ID_US })
    }
}

impl LimitsView<'_> {
    pub(crate) fn admitted_id(&self, item: &CheckItem, id: &str) -> Result<LoadedRow<Option<AdmittedId>>, RowsError> {
        self.load_row(keys::admitted_request_id(&item.policy, &item.key, id))
    }
}

impl LimitsTx<'_> {
    pub(crate) fn protect_admitted_id_from_tenant(&mut self, item: &CheckItem, id: &str) -> Result<(), RowsError> {
        let found = self.view().admitted_id(item, id)?;
        if let Some(admitted) = found.value.filter(|admitted| !admitted.is_guarded) {
            self.put(found.row, &AdmittedId { is_guarded: true, ..admitted });
        }
        Ok(())
    }

    /// Records that a `request_id` is admitted now, with this epoch and this cost. Returns until when it can be refunded.
    pub(crate) fn record_admission(
        &mut self,
        found: LoadedRow<Option<AdmittedId>>,
        (key_with_policy, item): (&KeyWithPolicy<'_>, &CheckItem),
        (epoch, cost): (u64, u64),
        result: ItemResult,
    ) -> Result<ShardTime, RowsError> {
        let allows_late_refund =
            key_with_policy.spec().kind.calendar().is_some() && self.view().format()?.supports(Capability::LateRefunds);
        let (created_revision, is_guarded) = (key_with_policy.chain.created_revision, item.options.is_guarded);
        let new = AdmittedId {
            created_revision,
            epoch,
            admitted_at: self.now,
            cost,
            result,
            refund: None,
            is_guarded,
            allows_late_refund,
        };
        let due = new.expires_at();
        self.put_expiring(found.map(|_| new), due);
        Ok(due)
    }
}
