//! Tests of parsing and formatting rates.

use onceward_core::limits::{bounds::TOKENS_PER_US_MAX, *};
use proptest::prelude::*;

const UNITS: [RateUnit; 5] = [RateUnit::Millisecond, RateUnit::Second, RateUnit::Minute, RateUnit::Hour, RateUnit::Day];

#[test]
fn each_unit_has_its_fixed_length() {
    let us = |text: &str| text.parse::<Rate>().expect(text).window_us();
    assert_eq!(us("1/ms"), 1_000);
    assert_eq!(us("1/s"), 1_000_000);
    assert_eq!(us("1/min"), 60_000_000);
    assert_eq!(us("1/h"), 3_600_000_000);
    assert_eq!(us("1/d"), 86_400_000_000);
    assert_eq!(us("5000/15min"), 900_000_000);
    assert_eq!(us("1/365d"), 31_536_000_000_000);
}

#[test]
fn rates_parse_from_common_spellings_and_format_canonically() {
    let spellings: &[(&str, &[&str])] = &[
        ("100/min", &["100/minute", "100 per minute", "100/MIN", "100/m", "100r/m", "100 PER Minute", "100/1min"]),
        ("100/min", &[" 100 / min\r\n", "100\u{a0}per\u{a0}minute", "100 requests per minute", "100.0/m"]),
        ("10/s", &["10r/s", "10/sec", "10/second", "10/S", "10 req/s", "010/s", "10persecond"]),
        ("2/3h", &["2 per 3 hours", "2/3hr", "2/3 hour"]),
        ("1000/d", &["1000/day", "1000 per day"]),
        ("500/7d", &["500/7days", "500/week"]),
        ("100/30d", &["100/month"]),
        ("2000/365d", &["2000 per year"]),
        ("1/2s", &["0.5/s", ".5/s", "0.500/s"]),
        ("3/2min", &["1.5/m"]),
        ("5/100ms", &["5 per 100 milliseconds"]),
    ];
    for (written, texts) in spellings {
        for text in *texts {
            assert_eq!(text.parse::<Rate>().expect(text).to_string(), *written, "{text}");
        }
    }
}

#[test]
fn rate_parse_error_suggests_a_valid_spelling() {
    for text in ["1000000000/s", "1000000/ms", "31536000000000000/365d", "1/365d"] {
        assert!(text.parse::<Rate>().is_ok(), "{text}");
    }
    let mistakes: &[(&str, &[&str])] = &[
        ("like 2/s, 100/min", &["", "/", "1", "1/", "/s", "-1/s", "+1/s", "1/1", "1//s", "١/s", "1/fortnight"]),
        ("like 2/s, 100/min", &["1,000/h", "1 000/h", "10k/h", "./s", "1.2.3/s", "1/1.5s", "1e3/s", "per day"]),
        ("out of bounds", &["0/s", "0.0/s", "1/0s", "1000000001/s", "1000001/ms", "1/366d", "1/8761h"]),
        ("out of bounds", &["99999999999999999999/s", "1/99999999999s", "1/4294967295d", "1/2 years", "0.5/year"]),
        ("out of bounds", &["0.00000000000000000001/s", "0.1/9999999999999999999s"]),
        ("min or month", &["100/M", "100 per 5M"]),
        ("1500/h or 1.5/h", &["1.000/h", "100.000/day"]),
        ("several rates", &["100/day;10/hour", "100/day, 500/7days", "1 per second|5 per minute"]),
    ];
    for (advice, texts) in mistakes {
        for text in *texts {
            let error = text.parse::<Rate>().expect_err(text).to_string();
            assert!(error.contains(advice), "{error}");
        }
    }
}

proptest! {
    #[test]
    fn rate_round_trips_through_its_text_form(amount in 1_u64..=1_000_000, every in 1_u32..=365, unit in prop::sample::select(&UNITS[..])) {
        let rate = Rate { amount, every, unit };
        prop_assume!(amount <= TOKENS_PER_US_MAX * rate.window_us());
        prop_assert_eq!(rate.to_string().parse::<Rate>(), Ok(rate));
    }

    #[test]
    fn any_text_fails_to_parse_or_gives_a_rate_that_round_trips(
        text in "\\PC*|[0-9.]{0,22} ?r? ?(/|per) ?[0-9.]{0,12} ?(ms|s|m|M|hour|week|year)"
    ) {
        if let Ok(rate) = text.parse::<Rate>() {
            prop_assert_eq!(rate.to_string().parse::<Rate>(), Ok(rate));
        }
    }
}
