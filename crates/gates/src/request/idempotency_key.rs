//! Reads a request's idempotency key from the header that its gate names.

use axum::http::HeaderMap;
use onceward_core::{
    gates::{DEFAULT_KEY_HEADER, GateSpec},
    idempotency::Key,
};
use onceward_http::problem::Problem;

/// Returns the request's idempotency key. The errors use the titles of the IETF draft
/// (<https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/>).
pub fn key_of(gate: &GateSpec, headers: &HeaderMap, required: bool) -> Result<Option<Key>, Problem> {
    let mut values = headers.get_all(gate.key_header()).iter();
    let value = match (values.next(), values.next()) {
        (None, _) if required => {
            return Err(Problem::invalid(
                "Idempotency-Key is missing: send one that is new for each operation, and the same again with each retry",
            ));
        }
        (None, _) => return Ok(None),
        (Some(value), None) if !is_joined(value.as_bytes()) => str::from_utf8(value.as_bytes()).unwrap_or("\u{0}"),
        _ => return Err(Problem::invalid("the request has more than one Idempotency-Key")),
    };
    Key::parse(value).map(Some).map_err(|error| Problem::invalid(format!("Idempotency-Key {error}")))
}

/// Returns whether a value is one key several times, as proxies join equal lines of a header.
fn is_joined(value: &[u8]) -> bool {
    let mut parts = value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    let first = parts.next();
    value.contains(&b',') && parts.all(|part| Some(part) == first)
}

/// Replaces `Idempotency-Key` in an error message with the header name that this gate uses.
pub fn with_key_header_name(gate: &GateSpec, problem: Problem) -> Problem {
    Problem { detail: problem.detail.replace(DEFAULT_KEY_HEADER, gate.key_header()), ..problem }
}
