//! Parses rates as the API writes them, and handles checks that carry an inline rate instead of naming a policy.

use super::{Item, PolicyLimit};

impl Item {
    /// Returns the rate of an item that names no stored policy. Its policy is written as answers name it, like
    /// `=100/min`.
    pub fn rate(&self) -> Option<&str> {
        self.policy.strip_prefix('=')
    }

    /// Returns the limit that the item's inline rate stands for, if it has one.
    pub(crate) fn inline_limit(&self) -> Option<PolicyLimit> {
        let (amount, window_us) = parse_rate(self.rate()?)?;
        Some(PolicyLimit::window(amount, window_us).with_defaults())
    }
}

/// Reads the amount and the window in microseconds of a rate like `5/ms` or `100/15min`.
pub fn parse_rate(text: &str) -> Option<(u64, u64)> {
    let (amount, window) = text.split_once('/')?;
    let (count, unit) = window.split_at(window.bytes().take_while(u8::is_ascii_digit).count());
    let unit_us = match unit {
        "ms" => 1_000,
        "s" => 1_000_000,
        "min" => 60_000_000,
        "h" => 3_600_000_000,
        "d" => 86_400_000_000,
        _ => return None,
    };
    let count = if count.is_empty() { 1 } else { count.parse::<u64>().ok()? };
    Some((amount.parse().ok()?, count * unit_us))
}
