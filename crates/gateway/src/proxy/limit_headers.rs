//! Merges the gate's `RateLimit` headers with those of an upstream that has its own limits, so that the client sees the
//! limit that it will hit first.

use axum::http::{HeaderMap, HeaderName};
use onceward_http::REPLAYED;

const REMAINING: HeaderName = HeaderName::from_static("ratelimit-remaining");
/// The three headers that together describe a single limit, and so must all come from the same source.
const SINGLE_LIMIT_HEADERS: [HeaderName; 3] =
    [HeaderName::from_static("ratelimit-limit"), REMAINING, HeaderName::from_static("ratelimit-reset")];

/// Adds the headers of the gate's limits to those of a response.
pub fn merge(response: &mut HeaderMap, ours: &HeaderMap) {
    let remaining = |headers: &HeaderMap| headers.get(REMAINING)?.to_str().ok()?.trim().parse::<u64>().ok();
    let Some(our_remaining) = remaining(ours) else { return };
    // The rate limit headers in a replayed response are out of date.
    let is_stale = response.contains_key(REPLAYED);
    let upstream_is_nearer = !is_stale && remaining(response).is_some_and(|theirs| theirs <= our_remaining);
    if !upstream_is_nearer {
        SINGLE_LIMIT_HEADERS.iter().for_each(|name| drop(response.remove(name)));
    }
    response.reserve(ours.len() + 1);
    for (name, value) in ours {
        match SINGLE_LIMIT_HEADERS.contains(name) {
            true if upstream_is_nearer => {}
            // The other headers are lists with an item for each policy, so append to them.
            false if !is_stale => _ = response.append(name, value.clone()),
            _ => drop(response.insert(name, value.clone())),
        }
    }
}
