//! The request ids that were admitted on a counter.

use serde::{Deserialize, Serialize};

use super::{Found, LimitsTx, View};
use crate::codec::{self, keys};
use crate::faults::{self, Fault};
use crate::limits::bounds::ADMITTED_ID_US;
use crate::limits::counter::Subject;
use crate::limits::items::CheckItem;
use crate::limits::policy::PolicyChain;
use crate::limits::results::ItemResult;
use crate::{rows::RowsError, time::ShardTime};

/// A request_id admitted on a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AdmittedId {
    pub(crate) created_revision: u64,
    pub(crate) epoch: u64,
    pub(crate) admitted_at: ShardTime,
    pub(crate) cost: u64,
    pub(crate) result: ItemResult,
    pub(crate) refund: Option<Refunded>,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub(crate) is_guarded: bool,
}

/// What a refund answered, so that it is answered alike when repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refunded {
    pub(crate) cost: u64,
    pub(crate) credited: u64,
    pub(crate) limit: u64,
    pub(crate) remaining: u64,
}

impl AdmittedId {
    /// Whether anything is still known of it; an expired row may not be removed yet.
    pub(crate) fn is_remembered(&self, chain: &PolicyChain, now: ShardTime) -> bool {
        self.created_revision == chain.created_revision && now.since_us(self.admitted_at) < ADMITTED_ID_US
    }

    /// Whether a check with this id is answered as before. Any refund ends that, even of a part: otherwise the id would
    /// pass again for what was given back.
    pub(crate) fn is_admitted(&self, chain: &PolicyChain, now: ShardTime) -> bool {
        let is_refunded = self.refund.is_some() && !faults::active(Fault::PassRefunded);
        self.is_remembered(chain, now) && !is_refunded
    }

    pub(crate) fn due(&self) -> ShardTime {
        self.admitted_at.plus_us(ADMITTED_ID_US)
    }
}

impl View<'_> {
    pub(crate) fn admitted_id(&self, item: &CheckItem, id: &str) -> Result<Found<Option<AdmittedId>>, RowsError> {
        self.found(keys::admitted_id(&item.policy, &item.key, id))
    }
}

impl LimitsTx<'_> {
    pub(crate) fn guard_admitted_id(&mut self, item: &CheckItem, id: &str) -> Result<(), RowsError> {
        let found = self.view().admitted_id(item, id)?;
        if let Some(admitted) = found.value.filter(|admitted| !admitted.is_guarded) {
            self.put(found.row, &AdmittedId { is_guarded: true, ..admitted });
        }
        Ok(())
    }

    /// Remembers a request_id as admitted now, with this epoch and this cost.
    pub(crate) fn remember(
        &mut self,
        found: Found<Option<AdmittedId>>,
        (of, item): (&Subject<'_>, &CheckItem),
        (epoch, cost): (u64, u64),
        result: ItemResult,
    ) {
        let (created_revision, is_guarded) = (of.chain.created_revision, item.options.is_guarded);
        let new = AdmittedId { created_revision, epoch, admitted_at: self.now, cost, result, refund: None, is_guarded };
        let due = new.due();
        self.put_expiring(found.map(|_| new), due);
    }
}
