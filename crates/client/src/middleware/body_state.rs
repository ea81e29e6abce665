//! Judges by a request's headers whether an outer layer has kept some of its body. What is left of a body can be the
//! same for different requests, so it is no fingerprint.

use axum::http::{Version, header, request::Parts};

pub(super) enum BodyState {
    Whole,
    /// A valid request can look the same as one whose body is gone.
    InDoubt,
    Gone,
}

impl BodyState {
    pub(super) fn of(head: &Parts, body: &[u8]) -> BodyState {
        let has = |name| head.headers.contains_key(name);
        let length = head.headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        // In HTTP/2, a request without a body often has no length either.
        let may_be_streamed =
            has(header::TRANSFER_ENCODING) || (head.version >= Version::HTTP_2 && has(header::CONTENT_TYPE));
        // A layer that decompresses a body may leave its length as it is.
        match (length, body.is_empty(), has(header::CONTENT_ENCODING)) {
            (None, true, _) if may_be_streamed => BodyState::InDoubt,
            (Some(1..), true, false) => BodyState::Gone,
            (Some(length), true, true) | (Some(length), false, false) if body.len() < length => BodyState::InDoubt,
            _ => BodyState::Whole,
        }
    }
}
