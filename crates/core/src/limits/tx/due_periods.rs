//! Reads the index of due periods, and remembers how far the [closer](super::period_closer) has come.
//!
//! The index is sorted by date, and then by policy. The entries of one policy and one date are a *group*. The groups
//! that are due take turns, so that a policy with a million keys doesn't delay the invoices of another.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    codec::{
        self,
        keys::{self, Kind},
    },
    limits::{bounds::CLOSING_TURNS_MAX, counter::ShardDate},
    rows::{ReadRows, RowsError, Table, corruption_error, read},
    time::ShardTime,
};

/// An entry's key, its due date, and the key of its period's row.
type DuePeriod = (Bytes, u64, Bytes);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PeriodCloser {
    /// The time at which the closer is scheduled in the expiry table.
    pub(super) due: ShardTime,
    /// The scan's cursor: up to this key, the index has only entries of the groups that take turns. It saves scanning
    /// over the tombstones of deleted entries.
    pub(super) after: Bytes,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub(super) backlog: ClosingBacklog,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClosingBacklog {
    /// A cursor within each group that takes turns. The first one is next.
    pub(super) turns: Vec<Bytes>,
    /// The cursor of the scan that follows a lower `keep_periods`.
    pub(super) trimmed_until: Option<Bytes>,
}

impl PeriodCloser {
    /// Moves past the first due entries, and returns them.
    pub(super) fn take_in_order(
        &mut self,
        rows: &dyn ReadRows,
        date_ms: u64,
        size: usize,
    ) -> Result<Vec<DuePeriod>, RowsError> {
        let mut batch = due_periods_after(rows, &Kind::DuePeriod.prefix(), &self.after, size)?;
        batch.retain(|(_, due_ms, _)| *due_ms <= date_ms);
        if let Some((last, ..)) = batch.last() {
            self.after = last.clone();
        }
        Ok(batch)
    }

    /// Moves past an equal share of each due group's entries, and returns them.
    pub(super) fn take_in_turns(
        &mut self,
        rows: &dyn ReadRows,
        date_ms: u64,
        size: usize,
    ) -> Result<Vec<DuePeriod>, RowsError> {
        // The date may have been set back.
        for cursor in self.backlog.turns.extract_if(.., |cursor| due_ms_of(cursor) > date_ms) {
            self.after = cursor.min(self.after.clone());
        }
        let mut batch = Vec::new();
        while batch.len() < size && self.add_due_groups(rows, date_ms)? {
            let turns = &mut self.backlog.turns;
            let share = (size / turns.len()).clamp(1, size - batch.len());
            let cursor = turns.remove(0);
            let found = due_periods_after(rows, &group_of(&cursor)?, &cursor, share)?;
            turns.extend(found.get(share - 1).map(|(last, ..)| last.clone()));
            batch.extend(found);
        }
        Ok(batch)
    }

    /// Lets further due groups take turns. Returns whether any group does.
    fn add_due_groups(&mut self, rows: &dyn ReadRows, date_ms: u64) -> Result<bool, RowsError> {
        let turns = &mut self.backlog.turns;
        while turns.len() < CLOSING_TURNS_MAX
            && let Some((first, due_ms, _)) = due_periods_after(rows, &Kind::DuePeriod.prefix(), &self.after, 1)?.pop()
            && due_ms <= date_ms
        {
            let (group, cursor) = (group_of(&first)?, cursor_before_key(&first));
            match turns.iter_mut().find(|known| known.starts_with(&group)) {
                Some(known) => *known = cursor.min(known.clone()),
                None => turns.push(cursor),
            }
            // The revision that created the policy follows, and then a day, whose month is below 255.
            self.after = [&group[..], &[u8::MAX; 11]].concat().into();
        }
        Ok(!turns.is_empty())
    }
}

/// Returns the date up to which the due periods of this policy, or of all, have been closed or removed. It is in the past
/// while the closer lags.
pub(crate) fn closed_until_ms(rows: &dyn ReadRows, policy: Option<&str>) -> Result<u64, RowsError> {
    let Some(PeriodCloser { after, backlog, .. }) = read(rows, &keys::CLOSER)? else { return Ok(u64::MAX) };
    let next = due_periods_after(rows, &Kind::DuePeriod.prefix(), &after, 1)?.pop().map(|(_, due_ms, _)| due_ms);
    let turns = backlog.turns.iter().filter_map(keys::parse_due_period);
    let own = turns.filter(|(_, row)| policy.is_none() || keys::parse_generation_policy(row) == policy);
    Ok(own.map(|(due_ms, _)| due_ms).chain(next).min().unwrap_or(u64::MAX))
}

/// Returns how long the oldest due period has been waiting for the closer.
pub fn closing_lag_ms(rows: &dyn ReadRows, now: ShardTime) -> Result<u64, RowsError> {
    Ok(ShardDate::load(rows)?.map_or(0, |date| date.now_ms(now)).saturating_sub(closed_until_ms(rows, None)?))
}

pub(super) fn due_periods_after(
    rows: &dyn ReadRows,
    prefix: &[u8],
    after: &[u8],
    limit: usize,
) -> Result<Vec<DuePeriod>, RowsError> {
    let parse = |(scheduled, _): (Bytes, Bytes)| match keys::parse_due_period(&scheduled) {
        Some((due_ms, row)) => Ok((scheduled, due_ms, row)),
        None => Err(corruption_error(Table::State, &scheduled, "has no date")),
    };
    rows.scan(Table::State, prefix, Some(after), limit)?.into_iter().map(parse).collect()
}

pub(super) fn cursor_before_key(row: &Bytes) -> Bytes {
    row.slice(..row.len() - 1)
}

fn due_ms_of(cursor: &Bytes) -> u64 {
    keys::parse_due_period(cursor).map_or(0, |(due_ms, _)| due_ms)
}

/// Returns the prefix of the group in which an entry or a cursor is.
fn group_of(entry: &Bytes) -> Result<Bytes, RowsError> {
    let group = keys::parse_due_period(entry).and_then(|(due_ms, row)| {
        Some(keys::due_period(
            due_ms,
            &keys::all_generations_prefix(Kind::Period, keys::parse_generation_policy(&row)?),
        ))
    });
    group.ok_or_else(|| corruption_error(Table::State, entry, "names no policy"))
}
