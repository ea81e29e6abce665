//! The commands that add prepaid credits to a key, once for each purchase id, and that revoke them.

use serde::{Deserialize, Serialize};

use super::purchases::{ListedPurchase, read_purchases};
use crate::codec::{self, keys};
use crate::faults::{self, Fault};
use crate::limits::counter::{NEVER_MS, Revocation};
use crate::limits::results::{CreditsRefusal, LimitRefusal};
use crate::limits::tx::{LimitsTx, LimitsTxError, Purchase, PurchaseHistory, PurchaseOrder};
use crate::rows::{RowsError, read};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddCredits {
    pub policy: String,
    pub key: String,
    /// The purchase's id, which makes the command idempotent. It is remembered for as long as the policy exists.
    pub id: String,
    pub units: u64,
    pub expires_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CreditsReply {
    /// The purchase is recorded, and the key's balance is `credits`. `is_new` is false if this id had already added it.
    Added {
        credits: u64,
        is_new: bool,
    },
    NotAdded(CreditsRefusal),
    Refused(LimitRefusal),
    /// The purchase is revoked. `credits` is the key's balance, and `revoked` is how many were taken back.
    Revoked {
        credits: u64,
        revoked: u64,
        /// Whether the amount depends on the order of old purchases, whose rows don't record it.
        #[serde(default, skip_serializing_if = "codec::is_default")]
        is_guessed: bool,
    },
}

/// A command that takes back the unspent part of a purchase. The purchase's id can't be used again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeCredits {
    pub policy: String,
    pub key: String,
    pub id: String,
}

impl CreditsReply {
    pub fn refusal(&self) -> Option<&LimitRefusal> {
        if let CreditsReply::Refused(refusal) = self { Some(refusal) } else { None }
    }
}

impl AddCredits {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<CreditsReply, RowsError> {
        self.add(tx).or_else(|error| error.into_refusal().map(CreditsReply::Refused))
    }

    fn add(&self, tx: &mut LimitsTx<'_>) -> Result<CreditsReply, LimitsTxError> {
        let key_with_policy = &tx.local_key_with_policy(&self.policy, &self.key)?;
        let mut found = tx.view().counter(key_with_policy)?;
        found.value.require_current_period(key_with_policy)?;
        let limit = key_with_policy.effective_limit(found.value.plan()).limit();
        let (Some(quota), Some(calendar)) = (found.value.as_quota_mut(), key_with_policy.spec().kind.calendar()) else {
            return Ok(CreditsReply::NotAdded(CreditsRefusal::NoQuota));
        };
        if tx.view().format()?.lacks_credits() {
            return Err(LimitRefusal::NoDate { time_zone: calendar.time_zone.clone() }.into());
        }
        let row = keys::credit_purchase(
            key_with_policy.policy,
            key_with_policy.chain.created_revision,
            key_with_policy.key,
            &self.id,
        );
        match read::<Purchase>(tx.rows, &row)?.filter(|_| !faults::active(Fault::AddCreditsTwice)) {
            Some(earlier) if (earlier.units, earlier.expires_ms) == (self.units, self.expires_ms) => {
                return Ok(CreditsReply::Added { credits: quota.credits(), is_new: false });
            }
            Some(_) => return Ok(CreditsReply::NotAdded(CreditsRefusal::IdReused)),
            None => {}
        }
        if let Err(refusal) = quota.add_credits(limit, self.units, self.expires_ms.unwrap_or(NEVER_MS)) {
            return Ok(CreditsReply::NotAdded(refusal));
        }
        let credits = quota.credits();
        let mut history = PurchaseHistory::default();
        if !tx.view().has_undated_purchases()? {
            history.added = quota.date().map(|(_, date_ms)| (tx.now, date_ms));
        }
        if !quota.lacks_journal() {
            history.order = PurchaseOrder::Epoch(quota.last_epoch());
        }
        tx.put(row, &Purchase { units: self.units, expires_ms: self.expires_ms, history });
        tx.put_counter(key_with_policy, found)?;
        Ok(CreditsReply::Added { credits, is_new: true })
    }
}

impl RevokeCredits {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<CreditsReply, RowsError> {
        self.revoke(tx).or_else(|error| error.into_refusal().map(CreditsReply::Refused))
    }

    fn revoke(&self, tx: &mut LimitsTx<'_>) -> Result<CreditsReply, LimitsTxError> {
        let key_with_policy = &tx.local_key_with_policy(&self.policy, &self.key)?;
        let mut found = tx.view().counter(key_with_policy)?;
        found.value.require_current_period(key_with_policy)?;
        let Some(quota) = found.value.as_quota_mut() else {
            return Ok(CreditsReply::NotAdded(CreditsRefusal::NoQuota));
        };
        let Some(all) = read_purchases(tx.rows, key_with_policy, quota)? else {
            return Ok(CreditsReply::NotAdded(CreditsRefusal::TooManyPurchases));
        };
        let Some(at) = all.iter().position(|listed| listed.id == self.id) else {
            return Ok(CreditsReply::NotAdded(CreditsRefusal::UnknownId));
        };
        let (mut purchase, left) = (all[at].purchase, all[at].left);
        if purchase.history.revoked.is_none() {
            let later = all[..at].iter().filter(|it| it.purchase.expires_ms == purchase.expires_ms);
            let later = later.map(|it| it.purchase.unrevoked_units()).fold(0, u64::saturating_add);
            let (id, expires_ms) = (self.id.clone(), purchase.expires_ms.unwrap_or(NEVER_MS));
            quota.revoke_credits(Revocation { id, expires_ms, units: purchase.units, later, revoked: left });
            if !quota.lacks_journal() && remainder_depends_on_purchase_order(&purchase, &all) {
                purchase.history.order = PurchaseOrder::Guessed;
            }
        }
        let (credits, revoked) = (quota.credits(), *purchase.history.revoked.get_or_insert(left));
        tx.put(
            keys::credit_purchase(
                key_with_policy.policy,
                key_with_policy.chain.created_revision,
                key_with_policy.key,
                &self.id,
            ),
            &purchase,
        );
        tx.put_counter(key_with_policy, found)?;
        Ok(CreditsReply::Revoked { credits, revoked, is_guessed: purchase.history.order == PurchaseOrder::Guessed })
    }
}

/// Returns whether the unspent part of this purchase depends on the unknown order of the purchases that have no date.
fn remainder_depends_on_purchase_order(purchase: &Purchase, all: &[ListedPurchase]) -> bool {
    let is_alike =
        |it: &&ListedPurchase| it.purchase.history.added.is_none() && it.purchase.expires_ms == purchase.expires_ms;
    let sum = |part: fn(&ListedPurchase) -> u64| all.iter().filter(is_alike).map(part).fold(0, u64::saturating_add);
    let (bought, left) = (sum(|it| it.purchase.unrevoked_units()), sum(|it| it.left));
    purchase.history.added.is_none() && purchase.units < bought && 0 < left && left < bought
}
