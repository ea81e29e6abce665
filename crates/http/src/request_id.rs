//! The request id for logs and responses, supplied by the caller or generated, and the W3C trace context.

use std::{
    hash::{BuildHasher, RandomState},
    ops::Range,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
};

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use onceward_core::trace::TraceContext;

use crate::bounds::REQUEST_ID_BYTES_MAX;

pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
pub const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// Returns the caller's request id if it is visible ASCII and not too long, or else a new one.
pub fn from_headers(headers: &HeaderMap) -> HeaderValue {
    from_headers_or_serial(headers, next_serial())
}

/// Like [`from_headers`], but generates the id from `serial`, so that repeated calls return the same id.
pub(crate) fn from_headers_or_serial(headers: &HeaderMap, serial: u64) -> HeaderValue {
    match headers.get(REQUEST_ID) {
        Some(id)
            if (1..=REQUEST_ID_BYTES_MAX).contains(&id.len()) && id.as_bytes().iter().all(u8::is_ascii_graphic) =>
        {
            id.clone()
        }
        _ => generate(serial),
    }
}

pub(crate) fn next_serial() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Generates an id from a random per-process number and a counter. That is unique without needing randomness for each
/// request. The id is guessable, so it must not be used as proof of ownership.
fn generate(serial: u64) -> HeaderValue {
    static PROCESS: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one("request ids"));
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let number = (u128::from(*PROCESS) << 64) | u128::from(serial);
    let text: [u8; 32] = std::array::from_fn(|at| DIGITS[(number >> (4 * (31 - at))) as usize & 15]);
    HeaderValue::from_bytes(&text).expect("hex digits are visible ASCII")
}

/// Returns the `traceparent` header to propagate (<https://www.w3.org/TR/trace-context/#traceparent-header>), if it is
/// valid.
pub fn traceparent(headers: &HeaderMap) -> Option<HeaderValue> {
    let value = headers.get(TRACEPARENT)?;
    is_traceparent(value.as_bytes()).then(|| value.clone())
}

/// Returns the sender's span from `traceparent`, and whether the sender has sampled it.
pub fn parent_span(headers: &HeaderMap) -> Option<(TraceContext, bool)> {
    let value = traceparent(headers)?;
    let text = value.to_str().ok()?;
    let hex = |at: Range<usize>| text.get(at);
    let (trace_id, span_id) =
        (u128::from_str_radix(hex(3..35)?, 16).ok()?, u64::from_str_radix(hex(36..52)?, 16).ok()?);
    let flags = u8::from_str_radix(hex(53..55)?, 16).ok()?;
    Some((TraceContext { trace_id, span_id }, flags & 1 == 1))
}

fn is_traceparent(value: &[u8]) -> bool {
    let is_hex = |part: &[u8]| part.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let is_zero = |part: &[u8]| part.iter().all(|byte| *byte == b'0');
    // Later versions of the header may have more fields after the flags.
    let (Some(head), rest) = (value.get(..55), value.get(55..).unwrap_or_default()) else { return false };
    let (version, trace, parent, flags) = (&head[0..2], &head[3..35], &head[36..52], &head[53..55]);
    let ends = rest.is_empty() || (version != b"00" && rest[0] == b'-' && rest.len() <= 128);
    [head[2], head[35], head[52]] == *b"---"
        && [version, trace, parent, flags].into_iter().all(is_hex)
        && version != b"ff"
        && !is_zero(trace)
        && !is_zero(parent)
        && ends
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(id: &'static [u8]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(REQUEST_ID, HeaderValue::from_bytes(id).expect("valid"));
        headers
    }

    #[test]
    fn callers_request_id_is_kept_if_it_is_short_visible_ascii() {
        assert_eq!(from_headers(&with(b"req-1/{a}")), "req-1/{a}");
        assert_ne!(from_headers(&with(b"a b")), "a b");
        assert_ne!(from_headers(&with(b"\xc3\xa4")).as_bytes(), b"\xc3\xa4");
        assert_ne!(from_headers(&with(&[b'a'; 129])).as_bytes(), [b'a'; 129]);
        assert_eq!(from_headers(&with(b"")).len(), 32);
    }

    #[test]
    fn generated_request_ids_are_unique() {
        assert_ne!(from_headers(&HeaderMap::new()), from_headers(&HeaderMap::new()));
    }

    #[test]
    fn sampled_flag_is_read_from_traceparent() {
        let mut headers = HeaderMap::new();
        assert_eq!(parent_span(&headers), None);
        for (flags, is_traced) in [("00", false), ("01", true), ("02", false), ("03", true)] {
            let value = format!("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-{flags}");
            headers.insert(TRACEPARENT, HeaderValue::from_str(&value).expect("valid"));
            let (context, found) = parent_span(&headers).expect("valid");
            assert_eq!((context.to_string()[..52].to_owned(), found), (value[..52].to_owned(), is_traced));
        }
    }

    #[test]
    fn only_a_valid_traceparent_is_propagated() {
        let valid = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        assert!(is_traceparent(valid.as_bytes()));
        assert!(is_traceparent(valid.replacen("00", "01", 1).as_bytes()));
        assert!(is_traceparent(format!("{}-more", valid.replacen("00", "cc", 1)).as_bytes()));
        for wrong in [
            "",
            "00",
            &valid[..54],
            &format!("{valid}-more"),
            &valid.replacen("00", "ff", 1),
            &valid.to_uppercase(),
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00_4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
        ] {
            assert!(!is_traceparent(wrong.as_bytes()), "{wrong}");
        }
    }
}
