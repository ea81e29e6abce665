//! The rate-limit headers in the response to a check. The three conventional ones describe a single policy: on a denial
//! the one with the longest wait, and otherwise the one nearest to its limit. The structured fields of
//! <https://datatracker.ietf.org/doc/draft-ietf-httpapi-ratelimit-headers/12/> have one item per policy. `r` and `t` are
//! the names of `a` and `w` up to draft 11, which deployed clients read.

use std::{
    cmp::Ordering,
    time::{SystemTime, UNIX_EPOCH},
};

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::{BufMut, BytesMut};
use onceward_core::limits::{CheckItem, ItemResult, UsageKind};
use onceward_settings::ResetFormat;

use crate::bounds::{INTEGER_MAX, RESET_S_MAX};

const LIMIT: HeaderName = HeaderName::from_static("ratelimit-limit");
const REMAINING: HeaderName = HeaderName::from_static("ratelimit-remaining");
const RESET: HeaderName = HeaderName::from_static("ratelimit-reset");
const POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");
const RATE_LIMIT: HeaderName = HeaderName::from_static("ratelimit");

/// A comparison that chooses which of two results the headers describe. It returns true for the first.
type ResultComparator = fn(&ItemResult, &ItemResult) -> bool;

/// Adds the rate-limit headers. `results` are in the order of `items`. `is_denial` says whether the response denies the
/// request.
pub fn write_rate_limit_headers(
    headers: &mut HeaderMap,
    items: &[CheckItem],
    results: &[ItemResult],
    is_denial: bool,
    format: ResetFormat,
) {
    let precedes: ResultComparator = if is_denial { has_longer_wait } else { is_nearer_to_limit };
    let per_policy = one_result_per_policy(items, results, precedes);
    let Some((_, reported)) = per_policy.iter().copied().reduce(|a, b| if precedes(b.1, a.1) { b } else { a }) else {
        return;
    };
    let mut text = HeaderValueBuffer(BytesMut::with_capacity(32 + 128 * per_policy.len()));
    headers.insert(LIMIT, text.push_number("", reported.limit).take_value());
    headers.insert(REMAINING, text.push_number("", reported.remaining).take_value());
    if !is_denied_by_override(reported) {
        headers.insert(RESET, text.push_number("", reset_header_value(reported.reset_after_us, format)).take_value());
    }
    for (name, result) in &per_policy {
        text.begin_item(name).push_number(";q=", clamp_integer(result.limit));
        match result.usage.as_ref().is_some_and(|usage| usage.metered == UsageKind::Slots) {
            true => text.0.put_slice(b";qu=\"concurrent-requests\""),
            false => _ = text.push_number(";w=", clamp_seconds(result.window_us)),
        }
    }
    headers.insert(POLICY, text.take_value());
    for (name, result) in &per_policy {
        text.begin_item(name).push_number(";r=", clamp_integer(result.remaining));
        let wait_s = (!is_denied_by_override(result)).then(|| clamp_seconds(result.until_next_token_us()));
        if let Some(wait_s) = wait_s {
            text.push_number(";t=", wait_s);
        }
        text.push_number(";a=", clamp_integer(result.remaining));
        if let Some(wait_s) = wait_s {
            // Clients divide the quota by its window.
            text.push_number(";w=", wait_s.max(1));
        }
    }
    headers.insert(RATE_LIMIT, text.take_value());
}

/// A buffer in which header values are written one after another, so that they share one allocation.
struct HeaderValueBuffer(BytesMut);

impl HeaderValueBuffer {
    /// Begins an item of a structured list. Policy names contain no characters that need escaping.
    fn begin_item(&mut self, name: &str) -> &mut HeaderValueBuffer {
        self.0.put_slice(if self.0.is_empty() { b"\"" } else { b", \"" });
        self.0.put_slice(name.as_bytes());
        self.0.put_u8(b'"');
        self
    }

    fn push_number(&mut self, before: &str, number: u64) -> &mut HeaderValueBuffer {
        self.0.put_slice(before.as_bytes());
        self.0.put_slice(itoa::Buffer::new().format(number).as_bytes());
        self
    }

    /// Returns everything written since the last call as a header value.
    fn take_value(&mut self) -> HeaderValue {
        HeaderValue::from_maybe_shared(self.0.split().freeze())
            .expect("policy names, digits and punctuation are visible ASCII")
    }
}

/// Picks one result for each policy, in the order of the items, and skips shadow policies. Several keys may be checked
/// under the same policy.
fn one_result_per_policy<'a>(
    items: &'a [CheckItem],
    results: &'a [ItemResult],
    precedes: ResultComparator,
) -> Vec<(&'a str, &'a ItemResult)> {
    let mut reported: Vec<(&str, &ItemResult)> = Vec::with_capacity(items.len());
    for (item, result) in items.iter().zip(results).filter(|(_, result)| !result.is_shadow_result()) {
        match reported.iter_mut().find(|(name, _)| *name == item.policy) {
            Some((_, known)) if precedes(result, known) => *known = result,
            Some(_) => {}
            None => reported.push((&item.policy, result)),
        }
    }
    reported
}

/// Returns whether a `deny` override decided the result. Its limit is 0, and its bucket is never full.
fn is_denied_by_override(result: &ItemResult) -> bool {
    result.limit == 0
}

/// Whether `a` has a longer wait than `b`, or the same wait and is nearer to its limit.
fn has_longer_wait(a: &ItemResult, b: &ItemResult) -> bool {
    let wait_us = |result: &ItemResult| (!result.allowed).then(|| result.retry_after_us.unwrap_or(u64::MAX));
    match wait_us(a).cmp(&wait_us(b)) {
        Ordering::Equal => is_nearer_to_limit(a, b),
        order => order.is_gt(),
    }
}

/// Returns whether `a` has a smaller fraction of its limit left than `b`, or the same fraction and a later reset. A
/// limit of 0 (a `deny` override) is always nearest.
fn is_nearer_to_limit(a: &ItemResult, b: &ItemResult) -> bool {
    if a.limit == 0 || b.limit == 0 {
        return a.limit < b.limit;
    }
    let a_left = u128::from(a.remaining) * u128::from(b.limit);
    let b_left = u128::from(b.remaining) * u128::from(a.limit);
    a_left < b_left || (a_left == b_left && a.reset_after_us > b.reset_after_us)
}

fn reset_header_value(reset_after_us: u64, format: ResetFormat) -> u64 {
    let reset_s = match format {
        ResetFormat::Delta => ceil_seconds(reset_after_us),
        ResetFormat::Unix => {
            let now_us = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64);
            ceil_seconds(now_us.saturating_add(reset_after_us))
        }
    };
    reset_s.min(RESET_S_MAX)
}

fn ceil_seconds(us: u64) -> u64 {
    us.div_ceil(1_000_000)
}

fn clamp_integer(number: u64) -> u64 {
    number.min(INTEGER_MAX)
}

/// Converts microseconds to seconds for a structured field. `u64::MAX` stands for a time that overflowed, and is
/// clamped like any other number that is too large.
fn clamp_seconds(us: u64) -> u64 {
    if us == u64::MAX { INTEGER_MAX } else { clamp_integer(ceil_seconds(us)) }
}
