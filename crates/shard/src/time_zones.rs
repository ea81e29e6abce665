//! Time zones. The program has its own copy of the IANA database, and doesn't read that of the machine.

use jiff::{SignedDuration, Timestamp, civil::DateTime, tz::TimeZone};
use onceward_core::limits::{PeriodAnchor, ZoneOffsets, bounds::DATE_MS_MAX};

/// How far before and after a given date the UTC offsets of a zone are computed for a shard.
const OFFSETS_RANGE: SignedDuration = SignedDuration::from_hours(400 * 24);

/// Returns the name of a zone in its usual letter case, or `None` if there is no such zone.
pub fn canonical_name(text: &str) -> Option<String> {
    TimeZone::get(text).ok()?.iana_name().map(str::to_owned)
}

/// Parses a quota's anchor: an RFC 3339 timestamp, or a date with an optional time in the given time zone. Fractions of
/// a second are dropped. `UTC` or the offset may follow after a space, as in database exports.
pub fn parse_quota_anchor(text: &str, zone: &str) -> Option<PeriodAnchor> {
    let text = match text.rsplit_once(' ') {
        Some((time, word)) if ["UTC", "GMT", "Z"].contains(&word.to_uppercase().as_str()) => {
            format!("{}Z", time.strip_suffix(" +0000").unwrap_or(time))
        }
        Some((time, offset)) if offset.starts_with(['+', '-']) => format!("{time}{offset}"),
        _ => text.to_owned(),
    };
    let zone = TimeZone::get(zone).ok()?;
    let (instant, local) = match text.parse::<Timestamp>() {
        Ok(instant) => (instant, zone.to_datetime(instant)),
        Err(_) => text.parse::<DateTime>().and_then(|local| Ok((zone.to_timestamp(local)?, local))).ok()?,
    };
    let wall_ms = u64::try_from(instant.as_second()).ok().map(|s| s * 1_000).filter(|ms| *ms <= DATE_MS_MAX)?;
    Some(PeriodAnchor { wall_ms, local_s: TimeZone::UTC.to_timestamp(local).ok()?.as_second() })
}

/// Formats an RFC 3339 timestamp as the local date and time in the given zone.
pub fn format_local_time(instant: &str, zone: &str) -> Option<String> {
    Some(TimeZone::get(zone).ok()?.to_datetime(instant.parse().ok()?).strftime("%F %T").to_string())
}

/// Returns the UTC offsets of a time zone within [`OFFSETS_RANGE`] of `wall_ms`.
pub(crate) fn utc_offsets_around(name: &str, wall_ms: u64) -> Option<ZoneOffsets> {
    let (zone, now) = (TimeZone::get(name).ok()?, Timestamp::from_millisecond(wall_ms.min(DATE_MS_MAX) as i64).ok()?);
    let changes = zone.following(now - OFFSETS_RANGE).take_while(|change| change.timestamp() < now + OFFSETS_RANGE);
    let changes = changes.map(|change| (change.timestamp().as_second(), change.offset().seconds())).collect();
    Some(ZoneOffsets { name: name.to_owned(), first_offset_s: zone.to_offset(now - OFFSETS_RANGE).seconds(), changes })
}

#[cfg(test)]
mod tests {
    use jiff::Span;
    use onceward_core::limits::PeriodUnit;

    use super::*;

    #[test]
    fn anchor_parses_the_timestamp_formats_of_database_exports() {
        for end in ["00:00:00 UTC", "00:00:00.000000 utc", "00:00:00+00", "01:00:00 +0100", "00:00:00 +0000 UTC"] {
            let read = parse_quota_anchor(&format!("2026-03-15 {end}"), "Asia/Tokyo");
            assert_eq!(read.map(|it| it.wall_ms), Some(1_773_532_800_000), "{end}");
        }
        assert_eq!(parse_quota_anchor("2026-03-15 00:00:00 CST", "UTC"), None);
    }

    #[test]
    fn zone_names_and_anchors_are_parsed_in_their_common_spellings() {
        assert_eq!(canonical_name("europe/berlin").as_deref(), Some("Europe/Berlin"));
        assert_eq!(canonical_name("utc").as_deref(), Some("UTC"));
        for wrong in ["", "+01:00", "Berlin", "Etc/Unknown", "../etc/passwd"] {
            assert_eq!(canonical_name(wrong), None, "{wrong}");
        }
        let midnight = parse_quota_anchor("2026-01-31", "Europe/Berlin");
        assert_eq!(midnight, Some(PeriodAnchor { wall_ms: 1_769_814_000_000, local_s: 1_769_817_600 }));
        for text in ["2026-01-30T23:00:00Z", "2026-01-31T00:00:00.250+01:00", "2026-01-31 00:00"] {
            assert_eq!(parse_quota_anchor(text, "Europe/Berlin"), midnight, "{text}");
        }
        for wrong in ["", "31.1.2026", "2026-02-30", "1769814000", "1969-01-01", "9000-06-01"] {
            assert_eq!(parse_quota_anchor(wrong, "UTC"), None, "{wrong}");
        }
    }

    /// These zones change their clocks at midnight, by half an hour, or several times a year.
    #[test]
    fn quota_periods_of_the_state_machine_match_the_time_zone_library() {
        let zones =
            ["UTC", "Europe/Berlin", "America/Santiago", "America/Havana", "Australia/Lord_Howe", "Africa/Casablanca"];
        let anchors = ["2024-01-31", "2024-02-29T02:30", "2030-08-30T23:59:59"];
        let units = [(PeriodUnit::Day, 1, 0), (PeriodUnit::Week, 7, 0), (PeriodUnit::Month, 0, 1)];
        for (name, text, (unit, days, months)) in
            zones.iter().flat_map(|name| anchors.iter().flat_map(move |text| units.map(|unit| (name, text, unit))))
        {
            let start_ms = |number: i64| {
                let local = text.parse::<DateTime>().unwrap() + Span::new().days(days * number).months(months * number);
                local.in_tz(name).unwrap().timestamp().as_millisecond() as u64
            };
            let mut now_ms = 1_767_225_600_000;
            while now_ms < 1_840_000_000_000 {
                let zone = utc_offsets_around(name, now_ms).unwrap();
                let period = unit.period_containing(&zone, parse_quota_anchor(text, name), now_ms);
                assert_eq!((period.start_ms, period.end_ms), (start_ms(period.number), start_ms(period.number + 1)));
                assert!((period.start_ms..period.end_ms).contains(&now_ms), "{name} {text} {unit} {now_ms}");
                assert_eq!(unit.period_containing(&zone, parse_quota_anchor(text, name), period.end_ms - 1), period);
                now_ms = period.end_ms;
            }
        }
    }
}
