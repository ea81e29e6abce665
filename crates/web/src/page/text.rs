//! Formats numbers, times and errors for the pages.

use maud::{Markup, html};
use onceward_services::{instant::Instant, now_ms};

/// The placeholder for a missing value.
pub const NONE: &str = "–";

/// Turns an error message into a sentence, with a capital letter and a full stop.
pub fn to_sentence(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().map(|first| first.to_uppercase().to_string()).unwrap_or_default();
    format!("{first}{}.", chars.as_str())
}

pub fn relative_time(wall_ms: u64) -> Markup {
    relative_instant(Instant::from_wall_ms(wall_ms))
}

/// Renders an instant as a relative time like "3 min ago", with the exact time in a tooltip. `live.js` keeps the text
/// up to date.
pub fn relative_instant(at: Instant) -> Markup {
    html! { time datetime=(at.to_string()) title=(local_time_text(at, "UTC")) { (relative_time_text(at.wall_ms(), now_ms())) } }
}

/// Like [`instant`], but also shows the exact time, because a phone has no tooltips.
pub fn exact_instant(at: Instant) -> Markup {
    html! { (relative_instant(at)) div.quiet { (local_time_text(at, "UTC")) } }
}

pub fn exact_time(wall_ms: u64) -> Markup {
    exact_instant(Instant::from_wall_ms(wall_ms))
}

/// Renders an instant as the local time in a time zone.
pub fn instant_in_zone(at: Instant, zone: &str) -> Markup {
    html! { time datetime=(at.to_string()) { (local_time_text(at, zone)) } }
}

fn local_time_text(at: Instant, zone: &str) -> String {
    let text = at.to_string();
    onceward_shard::time_zones::format_local_time(&text, zone).map_or(text, |local| format!("{local} {zone}"))
}

fn relative_time_text(wall_ms: u64, now_ms: u64) -> String {
    let rounded = |unit_s: u64| (wall_ms.abs_diff(now_ms) + unit_s * 500) / (unit_s * 1_000);
    let span = match rounded(1) {
        0 => return "now".to_owned(),
        seconds @ ..60 => format!("{seconds} s"),
        60..5_400 => format!("{} min", rounded(60)),
        5_400..172_800 => format!("{} h", rounded(3_600)),
        _ => pluralize(rounded(86_400), "day"),
    };
    if wall_ms > now_ms { format!("in {span}") } else { format!("{span} ago") }
}

pub fn format_number(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number with its noun, which gets an "s" in the plural.
pub fn pluralize(value: u64, noun: &str) -> String {
    format!("{} {noun}{}", format_number(value), if value == 1 { "" } else { "s" })
}

/// Formats a rate, with one decimal if it is below 100.
pub fn format_decimal(value: f64) -> String {
    if value > 0.0 && value < 100.0 { format!("{value:.1}") } else { format_number(value.round() as u64) }
}

pub fn format_percent(part: u64, all: u64) -> String {
    if all == 0 { NONE.to_owned() } else { format!("{:.1}%", part as f64 * 100.0 / all as f64) }
}

/// Formats a rate from the API, like `100000/month`, with thousands separators.
pub fn format_rate(text: &str) -> String {
    let grouped =
        text.split_once('/').and_then(|(amount, per)| Some(format!("{}/{per}", format_number(amount.parse().ok()?))));
    grouped.unwrap_or_else(|| text.to_owned())
}

/// Reads a number or a rate as [`format_number`] and [`format_rate`] write it. Any other comma stays, so `1,5` is never 15.
pub fn without_digit_groups(text: &str) -> String {
    let (amount, rest) = text.split_at(text.find('/').unwrap_or(text.len()));
    match amount.replace(',', "").parse() {
        Ok(number) if format_number(number) == amount => format!("{number}{rest}"),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commas_between_thousands_are_dropped() {
        let texts = ["1,000/min", "12,345,678", "1,5/s", "10,00", "unlimited"].map(without_digit_groups);
        assert_eq!(texts, ["1000/min", "12345678", "1,5/s", "10,00", "unlimited"]);
    }

    #[test]
    fn times_are_shown_relative_to_now() {
        let now_ms = 1_000_000_000;
        let past = [0, 40_000, 185_000, 18_000_000, 259_200_000].map(|ms| relative_time_text(now_ms - ms, now_ms));
        assert_eq!(past, ["now", "40 s ago", "3 min ago", "5 h ago", "3 days ago"]);
        assert_eq!(relative_time_text(now_ms + 899_990, now_ms), "in 15 min");
    }

    #[test]
    fn numbers_are_grouped() {
        assert_eq!([7, 1_000, 12_345_678].map(format_number), ["7", "1,000", "12,345,678"]);
        assert_eq!(
            [format_percent(1, 8), format_percent(0, 0), format_rate("100000/month")],
            ["12.5%", NONE, "100,000/month"]
        );
    }
}
