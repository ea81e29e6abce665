//! Parses the durations and instants that users type.

use jiff::{SignedDuration, Timestamp, civil::Date, tz::TimeZone};
use onceward_duration::parse_duration;

/// Returns the parser of an option that takes a duration from `least` to `most`, as milliseconds. A bare number means
/// seconds.
pub fn bounded_duration_parser(
    least: &'static str,
    most: &'static str,
) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let is_bare = !text.contains(char::is_alphabetic);
        let ms = parse_duration(&format!("{text}{}", if is_bare { "s" } else { "" }));
        let ms = ms.ok_or("it must be a number with a unit, like 500ms, 60s, 15min, 1.5h or 7d")?;
        if (parse_duration(least)..=parse_duration(most)).contains(&Some(ms)) {
            return Ok(ms);
        }
        let hint = if is_bare { ", and a number without a unit means seconds" } else { "" };
        Err(format!("it must be from {least} to {most}{hint}"))
    }
}

/// Parses an RFC 3339 instant, a date in UTC, or a duration that means "that long ago".
pub fn parse_past_instant(text: &str) -> Result<Timestamp, String> {
    // Reject ambiguous input. A bare number could be a year or a Unix time, and a time without an offset could be in
    // any zone.
    let ago = || {
        // `18:00:00` is a duration for the parser, but a time of day for the user.
        let ms = parse_duration(text).filter(|_| text.contains(char::is_alphabetic))?;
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
    fn ambiguous_times_are_rejected() {
        let parse = bounded_duration_parser("1ms", "7d");
        let read = ["500ms", "60", "60s", "15 min", "2h", "7d"].map(|text| parse(text).unwrap());
        assert_eq!(read, [500, 60_000, 60_000, 900_000, 7_200_000, 604_800_000]);
        for wrong in ["", "h", "-1s", "1,5h", "1month", "99999999999999999d"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
        for text in ["2026-12-24", "2026-12-24T01:00:00+01:00"] {
            assert_eq!(parse_past_instant(text).unwrap().to_string(), "2026-12-24T00:00:00Z");
        }
        for wrong in ["2026", "20261224", "2026-12-24T18:00", "12/11/2026", "18:00:00", "99999999d"] {
            assert!(parse_past_instant(wrong).is_err(), "{wrong}");
        }
    }
}
