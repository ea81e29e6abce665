//! The error for an endpoint that would have both credentials in its URL and an `Authorization` header. A delivery can
//! carry only one of them.

use onceward_http::problem::{Problem, RequestPart};

use super::problems::invalid_field_problem;

/// The error message for the conflict. It follows the field name `url` or `headers`.
pub const CONFLICT: &str =
    "would give the endpoint both credentials in its URL and an Authorization header; only one of them can be sent";

pub fn conflict_problem(field: &str) -> Problem {
    invalid_field_problem(RequestPart::Body, field, CONFLICT)
}
