//! Durations and instants as people type them.

use jiff::{SignedDuration, Timestamp, civil::Date, tz::TimeZone};

/// Reads a duration like `90s` or `2h` as milliseconds. A number alone means seconds, as in the other commands.
pub fn duration_ms(text: &str) -> Result<u64, String> {
    let (number, unit) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len()));
    let unit_ms = match unit.trim() {
        "ms" => Some(1),
        "" | "s" => Some(1_000),
        "m" | "min" => Some(60_000),
        "h" => Some(3_600_000),
        "d" => Some(86_400_000),
        _ => None,
    };
    let ms = unit_ms.and_then(|unit_ms| number.parse::<u64>().ok()?.checked_mul(unit_ms));
    ms.ok_or_else(|| "it must be a whole number with a unit, like 500ms, 60s, 15min, 2h or 7d".to_owned())
}

/// Reads an instant of RFC 3339, a date in UTC, or how long ago it was.
pub fn past(text: &str) -> Result<Timestamp, String> {
    // A number alone may be a year or a Unix time, and a time of day without an offset may be in any zone.
    let ago = || {
        let ms = duration_ms(text).ok().filter(|_| text.parse::<u64>().is_err())?;
        Timestamp::now().checked_sub(SignedDuration::from_millis(ms.try_into().ok()?)).ok()
    };
    let midnight = || {
        let date = text.parse::<Date>().ok().filter(|date| date.to_string() == text)?;
        TimeZone::UTC.to_timestamp(date.into()).ok()
    };
    let instant = text.parse().ok().or_else(midnight).or_else(ago);
    instant.ok_or_else(|| "it must be like 2h (ago), 2026-12-24 (in UTC) or 2026-12-24T18:00:00+01:00".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_that_could_mean_two_things_is_refused() {
        let read = ["500ms", "60", "60s", "15 min", "2h", "7d"].map(|text| duration_ms(text).unwrap());
        assert_eq!(read, [500, 60_000, 60_000, 900_000, 7_200_000, 604_800_000]);
        for wrong in ["", "h", "-1s", "1.5h", "1month", "99999999999999999d"] {
            assert!(duration_ms(wrong).is_err(), "{wrong}");
        }
        for text in ["2026-12-24", "2026-12-24T01:00:00+01:00"] {
            assert_eq!(past(text).unwrap().to_string(), "2026-12-24T00:00:00Z");
        }
        for wrong in ["2026", "20261224", "2026-12-24T18:00", "12/11/2026", "99999999d"] {
            assert!(past(wrong).is_err(), "{wrong}");
        }
    }
}
