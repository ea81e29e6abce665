//! Reads what keys were charged in the periods of a quota.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    codec::keys::{self, PeriodKey},
    limits::{
        bounds::PERIODS_MAX,
        counter::{Counter, KeyWithPolicy, PeriodTally, ShardDate},
        policy::{Day, PolicyChain, ZoneOffsets},
        results::PeriodCharges,
        tx::{CalendarSpan, LimitsView, closed_until_ms, read_chain, read_deleted_chains, read_leader_history},
    },
    placement::ShardIdAndCount,
    rows::{ReadRows, RowsError, Table, corruption_error, decode, read, read_clock},
    time::ShardTime,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodsQuery {
    pub policy: String,
    /// The minimum revision of the policy. A shard that doesn't have it yet returns no page.
    pub revision: u64,
    pub which: PeriodSelector,
    /// The cursor: the `next` of the previous page.
    pub after: Option<Bytes>,
    pub limit: u32,
    /// The revision that created the policy, which can also select a deleted one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_revision: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeriodSelector {
    /// The periods of one key, newest first.
    OfKey(String),
    /// The periods of all keys whose last day is in this month, or is this day.
    EndingIn { year: u16, month: u8, day: Option<u8> },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodsPage {
    pub periods: Vec<ListedPeriod>,
    pub next: Option<Bytes>,
    /// Whether the list is final: the month or the day is over, no further period will be listed under it, and none is
    /// lost.
    pub is_complete: bool,
    /// Whether some periods of the month or the day may no longer be stored.
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub has_lost: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedPeriod {
    pub key: String,
    pub count: PeriodCharges,
    pub is_final: bool,
}

/// The state of one [`PeriodsQuery`] while it reads a quota's periods.
struct PeriodsReader<'a> {
    query: &'a PeriodsQuery,
    view: LimitsView<'a>,
    chain: Arc<PolicyChain>,
    is_deleted: bool,
    date_ms: u64,
    limit: usize,
}

impl PeriodsQuery {
    /// Returns one page of periods as of `now`, or as of the last applied entry if that is later.
    pub fn answer(&self, rows: &dyn ReadRows, now: ShardTime) -> Result<Option<PeriodsPage>, RowsError> {
        let is_meant = |chain: &Arc<PolicyChain>| self.created_revision.is_none_or(|it| it == chain.created_revision);
        let live = read_chain(rows, &self.policy)?.filter(is_meant);
        let is_deleted = live.is_none();
        let chain = match live {
            None if self.created_revision.is_some() => {
                read_deleted_chains(rows, &self.policy)?.into_iter().find(is_meant)
            }
            live => live,
        };
        let Some(chain) = chain.filter(|chain| chain.revision() >= self.revision) else { return Ok(None) };
        let (now, leader_history) = (now.max(read_clock(rows)?), &read_leader_history(rows)?);
        let view = LimitsView {
            rows,
            now,
            shard_and_count: ShardIdAndCount::default(),
            leader_history,
            held: &BTreeMap::new(),
            memory: None,
        };
        let date_ms = ShardDate::load(rows)?.map_or(0, |date| date.now_ms(now));
        let limit = (self.limit as usize).clamp(1, PERIODS_MAX);
        let reader = PeriodsReader { query: self, view, chain, is_deleted, date_ms, limit };
        Ok(Some(match self.which {
            PeriodSelector::OfKey(ref key) => reader.list_for_key(key)?,
            PeriodSelector::EndingIn { year, month, day } => reader.list_ending_in(year, month, day)?,
        }))
    }
}

impl PeriodsReader<'_> {
    fn key_with_policy<'s>(&'s self, key: &'s str) -> KeyWithPolicy<'s> {
        KeyWithPolicy { chain: Arc::clone(&self.chain), policy: &self.query.policy, key }
    }

    fn tallies(&self, key: &str) -> Result<Vec<PeriodTally>, RowsError> {
        Ok(match self.view.counter(&self.key_with_policy(key))?.value {
            Counter::Quota(quota) => quota.accounting.tallies,
            Counter::Bucket(_) | Counter::Slots(_) => Vec::new(),
        })
    }

    /// Returns whether a period is still within the policy's retention. Its row may be removed only later.
    fn is_within_retention(&self, period: &ListedPeriod) -> bool {
        !period.is_final || period.count.kept_until_ms(self.chain.spec().keep_periods()) > self.date_ms
    }

    fn list_for_key(&self, key: &str) -> Result<PeriodsPage, RowsError> {
        let (key_with_policy, rows) = (self.key_with_policy(key), self.view.rows);
        let before = self.query.after.as_deref().and_then(keys::parse_epoch).unwrap_or(u64::MAX);
        let listed = |count, is_final| ListedPeriod { key: key.to_owned(), count, is_final };
        let open = self.tallies(key)?.into_iter().filter(|tally| tally.first_epoch < before);
        let mut found: Vec<_> = open.map(|tally| (tally.first_epoch, listed(tally.count(), false))).collect();
        let prefix = keys::periods_by_key_prefix(key_with_policy.policy, key_with_policy.chain.created_revision, key);
        let end = keys::period_by_key(key_with_policy.policy, key_with_policy.chain.created_revision, key, before);
        for (row, last_day) in rows.scan_back(Table::State, &prefix, Some(&end), self.limit + 1)? {
            let lost = || corruption_error(Table::State, &row, "names no final period");
            let epoch = keys::parse_epoch(&row).ok_or_else(lost)?;
            let count: Option<Option<PeriodCharges>> =
                read(rows, &key_with_policy.period_row_key(decode(&row, &last_day)?, epoch))?;
            found.push((epoch, listed(count.flatten().ok_or_else(lost)?, true)));
        }
        found.sort_unstable_by_key(|(epoch, _)| Reverse(*epoch));
        let next = found.get(self.limit).map(|_| Bytes::copy_from_slice(&found[self.limit - 1].0.to_be_bytes()));
        let periods =
            found.into_iter().take(self.limit).map(|(_, period)| period).filter(|it| self.is_within_retention(it));
        Ok(PeriodsPage { periods: periods.collect(), next, ..PeriodsPage::default() })
    }

    fn list_ending_in(&self, year: u16, month: u8, day: Option<u8>) -> Result<PeriodsPage, RowsError> {
        let (rows, policy) = (self.view.rows, &self.query.policy);
        let prefix = keys::periods_ending_in_prefix(policy, self.chain.created_revision, year, month, day);
        let after = self.query.after.as_ref().map(|rest| [&prefix[..], rest].concat());
        let found = rows.scan(Table::State, &prefix, after.as_deref(), self.limit + 1)?;
        let (mut periods, mut has_lost) = (Vec::new(), false);
        for (row, value) in found.iter().take(self.limit) {
            let PeriodKey { key, epoch, .. } =
                keys::parse_period(row).ok_or_else(|| corruption_error(Table::State, row, "not a period's key"))?;
            let (count, is_final) = match decode(row, value)? {
                Some(count) => (Some(count), true),
                None => (self.tallies(key)?.iter().find(|it| it.first_epoch == epoch).map(PeriodTally::count), false),
            };
            let period = count.map(|count| ListedPeriod { key: key.to_owned(), count, is_final });
            let kept = period.filter(|period| self.is_within_retention(period));
            // An open period's row without a tally also counts as lost.
            has_lost |= kept.is_none();
            periods.extend(kept);
        }
        let zone =
            self.chain.spec().kind.calendar().map(|it| read::<ZoneOffsets>(rows, &keys::time_zone(&it.time_zone)));
        let (losses, span) = (self.view.period_losses(policy, &self.chain)?, CalendarSpan { year, month, day });
        has_lost |= if self.chain.spec().keep_periods() > 0 { losses.has_lost(span) } else { losses.overlaps(span) };
        // Closing a period may start later ones that pay its debt, so a list can only be complete up to the closer's
        // progress.
        let date_ms = self.date_ms.min(closed_until_ms(rows, Some(policy))?);
        let today = zone.transpose()?.flatten().map(|zone| Day::from_local_s(zone.monotonic_local_s(date_ms)));
        let is_over = today.is_some_and(|today| today > Day { year, month, day: day.unwrap_or(u8::MAX) });
        let review = match self.is_deleted {
            true => keys::deleted_quota_refresh_scan(policy, self.chain.created_revision),
            false => keys::quota_refresh_scan(policy),
        };
        let is_complete = is_over && !has_lost && rows.get(Table::State, &review)?.is_none();
        let next = found.get(self.limit).map(|_| found[self.limit - 1].0.slice(prefix.len()..));
        let has_lost = has_lost && !self.view.has_inexact_billing()?;
        Ok(PeriodsPage { periods, next, is_complete, has_lost })
    }
}
