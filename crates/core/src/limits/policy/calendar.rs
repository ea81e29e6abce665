//! The periods of calendar quotas. The state machine has no time zone database of its own, because builds may differ in
//! theirs. It gets a zone's offsets from a log entry, and the rest is arithmetic.

use std::fmt;

use jiff::{SignedDuration, Span};
use serde::{Deserialize, Serialize};

use super::{BillingSettings, ParseError, Rate, RateUnit, parse_error::quoted};
use crate::{codec, limits::bounds::DATE_MS_MAX, time::UNIX_EPOCH_UTC};

const DAY_S: i64 = 86_400;
const IN_RANGE: &str = "dates and anchors are far from the year 9999";
/// Periods without an anchor count from Monday, 1 January 2001, at midnight.
const DEFAULT_ANCHOR_S: i64 = 978_307_200;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calendar {
    pub unit: PeriodUnit,
    /// The time zone's name in the IANA database.
    pub time_zone: String,
    /// The percentages of the allowance at which an event is published, from 1 to 100 and in ascending order.
    pub notify_at: Vec<u8>,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub billing: BillingSettings,
}

impl Calendar {
    pub(super) fn monthly_utc() -> Calendar {
        let time_zone = "UTC".to_owned();
        Calendar { unit: PeriodUnit::Month, time_zone, notify_at: Vec::new(), billing: BillingSettings::default() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeriodUnit {
    Day,
    Week,
    Month,
}

/// The instant from which a key's periods count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodAnchor {
    pub wall_ms: u64,
    /// The same instant in the local time of the policy's zone, in seconds since 1970. Periods begin at this date and
    /// time of day.
    pub local_s: i64,
}

/// A time zone's offsets from UTC in seconds, for about a year before and after the shard's date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneOffsets {
    pub name: String,
    pub first_offset_s: i32,
    /// Each change is a Unix time in seconds, and the offset from then on.
    pub changes: Vec<(i64, i32)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// The period's index. The period that begins at the anchor has the number 0.
    pub number: i64,
    pub start_ms: u64,
    pub end_ms: u64,
}

/// A calendar day in a policy's time zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Day {
    pub year: u16,
    pub month: u8,
    pub day: u8,
}

impl Day {
    pub(crate) fn from_local_s(local_s: i64) -> Day {
        let at = UNIX_EPOCH_UTC + SignedDuration::from_secs(local_s.clamp(0, DATE_MS_MAX as i64 / 1_000));
        Day { year: at.year() as u16, month: at.month() as u8, day: at.day() as u8 }
    }
}

impl PeriodUnit {
    /// Parses a quota like `100000/month` or `0/day`. The returned rate has the unit's nominal length, which is 30 days
    /// for a month.
    pub fn parse_quota(text: &str) -> Result<(Rate, PeriodUnit), ParseError> {
        let rate = Rate::parse_with_min(text, 0)?;
        match (rate.every, rate.unit) {
            (1, RateUnit::Day) => Ok((rate, PeriodUnit::Day)),
            (7, RateUnit::Day) => Ok((rate, PeriodUnit::Week)),
            (30, RateUnit::Day) if text.to_ascii_lowercase().contains("month") => Ok((rate, PeriodUnit::Month)),
            _ => Err(ParseError(format!(
                "{} is no calendar quota: write it like 1000/day, 5000/week or 100000/month",
                quoted(text)
            ))),
        }
    }

    fn max_days(self) -> i64 {
        match self {
            PeriodUnit::Day => 1,
            PeriodUnit::Week => 7,
            PeriodUnit::Month => 31,
        }
    }

    /// Returns an upper bound on a period's length, which allows for daylight saving changes.
    pub(crate) fn longest_ms(self) -> u64 {
        (self.max_days() as u64 * 24 + 2) * 3_600_000
    }

    /// Returns how many periods cover thirteen months: a year, and a month to write its invoices.
    pub fn periods_kept_by_default(self) -> u16 {
        match self {
            PeriodUnit::Day => 397,
            PeriodUnit::Week => 57,
            PeriodUnit::Month => 13,
        }
    }

    /// Returns the period that contains this instant.
    pub fn period_containing(self, zone: &ZoneOffsets, anchor: Option<PeriodAnchor>, wall_ms: u64) -> Period {
        let now_s = (wall_ms.min(DATE_MS_MAX) / 1_000) as i64;
        self.period_by_number(
            zone,
            anchor,
            self.search_period_number(anchor, now_s, |local_s| zone.local_to_unix_s(local_s)),
        )
    }

    pub(crate) fn period_by_number(self, zone: &ZoneOffsets, anchor: Option<PeriodAnchor>, number: i64) -> Period {
        let ms = |number| zone.local_to_unix_s(self.local_start_s(anchor, number)).max(0) as u64 * 1_000;
        Period { number, start_ms: ms(number), end_ms: ms(number + 1) }
    }

    /// Clamps a period number to the years 1970 to 8999. A damaged row may have any number.
    pub(crate) fn clamp_to_valid_range(self, anchor: Option<PeriodAnchor>, number: i64) -> i64 {
        number.clamp(self.period_number_at(anchor, i64::MIN), self.period_number_at(anchor, i64::MAX))
    }

    pub(crate) fn last_day(self, anchor: Option<PeriodAnchor>, number: i64) -> Day {
        Day::from_local_s(self.local_start_s(anchor, self.clamp_to_valid_range(anchor, number) + 1) - 1)
    }

    /// Returns the number of the period that contains this local time.
    pub(crate) fn period_number_at(self, anchor: Option<PeriodAnchor>, local_s: i64) -> i64 {
        self.search_period_number(anchor, local_s.clamp(-DAY_S, DATE_MS_MAX as i64 / 1_000 + DAY_S), |local_s| local_s)
    }

    /// Returns the number of the last period whose start, after `convert`, is not later than `now_s`.
    fn search_period_number(self, anchor: Option<PeriodAnchor>, now_s: i64, convert: impl Fn(i64) -> i64) -> i64 {
        let start_s = |number| convert(self.local_start_s(anchor, number));
        let average_s = if self == PeriodUnit::Month { 2_629_746 } else { self.max_days() * DAY_S };
        let mut number = (now_s - self.local_start_s(anchor, 0)).div_euclid(average_s);
        while start_s(number) > now_s {
            number -= 1;
        }
        while start_s(number + 1) <= now_s {
            number += 1;
        }
        number
    }

    /// Returns the local time at which a period starts. It is always computed from the anchor, so an anchor on the 31st
    /// returns to the 31st after a shorter month.
    fn local_start_s(self, anchor: Option<PeriodAnchor>, number: i64) -> i64 {
        let anchor_s = anchor.map_or(DEFAULT_ANCHOR_S, |it| it.local_s.clamp(-DAY_S, DATE_MS_MAX as i64 / 1_000));
        if self != PeriodUnit::Month {
            return anchor_s + number * self.max_days() * DAY_S;
        }
        let anchor = UNIX_EPOCH_UTC + SignedDuration::from_secs(anchor_s);
        // In a month that lacks the anchor's day, jiff takes the last day.
        let start = anchor.checked_add(Span::new().months(number)).expect(IN_RANGE);
        start.duration_since(UNIX_EPOCH_UTC).as_secs()
    }
}

impl fmt::Display for PeriodUnit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PeriodUnit::Day => "day",
            PeriodUnit::Week => "week",
            PeriodUnit::Month => "month",
        })
    }
}

fn clamp_to_valid_range(offset_s: i32) -> i64 {
    i64::from(offset_s).clamp(-DAY_S, DAY_S)
}

impl ZoneOffsets {
    /// Returns a zone whose offset never changes.
    pub(crate) fn fixed(offset_s: i32) -> ZoneOffsets {
        ZoneOffsets { name: String::new(), first_offset_s: offset_s, changes: Vec::new() }
    }

    /// Returns the latest local time that the zone has reached by this instant. It never goes back, even when the
    /// clocks do.
    pub(crate) fn monotonic_local_s(&self, wall_ms: u64) -> i64 {
        let now_s = (wall_ms.min(DATE_MS_MAX) / 1_000) as i64;
        let (mut offset_s, mut reached_s) = (clamp_to_valid_range(self.first_offset_s), i64::MIN);
        for &(at_s, next_s) in self.changes.iter().take_while(|(at_s, _)| *at_s <= now_s) {
            reached_s = reached_s.max(at_s.saturating_add(offset_s - 1));
            offset_s = clamp_to_valid_range(next_s);
        }
        reached_s.max(now_s + offset_s)
    }

    /// Converts a local time to Unix time. A time that occurs twice means the first occurrence, and one that is skipped
    /// is moved forward by the gap.
    fn local_to_unix_s(&self, local_s: i64) -> i64 {
        let mut offset_s = clamp_to_valid_range(self.first_offset_s);
        for &(at_s, next_s) in &self.changes {
            if local_s < at_s.saturating_add(offset_s.max(clamp_to_valid_range(next_s))) {
                break;
            }
            offset_s = clamp_to_valid_range(next_s);
        }
        local_s - offset_s
    }
}
