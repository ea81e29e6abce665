//! The keys of quotas: their periods, credits and reviews.

use bytes::Bytes;

use super::{DAY_LEN, DUE_LEN, Kind, named, of_creation, of_policy};
use crate::limits::Day;

pub fn quota(policy: &str, key: &str) -> Bytes {
    of_policy(Kind::Quota, policy, key)
}

/// The quota of a policy that was created while a deleted one of its name could be restored.
pub fn quota_apart(policy: &str, created_revision: u64, key: &str) -> Bytes {
    quota(&format!("{policy}#{created_revision}"), key)
}

/// The last byte puts the row behind its own prefix, where the clearing of a policy begins.
pub fn lost_periods(policy: &str, created_revision: u64) -> Bytes {
    of_creation(Kind::LostPeriods, policy, created_revision, &[&[0]])
}

/// From format 6 on, this row takes the place of [`lost_periods`].
pub fn losses(policy: &str, created_revision: u64) -> Bytes {
    of_creation(Kind::LostPeriods, policy, created_revision, &[&[1]])
}

pub fn purged_periods(policy: &str) -> Bytes {
    named(Kind::PurgedPeriods, policy)
}

pub fn period(policy: &str, created_revision: u64, last_day: Day, key: &str, epoch: u64) -> Bytes {
    let Day { year, month, day } = last_day;
    let parts: [&[u8]; 4] = [&year.to_be_bytes(), &[month, day], key.as_bytes(), &epoch.to_be_bytes()];
    of_creation(Kind::Period, policy, created_revision, &parts)
}

/// The prefix of the periods that end in a month, or on one of its days.
pub fn periods_in(policy: &str, created_revision: u64, year: u16, month: u8, day: Option<u8>) -> Bytes {
    of_creation(Kind::Period, policy, created_revision, &[&year.to_be_bytes(), &[month], day.as_slice()])
}

/// The parts of a [`period`].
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

pub fn period_of_key(policy: &str, created_revision: u64, key: &str, epoch: u64) -> Bytes {
    on_key(Kind::PeriodOfKey, (policy, created_revision), key, &epoch.to_be_bytes())
}

/// Returns the epoch at the end of a [`period_of_key`].
pub fn parse_epoch(row: &[u8]) -> Option<u64> {
    row.last_chunk().copied().map(u64::from_be_bytes)
}

/// The prefix of each [`period_of_key`] of this key.
pub fn periods_of_key(policy: &str, created_revision: u64, key: &str) -> Bytes {
    on_key(Kind::PeriodOfKey, (policy, created_revision), key, &[])
}

pub fn credits_id(policy: &str, created_revision: u64, key: &str, id: &str) -> Bytes {
    on_key(Kind::CreditsId, (policy, created_revision), key, id.as_bytes())
}

fn on_key(kind: Kind, (policy, created_revision): (&str, u64), key: &str, rest: &[u8]) -> Bytes {
    let len = u32::try_from(key.len()).expect("a log entry is far smaller than 4 GiB");
    of_creation(kind, policy, created_revision, &[&len.to_be_bytes(), key.as_bytes(), rest])
}

pub fn due_period(date_ms: u64, row: &[u8]) -> Bytes {
    [&Kind::DuePeriod.prefix()[..], &date_ms.to_be_bytes(), row].concat().into()
}

pub fn parse_due_period(filed: &Bytes) -> Option<(u64, Bytes)> {
    let date_ms = u64::from_be_bytes(filed.get(1..1 + DUE_LEN)?.try_into().ok()?);
    Some((date_ms, filed.slice(1 + DUE_LEN..)))
}

pub fn review(policy: &str) -> Bytes {
    named(Kind::Review, policy)
}

/// From format 6 on. No name of a policy has a slash.
pub fn review_of_deleted(policy: &str, created_revision: u64) -> Bytes {
    review(&format!("{policy}/{created_revision}"))
}

/// Returns the name in a [`review`], and the revision that has created the policy if it is deleted.
pub fn parse_review(row: &[u8]) -> Option<(&str, Option<u64>)> {
    let name = str::from_utf8(row.get(1..)?).ok()?;
    Some(name.split_once('/').map_or((name, None), |(policy, created)| (policy, created.parse().ok())))
}

pub fn zone(name: &str) -> Bytes {
    named(Kind::Zone, name)
}
