//! The periods of a quota in local time, found by counting days.

use onceward_core::limits::PeriodUnit;

const DAY_S: i64 = 86_400;

/// A local time: the year, the month (from 0), the day (from 1) and the second of the day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalTime(pub i64, pub i64, pub i64, pub i64);

#[derive(Debug)]
pub struct Periods {
    unit: PeriodUnit,
    anchor: LocalTime,
    number: i64,
}

fn days_of(year: i64, month: i64) -> i64 {
    let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    [31, 28 + i64::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31][month as usize]
}

impl LocalTime {
    pub fn seconds(self) -> i64 {
        let LocalTime(year, month, day, second) = self;
        let years: i64 = (1970..year).map(|year| 337 + days_of(year, 1)).sum();
        let months: i64 = (0..month).map(|month| days_of(year, month)).sum();
        (years + months + day - 1) * DAY_S + second
    }
}

impl Periods {
    /// Without an anchor, periods begin at midnight, on Mondays, and on the first of a month.
    pub fn new(unit: PeriodUnit, anchor: Option<LocalTime>, local_s: i64) -> Periods {
        let mut periods = Periods { unit, anchor: anchor.unwrap_or(LocalTime(2025, 11, 1, 0)), number: 0 };
        while periods.start_s(periods.number) > local_s {
            periods.number -= 1;
        }
        while periods.move_on(local_s) {}
        periods
    }

    /// Begins the next period if the present one has ended, and returns whether it had.
    pub fn move_on(&mut self, local_s: i64) -> bool {
        let has_ended = self.start_s(self.number + 1) <= local_s;
        self.number += i64::from(has_ended);
        has_ended
    }

    pub fn bounds_ms(&self, offset_s: i64) -> (u64, u64) {
        let ms = |number| (self.start_s(number) - offset_s) as u64 * 1_000;
        (ms(self.number), ms(self.number + 1))
    }

    fn start_s(&self, number: i64) -> i64 {
        let LocalTime(year, month, day, second) = self.anchor;
        let start = match self.unit {
            PeriodUnit::Day => LocalTime(year, month, day + number, second),
            PeriodUnit::Week => LocalTime(year, month, day + 7 * number, second),
            PeriodUnit::Month => {
                let (year, month) = (year + (month + number).div_euclid(12), (month + number).rem_euclid(12));
                LocalTime(year, month, day.min(days_of(year, month)), second)
            }
        };
        start.seconds()
    }
}
