//! Validates policy names and rates as a node would, so that a mistake shows up when a layer is built.
//!
//! This crate is published without the node's own parser, so the rules are duplicated here. A test compares the two.

const DAY_MS: u128 = 86_400_000;
/// The words for a period, the number of units in it, and the length of such a unit in milliseconds.
const PERIODS: [(&str, u128, u128); 8] = [
    ("ms msec msecs millisecond milliseconds", 1, 1),
    ("s sec secs second seconds", 1, 1_000),
    ("m min mins minute minutes", 1, 60_000),
    ("h hr hrs hour hours", 1, 3_600_000),
    ("d day days", 1, DAY_MS),
    ("week weeks", 7, DAY_MS),
    ("month months", 30, DAY_MS),
    ("year years", 365, DAY_MS),
];
const AMOUNT_MAX: u128 = 1_000_000_000_000;
const AMOUNT_PER_MS_MAX: u128 = 1_000_000;

/// Splits a text into its policies: one name or rate, or several rates separated by `;`, `,` or `|`. Panics if it is
/// invalid.
#[track_caller]
pub(super) fn parse_list(text: &str) -> Vec<String> {
    let parts: Vec<&str> = text.split([';', ',', '|']).map(str::trim).collect();
    // Only rates may form a list. Otherwise `1,500/hour` would parse as the policy `1` and a rate.
    if parts.len() > 1 && parts.iter().all(|part| is_valid_rate(part)) {
        return parts.into_iter().map(str::to_owned).collect();
    }
    vec![assert_valid_policy(text.to_owned())]
}

#[track_caller]
pub(super) fn assert_valid_policy(text: String) -> String {
    assert!(
        is_valid_name(&text) || is_valid_rate(&text),
        "{text:?} is neither the name of a policy (1 to 63 of a-z, 0-9, '_', '.' and '-') nor a rate like 2/s, 100/min, 1000 \
         per day or 5000/15min, from 1/365d to 1000000000/s"
    );
    text
}

fn is_valid_name(text: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'.' | b'-');
    text.len() < 64 && text.starts_with(char::is_alphanumeric) && text.bytes().all(is_allowed)
}

fn is_valid_rate(text: &str) -> bool {
    // `M` may mean a minute or a month.
    let is_ambiguous = text.trim_end().strip_suffix('M').is_some_and(|rest| !rest.ends_with(char::is_alphabetic));
    !is_ambiguous
        && parse_rate(text).is_some_and(|(amount, window_ms)| {
            (1..=365 * DAY_MS).contains(&window_ms)
                && (1..=AMOUNT_MAX.min(AMOUNT_PER_MS_MAX * window_ms)).contains(&amount)
        })
}

/// Parses a rate into a whole number of tokens and their window in milliseconds.
pub(super) fn parse_rate(text: &str) -> Option<(u128, u128)> {
    let text = text.to_ascii_lowercase();
    let (amount, window) = text.split_once('/').or_else(|| text.split_once("per"))?;
    let ((amount, noun), (every, word)) = (split_number_and_unit(amount), split_number_and_unit(window));
    let &(_, units, unit_ms) = PERIODS.iter().find(|(words, ..)| words.split(' ').any(|known| known == word))?;
    let (amount, windows) =
        parse_decimal_fraction(amount).filter(|_| ["", "r", "req", "request", "requests"].contains(&noun))?;
    let every = if every.is_empty() { 1 } else { every.parse::<u32>().ok()? };
    let units = u32::try_from(u128::from(every) * u128::from(windows) * units).ok()?;
    Some((amount.into(), u128::from(units) * unit_ms))
}

fn split_number_and_unit(text: &str) -> (&str, &str) {
    let text = text.trim();
    let word = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
    (&text[..text.len() - word.len()], word.trim_start())
}

/// Parses a decimal number into a reduced fraction.
fn parse_decimal_fraction(number: &str) -> Option<(u64, u64)> {
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    // Reject `1.500` as ambiguous, because it may mean fifteen hundred.
    if decimals.len() == 3 && (1..=3).contains(&whole.len()) && !whole.starts_with('0') {
        return None;
    }
    let numerator: u64 = format!("{whole}{decimals}").parse().ok()?;
    let denominator = 10_u64.checked_pow(decimals.len().try_into().ok()?)?;
    let (mut divisor, mut rest) = (denominator, numerator);
    while rest > 0 {
        (divisor, rest) = (rest, divisor % rest);
    }
    Some((numerator / divisor, denominator / divisor))
}
