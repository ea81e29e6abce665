//! Reads and writes durations for people, in the same way on the command line, in pages and in errors. All are in
//! milliseconds, and a day has 24 hours.

use jiff::{
    Span, SpanRelativeTo,
    fmt::friendly::{Designator, Spacing, SpanPrinter},
};

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// Nearly the most days that a [`Span`] holds. A longer duration is written as this one.
const DAYS_MAX: u64 = 7_000_000;

static PRINTER: SpanPrinter =
    SpanPrinter::new().designator(Designator::Verbose).spacing(Spacing::BetweenUnitsAndDesignators);

/// Parses a duration like `90s`, `1.5 h` or `1 day 6 hours`. It must have a unit.
pub fn parse_duration(text: &str) -> Option<u64> {
    // `1,500s` could be a second and a half, or 25 minutes.
    if text.contains(',') {
        return None;
    }
    let length = text.trim().parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    length.as_millis().try_into().ok()
}

/// Formats a duration like `1 hour 30 minutes`, which [`parse_duration`] reads back.
pub fn format_exact_duration(ms: u64) -> String {
    let ms = ms.min(DAYS_MAX * DAY);
    let [days, hours, minutes, seconds, ms] =
        [ms / DAY, ms % DAY / HOUR, ms % HOUR / MINUTE, ms % MINUTE / SECOND, ms % SECOND].map(u64::cast_signed);
    PRINTER.span_to_string(&Span::new().days(days).hours(hours).minutes(minutes).seconds(seconds).milliseconds(ms))
}

/// Formats a duration with at most two units. It rounds up, so that nobody who waits that long retries too early.
pub fn format_duration(ms: u64) -> String {
    let unit = [DAY, HOUR, MINUTE].into_iter().find(|unit| ms >= 10 * unit);
    let unit = unit.unwrap_or(if ms >= SECOND { SECOND } else { 1 });
    format_exact_duration(ms.div_ceil(unit).saturating_mul(unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_needs_a_unit_and_must_be_unambiguous() {
        for text in ["15min", " 15 min ", "15 minutes", "15m", "900s", "0.25h", "14min 60s", "900000ms"] {
            assert_eq!(parse_duration(text), Some(900_000), "{text}");
        }
        for wrong in ["", "h", "15", "-1h", "1h ago", "1,5h", "1 month", "99999999999999999d", "soon"] {
            assert_eq!(parse_duration(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn exact_text_reads_back_and_rounded_text_is_never_shorter() {
        for ms in (0..40).map(|power| 2_u64.pow(power)).flat_map(|ms| [ms - 1, ms, ms / SECOND * SECOND]) {
            assert_eq!(parse_duration(&format_exact_duration(ms)), Some(ms));
            let text = format_duration(ms);
            assert!((ms..=ms + (ms / 10).max(SECOND)).contains(&parse_duration(&text).unwrap()), "{ms}: {text}");
            assert!(text.split(' ').count() <= 4, "{text}");
        }
        assert_eq!(
            [0, 250, 1_001, 60_000, 899_000, 86_399_000, 441_529_463, u64::MAX].map(format_duration).join(", "),
            "0 seconds, 250 milliseconds, 2 seconds, 1 minute, 15 minutes, 1 day, 5 days 3 hours, 7000000 days"
        );
    }
}
