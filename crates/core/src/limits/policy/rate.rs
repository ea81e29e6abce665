//! Rates, such as `100/min`. They are parsed from many common spellings, and always printed in one.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::parse_error::{ParseError, quoted};
use crate::limits::bounds::{TOKENS_PER_US_MAX, WINDOW_US_MAX};

/// A rate of `amount` tokens per `every` time units, such as `5000/15min`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    pub amount: u64,
    pub every: u32,
    pub unit: RateUnit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RateUnit {
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
}

/// The accepted words for a length of time, each with its number of units and the unit. A month and a year are as long
/// as in Envoy's limits.
const TIME_WORDS: [(&[&str], u32, RateUnit); 8] = [
    (&["ms", "msec", "msecs", "millisecond", "milliseconds"], 1, RateUnit::Millisecond),
    (&["s", "sec", "secs", "second", "seconds"], 1, RateUnit::Second),
    (&["m", "min", "mins", "minute", "minutes"], 1, RateUnit::Minute),
    (&["h", "hr", "hrs", "hour", "hours"], 1, RateUnit::Hour),
    (&["d", "day", "days"], 1, RateUnit::Day),
    (&["week", "weeks"], 7, RateUnit::Day),
    (&["month", "months"], 30, RateUnit::Day),
    (&["year", "years"], 365, RateUnit::Day),
];
/// The words that may follow the amount: nginx writes `10r/s`.
const REQUEST_WORDS: [&str; 5] = ["", "r", "req", "request", "requests"];

impl RateUnit {
    const fn symbol_and_us(self) -> (&'static str, u64) {
        match self {
            RateUnit::Millisecond => ("ms", 1_000),
            RateUnit::Second => ("s", 1_000_000),
            RateUnit::Minute => ("min", 60_000_000),
            RateUnit::Hour => ("h", 3_600_000_000),
            RateUnit::Day => ("d", 86_400_000_000),
        }
    }
}

impl Rate {
    pub(super) fn parse_with_min(text: &str, amount_min: u64) -> Result<Rate, ParseError> {
        parse_with_min(text.trim(), amount_min).map_err(|mistake| ParseError(format!("{} {mistake}", quoted(text))))
    }

    /// Returns the length of the rate's window in µs.
    pub const fn window_us(self) -> u64 {
        (self.every as u64).saturating_mul(self.unit.symbol_and_us().1)
    }
}

/// The reason why a text is not a rate, worded to follow that text in a sentence.
type RateErrorText = &'static str;
const MALFORMED: RateErrorText = "is not a rate: write it like 2/s, 100/min, 1000 per day or 5000/15min";
const OUT_OF_BOUNDS: RateErrorText =
    "is out of bounds: a rate is 1/365d to 1000000000/s, its window at most 365d, counted in at most 4294967295 units";

impl FromStr for Rate {
    type Err = ParseError;

    /// Reads the spellings of nginx (`10r/s`), Celery (`0.5/s`, `100/m`), Flask-Limiter (`2 per 3 hours`) and Django
    /// REST framework (`1000/day`), in any letter case.
    fn from_str(text: &str) -> Result<Rate, ParseError> {
        Rate::parse_with_min(text, 1)
    }
}

fn parse_with_min(text: &str, amount_min: u64) -> Result<Rate, RateErrorText> {
    let lower = text.to_ascii_lowercase();
    let (amount, window) = lower.split_once('/').or_else(|| lower.split_once("per")).ok_or(MALFORMED)?;
    if window.contains([';', ',', '|']) {
        // Flask-Limiter writes `100/day;10/hour`.
        return Err("has several rates: give each its own policy, or its own item in one check");
    }
    let (amount, noun) = split_number(amount);
    let (every, word) = split_number(window);
    let period = TIME_WORDS.iter().find(|(words, ..)| words.contains(&word));
    let &(_, units, unit) = period.filter(|_| REQUEST_WORDS.contains(&noun)).ok_or(MALFORMED)?;
    if word == "m" && text.ends_with('M') {
        return Err("has the unit M, which can mean two things: write min or month");
    }
    let (amount, windows) = parse_fraction(amount)?;
    let every = if every.is_empty() { 1 } else { parse_integer(every)? };
    let every = every.checked_mul(windows).and_then(|every| every.checked_mul(units.into()));
    let every = every.and_then(|every| u32::try_from(every).ok()).ok_or(OUT_OF_BOUNDS)?;
    let rate = Rate { amount, every, unit };
    // One token in the longest window is the slowest rate there is.
    let window_us = rate.window_us();
    let in_bounds =
        amount >= amount_min && window_us > 0 && window_us <= WINDOW_US_MAX && amount <= TOKENS_PER_US_MAX * window_us;
    if in_bounds { Ok(rate) } else { Err(OUT_OF_BOUNDS) }
}

/// Splits a text into its leading digits and points, and the word that follows.
fn split_number(text: &str) -> (&str, &str) {
    let text = text.trim();
    let (number, word) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    (number, word.trim_start())
}

fn parse_integer(digits: &str) -> Result<u64, RateErrorText> {
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(MALFORMED);
    }
    digits.parse().map_err(|_| OUT_OF_BOUNDS)
}

/// Parses a decimal number into a fraction in lowest terms: `1.5` is 3 tokens in 2 windows.
fn parse_fraction(number: &str) -> Result<(u64, u64), RateErrorText> {
    let Some((before, decimals)) = number.split_once('.') else { return Ok((parse_integer(number)?, 1)) };
    let mut numerator = parse_integer(&format!("{before}{decimals}"))?;
    if decimals.len() == 3 && (1..=3).contains(&before.len()) && !before.starts_with('0') {
        return Err("has a point before three digits, which can mean two things: write 1500/h or 1.5/h, not 1.500/h");
    }
    let places = u32::try_from(decimals.len()).ok();
    let mut denominator = places.and_then(|places| 10_u64.checked_pow(places)).ok_or(OUT_OF_BOUNDS)?;
    for factor in [2, 5] {
        while numerator % factor == 0 && denominator % factor == 0 {
            numerator /= factor;
            denominator /= factor;
        }
    }
    Ok((numerator, denominator))
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.every, self.unit.symbol_and_us().0) {
            (1, unit) => write!(f, "{}/{unit}", self.amount),
            (every, unit) => write!(f, "{}/{every}{unit}", self.amount),
        }
    }
}
