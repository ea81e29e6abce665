//! The error for a policy name or a rate that cannot be parsed.

use crate::limits::bounds::QUOTED_CHARS_MAX;

/// An error from parsing a policy name or a rate, worded for the person who wrote it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(pub(crate) String);

/// Quotes the beginning of a user's input for an error message. The full input may be as long as its request.
pub(crate) fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(QUOTED_CHARS_MAX).collect::<String>())
}
