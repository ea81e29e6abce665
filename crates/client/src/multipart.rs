//! Helpers to compare multipart bodies. HTTP libraries pick a random boundary for each body, so equal uploads differ in
//! their bytes.

use reqwest::header::{CONTENT_TYPE, HeaderMap};
use sha2::{Digest, Sha256};

/// Returns the boundary of a multipart body, or `None` for any other content type.
pub(crate) fn boundary(headers: &HeaderMap) -> Option<&str> {
    let mut parts = headers.get(CONTENT_TYPE)?.to_str().ok()?.split(';').map(str::trim);
    parts.next().filter(|kind| kind.to_ascii_lowercase().starts_with("multipart/"))?;
    let (_, value) =
        parts.filter_map(|part| part.split_once('=')).find(|(name, _)| name.eq_ignore_ascii_case("boundary"))?;
    Some(value.trim_matches('"')).filter(|value| !value.is_empty())
}

/// Splits a body at its boundaries. The parts are the same for equal uploads.
pub(crate) fn split<'a>(body: &'a [u8], boundary: &str) -> Vec<&'a [u8]> {
    let delimiter = format!("--{boundary}");
    let (mut parts, mut rest) = (Vec::new(), body);
    while let Some(at) = rest.windows(delimiter.len()).position(|window| window == delimiter.as_bytes()) {
        parts.push(&rest[..at]);
        rest = &rest[at + delimiter.len()..];
    }
    parts.push(rest);
    parts
}

/// Returns the SHA-256 of the parts in hexadecimal. Each part is prefixed with its length, so that different lists of
/// parts never give the same input.
pub(crate) fn digest(parts: &[&[u8]]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()
}
