//! Merges the `RateLimit` headers of several layers, so that the client sees the limit that it will hit first.

use axum::{
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode},
    response::Response,
};

const REMAINING: HeaderName = HeaderName::from_static("ratelimit-remaining");
/// The headers that have an item for each policy. The others together describe a single limit.
const LISTS: [HeaderName; 2] = [HeaderName::from_static("ratelimit"), HeaderName::from_static("ratelimit-policy")];

/// Adds the headers of a layer that has admitted the request to those of the response.
pub(super) fn merge(response: &mut Response, ours: HeaderMap) {
    let remaining = |headers: &HeaderMap| headers.get(REMAINING)?.to_str().ok()?.trim().parse::<u64>().ok();
    let is_refusal = response.status() == StatusCode::TOO_MANY_REQUESTS;
    let headers = response.headers_mut();
    let Some(inner_remaining) = remaining(headers) else { return headers.extend(ours) };
    let is_nearer = !is_refusal && remaining(&ours).is_some_and(|left| left < inner_remaining);
    for (name, value) in &ours {
        if LISTS.contains(name) {
            let items: Vec<_> = headers.get_all(name).iter().chain([value]).map(HeaderValue::as_bytes).collect();
            let list = HeaderValue::from_bytes(&items.join(&b", "[..])).expect("a list of valid values is valid");
            headers.insert(name, list);
        } else if is_nearer {
            headers.insert(name, value.clone());
        }
    }
}
