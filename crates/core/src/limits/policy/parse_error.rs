//! This module words the error for a policy name or a rate that cannot be parsed.

use crate::limits::bounds::QUOTED_CHARS_MAX;

/// Why a text is not a policy name, or not a rate: a sentence for the person who wrote it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(pub(crate) String);

/// The beginning of what somebody wrote, as a message quotes it: the whole may be as long as its request.
pub(crate) fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(QUOTED_CHARS_MAX).collect::<String>())
}
