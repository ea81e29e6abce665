//! Durations in forms, like `15min`.

use jiff::{Span, SpanRelativeTo};
use onceward_core::limits::bounds::{BAN_MS_MAX, BAN_MS_MIN};
use onceward_http::{json::truncate_for_error, problem::Problem};

/// Parses a duration into milliseconds. It must have a unit, because a bare number would be ambiguous.
fn parse_ms(text: &str) -> Option<u64> {
    let length = text.trim().parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    length.as_millis().try_into().ok()
}

pub fn parse_ban_duration(text: &str) -> Result<u64, Problem> {
    const _: () = assert!(BAN_MS_MIN == 1_000 && BAN_MS_MAX == 31_536_000_000);
    parse_ms(text).filter(|ms| (BAN_MS_MIN..=BAN_MS_MAX).contains(ms)).ok_or_else(|| {
        Problem::invalid(format!(
            "a ban lasts from 1s to 365d: enter it like 15min, 2h or 7d, not {:?}",
            truncate_for_error(text)
        ))
    })
}

/// Writes a duration in the largest unit that keeps it exact.
pub fn format_ms(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")];
    let (unit_ms, unit) = units.into_iter().find(|(unit_ms, _)| ms.is_multiple_of(*unit_ms)).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_duration_requires_a_unit_and_round_trips() {
        for text in ["15min", " 15 min ", "15 minutes", "15m", "900s", "0.25h", "14min 60s"] {
            assert_eq!(parse_ban_duration(text).ok(), Some(900_000), "{text}");
        }
        for wrong in ["", "900000", "15", "-1h", "1h ago", "1 month", "500ms", "366d", "soon"] {
            assert!(parse_ban_duration(wrong).is_err(), "{wrong}");
        }
        for ms in [BAN_MS_MIN, 1_001, 900_000, 5_400_000, BAN_MS_MAX - 1, BAN_MS_MAX] {
            assert_eq!(parse_ms(&format_ms(ms)), Some(ms));
        }
        assert_eq!(format_ms(900_000), "15min");
    }
}
