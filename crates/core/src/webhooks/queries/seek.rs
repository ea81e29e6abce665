//! Finds the messages or attempts in a time range by binary search, so that a list doesn't read the whole history.
//!
//! Rows are sorted by their ids, which begin with the shard clock. Users query by wall-clock time, which is nearly in
//! the same order. So a search returns a range of ids that is slightly too wide, and the caller still filters each row.

use std::ops::Range;

use bytes::Bytes;

use super::query::MessageFilter;
use crate::{
    codec::keys::{self, Kind},
    id::{AppId, DeliveryAttemptId, Id},
    rows::{ReadRows, RowsError, Table, decode, read, read_clock},
    time::ShardTime,
    webhooks::{
        deliveries::dispatch::EndpointKey,
        rows::{AttemptRow, MessageRow},
    },
};

/// The assumed maximum skew between the wall clocks of the nodes that timestamp messages.
pub(crate) const CLOCK_SKEW_MS_MAX: u64 = 60_000;
/// The maximum time from the start of an attempt to its end, when it gets its id. With OAuth, it makes up to four
/// requests, and each may take two minutes.
const ATTEMPT_MS_MAX: u64 = 4 * 120_000;

pub(crate) const ALL_IDS: Range<Id> = Id::ZERO..Id::MAX;

/// Returns a range of ids that includes all messages in the filter's time range.
pub(crate) fn message_id_range(
    rows: &dyn ReadRows,
    app: AppId,
    filter: &MessageFilter,
) -> Result<Range<Id>, RowsError> {
    let time = (filter.after_wall_ms, filter.before_wall_ms);
    id_range_for_time(rows, &keys::app_rows_prefix(Kind::Message, app), time, |key, value| {
        Ok(Some(decode::<MessageRow>(key, value)?.created_wall_ms))
    })
}

/// Returns a range of ids that includes all attempts that began in the filter's time range.
pub(crate) fn attempt_id_range(
    rows: &dyn ReadRows,
    endpoint: EndpointKey,
    filter: &MessageFilter,
) -> Result<Range<Id>, RowsError> {
    let time = (filter.after_wall_ms, filter.before_wall_ms.map(|ms| ms.saturating_add(ATTEMPT_MS_MAX)));
    id_range_for_time(rows, &keys::endpoint_attempts_prefix(endpoint), time, |key, value| {
        let Some(id) = keys::parse_trailing_id(key) else { return Ok(None) };
        let row = keys::attempt(endpoint.app, decode(key, value)?, DeliveryAttemptId(id));
        let ended_ms = |it: AttemptRow| it.response.started_wall_ms.saturating_add(it.response.duration_ms.into());
        Ok(read(rows, &row)?.map(ended_ms))
    })
}

/// Converts a wall-clock time range into a range of ids that covers it. A row whose time is unknown is kept inside the
/// range.
fn id_range_for_time(
    rows: &dyn ReadRows,
    prefix: &[u8],
    (after_ms, before_ms): (Option<u64>, Option<u64>),
    time_of: impl Fn(&[u8], &Bytes) -> Result<Option<u64>, RowsError>,
) -> Result<Range<Id>, RowsError> {
    let first_since = |wall_ms: u64, if_unknown: bool| {
        let is_before = |key: &[u8], value: &Bytes| Ok(time_of(key, value)?.map_or(if_unknown, |ms| ms < wall_ms));
        partition_point(rows, prefix, read_clock(rows)?.plus_us(1), is_before).map(Id::lower_bound_at)
    };
    let start = after_ms.map(|ms| first_since(ms.saturating_sub(CLOCK_SKEW_MS_MAX), false)).transpose()?;
    let end = before_ms.map(|ms| first_since(ms.saturating_add(CLOCK_SKEW_MS_MAX), true)).transpose()?;
    Ok(start.unwrap_or(ALL_IDS.start)..end.unwrap_or(ALL_IDS.end))
}

/// Binary-searches for the earliest time, up to `end`, from which no row satisfies `is_before`. The keys must have an
/// id after the prefix.
pub(crate) fn partition_point(
    rows: &(impl ReadRows + ?Sized),
    prefix: &[u8],
    end: ShardTime,
    is_before: impl Fn(&[u8], &Bytes) -> Result<bool, RowsError>,
) -> Result<ShardTime, RowsError> {
    let (mut from, mut to) = (0, end.0);
    while from < to {
        let middle = from + (to - from) / 2;
        match rows.scan(Table::State, prefix, Some(&[prefix, &middle.to_be_bytes()].concat()), 1)?.pop() {
            Some((key, value)) if is_before(&key, &value)? => from = middle + 1,
            _ => to = middle,
        }
    }
    Ok(ShardTime(from))
}
