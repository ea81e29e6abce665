//! The row of a purchase of credits. It stays for as long as its policy exists.

use serde::{Deserialize, Serialize};

use super::LimitsTx;
use crate::codec::{self, keys};
use crate::limits::counter::{KeyWithPolicy, Quota};
use crate::rows::{RowsError, read};
use crate::time::ShardTime;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purchase {
    pub units: u64,
    pub expires_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub history: PurchaseHistory,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurchaseHistory {
    /// The shard time and the date of the purchase. Old rows lack both.
    pub added: Option<(ShardTime, u64)>,
    /// The units that were taken back, if the purchase is revoked.
    pub revoked: Option<u64>,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub order: PurchaseOrder,
}

/// The position of a purchase among those that were made at the same time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurchaseOrder {
    /// The order was not recorded, so the purchases are ordered by id.
    #[default]
    Unknown,
    /// The order was not recorded, and the assumed one has determined how much was revoked.
    Guessed,
    Epoch(u64),
}

impl Purchase {
    pub(crate) fn unrevoked_units(&self) -> u64 {
        if self.history.revoked.is_some() { 0 } else { self.units }
    }
}

impl LimitsTx<'_> {
    /// Updates the revoked amounts of a key's purchases, which grow when earlier estimates are lowered.
    pub(super) fn update_revoked_amounts(
        &mut self,
        key_with_policy: &KeyWithPolicy<'_>,
        quota: &mut Quota,
    ) -> Result<(), RowsError> {
        for revocation in quota.take_revised_revocations() {
            let row = keys::credit_purchase(
                key_with_policy.policy,
                key_with_policy.chain.created_revision,
                key_with_policy.key,
                &revocation.id,
            );
            let Some(mut purchase) = read::<Purchase>(self.rows, &row)? else { continue };
            purchase.history.revoked = Some(revocation.revoked);
            self.put(row, &purchase);
        }
        Ok(())
    }
}
