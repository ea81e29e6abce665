//! The keys of quotas: their periods, their credits, and the background scans that refresh their rows (reviews).

use bytes::Bytes;

use super::{DAY_LEN, DUE_LEN, Kind, generation_key, name_key, policy_scoped_key};
use crate::limits::Day;

pub fn quota(policy: &str, key: &str) -> Bytes {
    policy_scoped_key(Kind::Quota, policy, key)
}

/// Returns the key of a quota row that includes the creating revision. A policy uses it if it was created while a
/// deleted policy of the same name could still be restored.
pub fn quota_with_revision(policy: &str, created_revision: u64, key: &str) -> Bytes {
    quota(&format!("{policy}#{created_revision}"), key)
}

/// Returns the key of the old record of lost periods, which has only their last day. The trailing byte sorts it after
/// the policy's prefix, where the removal of a policy's rows starts scanning.
pub fn last_lost_day(policy: &str, created_revision: u64) -> Bytes {
    generation_key(Kind::LostPeriods, policy, created_revision, &[&[0]])
}

/// Returns the key of the record of lost periods that replaces [`last_lost_day`].
pub fn period_losses(policy: &str, created_revision: u64) -> Bytes {
    generation_key(Kind::LostPeriods, policy, created_revision, &[&[1]])
}

pub fn purged_periods(policy: &str) -> Bytes {
    name_key(Kind::PurgedPeriods, policy)
}

pub fn period(policy: &str, created_revision: u64, last_day: Day, key: &str, epoch: u64) -> Bytes {
    let Day { year, month, day } = last_day;
    let parts: [&[u8]; 4] = [&year.to_be_bytes(), &[month, day], key.as_bytes(), &epoch.to_be_bytes()];
    generation_key(Kind::Period, policy, created_revision, &parts)
}

/// Returns the key prefix of the periods that end in a month, or on one day of it.
pub fn periods_ending_in_prefix(policy: &str, created_revision: u64, year: u16, month: u8, day: Option<u8>) -> Bytes {
    generation_key(Kind::Period, policy, created_revision, &[&year.to_be_bytes(), &[month], day.as_slice()])
}

/// The decoded parts of a [`period`] key.
pub struct PeriodKey<'a> {
    pub policy: &'a str,
    pub created_revision: u64,
    pub last_day: Day,
    pub key: &'a str,
    pub epoch: u64,
}

pub fn parse_period(row: &[u8]) -> Option<PeriodKey<'_>> {
    let (&len, rest) = row.strip_prefix(&Kind::Period.prefix())?.split_first()?;
    let (policy, rest) = rest.split_at_checked(usize::from(len))?;
    let (created_revision, rest) = rest.split_first_chunk()?;
    let (&[high, low, month, day], rest) = rest.split_first_chunk::<DAY_LEN>()?;
    let (last_day, (key, epoch)) =
        (Day { year: u16::from_be_bytes([high, low]), month, day }, rest.split_last_chunk()?);
    let (created_revision, epoch) = (u64::from_be_bytes(*created_revision), u64::from_be_bytes(*epoch));
    let (policy, key) = (str::from_utf8(policy).ok()?, str::from_utf8(key).ok()?);
    Some(PeriodKey { policy, created_revision, last_day, key, epoch })
}

pub fn period_by_key(policy: &str, created_revision: u64, key: &str, epoch: u64) -> Bytes {
    generation_and_key(Kind::PeriodOfKey, (policy, created_revision), key, &epoch.to_be_bytes())
}

/// Returns the epoch at the end of a [`period_by_key`].
pub fn parse_epoch(row: &[u8]) -> Option<u64> {
    row.last_chunk().copied().map(u64::from_be_bytes)
}

/// Returns the prefix of all [`period_by_key`] rows of this key.
pub fn periods_by_key_prefix(policy: &str, created_revision: u64, key: &str) -> Bytes {
    generation_and_key(Kind::PeriodOfKey, (policy, created_revision), key, &[])
}

pub fn credit_purchase(policy: &str, created_revision: u64, key: &str, id: &str) -> Bytes {
    generation_and_key(Kind::CreditsId, (policy, created_revision), key, id.as_bytes())
}

fn generation_and_key(kind: Kind, (policy, created_revision): (&str, u64), key: &str, rest: &[u8]) -> Bytes {
    let len = u32::try_from(key.len()).expect("a log entry is far smaller than 4 GiB");
    generation_key(kind, policy, created_revision, &[&len.to_be_bytes(), key.as_bytes(), rest])
}

pub fn due_period(date_ms: u64, row: &[u8]) -> Bytes {
    [&Kind::DuePeriod.prefix()[..], &date_ms.to_be_bytes(), row].concat().into()
}

pub fn parse_due_period(index_key: &Bytes) -> Option<(u64, Bytes)> {
    let date_ms = u64::from_be_bytes(index_key.get(1..1 + DUE_LEN)?.try_into().ok()?);
    Some((date_ms, index_key.slice(1 + DUE_LEN..)))
}

pub fn quota_refresh_scan(policy: &str) -> Bytes {
    name_key(Kind::QuotaRefreshScan, policy)
}

/// Returns the key of the row that tracks a deleted policy's refresh scan. It can't collide with
/// [`quota_refresh_scan`], because policy names have no slash.
pub fn deleted_quota_refresh_scan(policy: &str, created_revision: u64) -> Bytes {
    quota_refresh_scan(&format!("{policy}/{created_revision}"))
}

/// Parses the key of a refresh scan's row into the policy's name and, for a deleted policy, the revision that created
/// it.
pub fn parse_quota_refresh_scan(row: &[u8]) -> Option<(&str, Option<u64>)> {
    let name = str::from_utf8(row.get(1..)?).ok()?;
    Some(name.split_once('/').map_or((name, None), |(policy, created)| (policy, created.parse().ok())))
}

pub fn time_zone(name: &str) -> Bytes {
    name_key(Kind::Zone, name)
}
