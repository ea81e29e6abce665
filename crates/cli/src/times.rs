//! Parses the durations and instants that users type.

use jiff::{SignedDuration, Timestamp, civil::Date, tz::TimeZone};

/// Parses a duration like `90s`, `1.5 h` or `3 days` into milliseconds. A bare number means seconds.
fn parse_duration_ms(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit_ms = match unit {
        "ms" => 1,
        "" | "s" => 1_000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        _ => return None,
    };
    let ms = (number.trim().parse::<f64>().ok()? * f64::from(unit_ms)).round();
    (0.0..1e15).contains(&ms).then_some(ms as u64)
}

/// Returns the parser of an option that takes a duration from `least` to `most`, as milliseconds.
pub fn bounded_duration_parser(
    least: &'static str,
    most: &'static str,
) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let ms = parse_duration_ms(text).ok_or("it must be a number with a unit, like 500ms, 60s, 15min, 2h or 7d")?;
        if (parse_duration_ms(least)..=parse_duration_ms(most)).contains(&Some(ms)) {
            return Ok(ms);
        }
        let hint = if text.contains(char::is_alphabetic) { "" } else { ", and a number without a unit means seconds" };
        Err(format!("it must be from {least} to {most}{hint}"))
    }
}

/// Parses an RFC 3339 instant, a date in UTC, or a duration that means "that long ago".
pub fn parse_past_instant(text: &str) -> Result<Timestamp, String> {
    // Reject ambiguous input. A bare number could be a year or a Unix time, and a time without an offset could be in
    // any zone.
    let ago = || {
        let ms = parse_duration_ms(text).filter(|_| text.contains(char::is_alphabetic))?;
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
    fn printed_durations_parse_back_to_the_same_value() {
        for ms in [850, 5_200, 11_000, 720_000, 10_800_000, 259_200_000] {
            assert_eq!(parse_duration_ms(&crate::output::format_duration(ms)), Some(ms));
        }
    }

    #[test]
    fn ambiguous_times_are_rejected() {
        let read = ["500ms", "60", "60s", "15 min", "2h", "7d"].map(|text| parse_duration_ms(text).unwrap());
        assert_eq!(read, [500, 60_000, 60_000, 900_000, 7_200_000, 604_800_000]);
        for wrong in ["", "h", "-1s", "1,5h", "1month", "99999999999999999d"] {
            assert_eq!(parse_duration_ms(wrong), None, "{wrong}");
        }
        for text in ["2026-12-24", "2026-12-24T01:00:00+01:00"] {
            assert_eq!(parse_past_instant(text).unwrap().to_string(), "2026-12-24T00:00:00Z");
        }
        for wrong in ["2026", "20261224", "2026-12-24T18:00", "12/11/2026", "99999999d"] {
            assert!(parse_past_instant(wrong).is_err(), "{wrong}");
        }
    }
}
