//! Lists the active bans. It scans the ban index, and reads only the buckets that the index names.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::keys::{self, Kind};
use crate::limits::bounds::{BANS_MAX, BANS_SEARCHED_MAX, POLICY_NAME_BYTES_MAX};
use crate::limits::{counter::Bucket, tx::PolicyChainCache};
use crate::rows::{ReadRows, RowsError, Table, corruption_error, read, read_clock};
use crate::time::ShardTime;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BansQuery {
    /// The policy whose bans are listed, or `None` for all policies.
    pub policy: Option<String>,
    /// Search terms: only keys that contain one of them, ignoring case, are listed. An empty list matches all keys.
    pub texts: Vec<String>,
    /// The cursor: the [`BansPage::more_after`] of the previous page.
    pub after: Option<Bytes>,
    pub limit: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedBan {
    pub policy: String,
    pub key: String,
    pub left_us: u64,
    pub is_by_person: bool,
}

/// One page of active bans, grouped by policy and sorted by key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BansPage {
    pub bans: Vec<ListedBan>,
    /// The cursor for the next page: the last index row that this page covers, or `None` at the end of the list. A page
    /// may be empty even if more follow.
    pub more_after: Option<Bytes>,
}

impl BansQuery {
    /// Returns a query whose page begins with this key's ban, if it has one.
    pub fn from_key(policy: &str, key: &str) -> BansQuery {
        // No key has the byte 0xff, so no row lies between this cursor and the key's own.
        let mut after = keys::ban_index(policy, key).to_vec();
        after.pop().and_then(|last| last.checked_sub(1)).into_iter().for_each(|less| after.extend([less, 0xff]));
        BansQuery { policy: Some(policy.to_owned()), texts: Vec::new(), after: Some(after.into()), limit: 1 }
    }

    /// Returns one page of this shard's bans. `now` is the clock of the shard's leader.
    pub fn answer(&self, rows: &dyn ReadRows, now: ShardTime) -> Result<BansPage, RowsError> {
        let prefix = match &self.policy {
            Some(policy) if policy.len() > POLICY_NAME_BYTES_MAX => return Ok(BansPage::default()),
            Some(policy) => keys::ban_index(policy, ""),
            None => Bytes::copy_from_slice(&Kind::Ban.prefix()),
        };
        let (now, limit) = (now.max(read_clock(rows)?), (self.limit as usize).clamp(1, BANS_MAX));
        let texts = Vec::from_iter(self.texts.iter().map(|text| text.to_lowercase()));
        let (mut bans, mut chains) = (Vec::new(), PolicyChainCache::default());
        // Usually each row of the index is listed, and one more shows whether the page is the last. Otherwise each scan
        // is twice as long as the one before it.
        let (mut after, mut wanted, mut left) = (self.after.clone(), limit + 1, BANS_SEARCHED_MAX);
        while left > 0 {
            let found = rows.scan(Table::State, &prefix, after.as_deref(), wanted)?;
            for (row, _) in &found {
                let (policy, key) =
                    keys::parse_counter(row).ok_or_else(|| corruption_error(Table::State, row, "names no ban"))?;
                if !texts.is_empty() && !texts.iter().any(|text| key.to_lowercase().contains(text)) {
                    continue;
                }
                let Some(ban) = active_ban(rows, &mut chains, (policy, key), now)? else { continue };
                if bans.len() == limit {
                    return Ok(BansPage { more_after: bans.last().map(ListedBan::row_key), bans });
                }
                bans.push(ban);
            }
            if found.len() < wanted {
                return Ok(BansPage { bans, more_after: None });
            }
            (after, left) = (found.last().map(|(row, _)| row.clone()), left - wanted);
            wanted = left.min(2 * wanted);
        }
        Ok(BansPage { bans, more_after: after })
    }
}

/// Returns the key's active ban. One that an exemption or a shadow hides counts too, because it refuses again when
/// that ends.
fn active_ban(
    rows: &dyn ReadRows,
    chains: &mut PolicyChainCache,
    (policy, key): (&str, &str),
    now: ShardTime,
) -> Result<Option<ListedBan>, RowsError> {
    let Some(chain) = chains.get(rows, policy)? else { return Ok(None) };
    if !chain.spec().kind.is_rate() {
        return Ok(None);
    }
    let bucket: Option<Bucket> = read(rows, &keys::bucket(policy, key))?;
    let ban = bucket.filter(|it| it.created_revision == chain.created_revision).and_then(|it| it.accounting.ban);
    Ok(ban.filter(|ban| ban.until > now).map(|ban| ListedBan {
        policy: policy.to_owned(),
        key: key.to_owned(),
        left_us: ban.until.since_us(now),
        is_by_person: ban.is_by_person,
    }))
}

impl ListedBan {
    fn row_key(&self) -> Bytes {
        keys::ban_index(&self.policy, &self.key)
    }
}

impl BansPage {
    /// Merges the pages that the shards returned for one query. The result has at most `limit` bans, and ends at the
    /// earliest cursor among the pages, because that shard's later bans are unknown.
    pub fn merged(pages: Vec<BansPage>, limit: usize) -> BansPage {
        let mut more_after = pages.iter().filter_map(|page| page.more_after.clone()).min();
        let mut bans = Vec::from_iter(pages.into_iter().flat_map(|page| page.bans));
        bans.retain(|ban| more_after.as_ref().is_none_or(|last| ban.row_key() <= *last));
        bans.sort_by_cached_key(ListedBan::row_key);
        if bans.len() > limit {
            bans.truncate(limit);
            more_after = bans.last().map(ListedBan::row_key);
        }
        BansPage { bans, more_after }
    }
}
