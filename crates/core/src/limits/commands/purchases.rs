//! Lists the credit purchases of a key. A quota stores only one total for each expiry time. Credits with the same
//! expiry are spent in the order of purchase, so the remainder belongs to the latest purchases.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    codec::keys,
    limits::{
        bounds::{PERIODS_MAX, PURCHASES_MAX},
        counter::{Counter, KeyWithPolicy, NEVER_MS, Quota},
        results::CreditsRefusal,
        tx::{LimitsView, Purchase, PurchaseOrder, read_chain, read_leader_history},
    },
    placement::ShardIdAndCount,
    rows::{ReadRows, RowsError, Table, decode, read_clock},
    time::ShardTime,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedPurchase {
    pub id: String,
    pub purchase: Purchase,
    pub left: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurchasesQuery {
    pub policy: String,
    pub key: String,
    /// The cursor: the last id of the previous page.
    pub after: Option<String>,
    pub limit: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurchasesPage {
    /// The purchases, newest first.
    pub purchases: Vec<ListedPurchase>,
    pub has_more: bool,
    pub credits: u64,
}

/// Returns all purchases of a key, newest first, or `None` if there are more than [`PURCHASES_MAX`].
pub(super) fn read_purchases(
    rows: &dyn ReadRows,
    key_with_policy: &KeyWithPolicy<'_>,
    quota: &Quota,
) -> Result<Option<Vec<ListedPurchase>>, RowsError> {
    let (prefix, mut all) = (
        keys::credit_purchase(key_with_policy.policy, key_with_policy.chain.created_revision, key_with_policy.key, ""),
        Vec::new(),
    );
    for (row, value) in rows.scan(Table::State, &prefix, None, PURCHASES_MAX + 1)? {
        let id = String::from_utf8_lossy(&row[prefix.len()..]).into_owned();
        all.push(ListedPurchase { id, purchase: decode(&row, &value)?, left: 0 });
    }
    all.sort_by_key(|ListedPurchase { purchase: Purchase { history, .. }, .. }| {
        (history.added, if let PurchaseOrder::Epoch(epoch) = history.order { epoch } else { 0 })
    });
    all.reverse();
    let mut credits = BTreeMap::from_iter(quota.credits_by_expiry().iter().copied());
    for ListedPurchase { purchase, left, .. } in &mut all {
        if let Some(rest) = credits.get_mut(&purchase.expires_ms.unwrap_or(NEVER_MS)) {
            *left = purchase.unrevoked_units().min(*rest);
            *rest -= *left;
        }
    }
    Ok(Some(all).filter(|all| all.len() <= PURCHASES_MAX))
}

impl PurchasesQuery {
    /// Returns one page of the key's purchases. `now` is the clock of the shard's leader.
    pub fn answer(
        &self,
        rows: &dyn ReadRows,
        now: ShardTime,
    ) -> Result<Result<PurchasesPage, CreditsRefusal>, RowsError> {
        let Some(chain) = read_chain(rows, &self.policy)? else { return Ok(Err(CreditsRefusal::NoQuota)) };
        let (now, leader_history) = (now.max(read_clock(rows)?), &read_leader_history(rows)?);
        let view = LimitsView {
            rows,
            now,
            shard_and_count: ShardIdAndCount::default(),
            leader_history,
            held: &BTreeMap::new(),
            memory: None,
        };
        let key_with_policy = KeyWithPolicy { chain, policy: &self.policy, key: &self.key };
        let Counter::Quota(quota) = view.counter(&key_with_policy)?.value else {
            return Ok(Err(CreditsRefusal::NoQuota));
        };
        let Some(all) = read_purchases(rows, &key_with_policy, &quota)? else {
            return Ok(Err(CreditsRefusal::TooManyPurchases));
        };
        let mut rest = all.into_iter();
        if self.after.as_ref().is_some_and(|after| !rest.any(|listed| listed.id == *after)) {
            return Ok(Err(CreditsRefusal::UnknownId));
        }
        let purchases = rest.by_ref().take((self.limit as usize).clamp(1, PERIODS_MAX)).collect();
        Ok(Ok(PurchasesPage { purchases, has_more: rest.next().is_some(), credits: quota.credits() }))
    }
}
