//! Normalises the path of a request. Servers read some paths differently: one ignores case, another decodes `%2F`. A
//! limit must apply to every spelling of a path, so paths are compared in a normalised form, and an ambiguous path is
//! refused.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

/// The maximum number of times that a segment is percent-decoded. By accident, a name with a percent sign is encoded at
/// most twice.
const DECODINGS_MAX: usize = 3;

/// How a gate compares paths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathMatching {
    /// All spellings of a path are the same, except for routes that limit nothing.
    #[default]
    Any,
    /// The upstream distinguishes all spellings, so the gate does too, and refuses none.
    Exact,
    /// Like `Any`, and every suffix such as `.json` counts as a response format, as in Rails.
    Rails,
}

/// An error in a request's path. Its message is worded to follow "the path".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    #[error("must begin with a slash")]
    Start,
    #[error("must be UTF-8 that is percent-encoded")]
    Encoding,
    #[error("must not contain {0}, because servers differ in how they read it")]
    Ambiguous(&'static str),
}

/// A path without its query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RequestPath<'a> {
    pub raw: &'a str,
    /// The non-empty segments. Unless paths are [`PathMatching::Exact`], they are decoded and in lower case.
    pub segments: Vec<Cow<'a, str>>,
}

impl<'a> RequestPath<'a> {
    pub fn parse(raw: &'a str, spelling: PathMatching) -> Result<RequestPath<'a>, PathError> {
        let rest = raw.strip_prefix('/').ok_or(PathError::Start)?;
        let segments = rest.split('/').filter(|segment| !segment.is_empty());
        let segments = match spelling {
            PathMatching::Any | PathMatching::Rails => segments.map(normalize_segment).collect::<Result<_, _>>()?,
            PathMatching::Exact => segments.map(Cow::Borrowed).collect(),
        };
        Ok(RequestPath { raw, segments })
    }
}

/// Decodes a segment and puts it in lower case. Some servers decode a path more than once, so the result of each round
/// must be unambiguous, and the last one is returned.
fn normalize_segment(segment: &str) -> Result<Cow<'_, str>, PathError> {
    let mut decoded = percent_decode_str(segment).decode_utf8().map_err(|_| PathError::Encoding)?;
    for _ in 0..DECODINGS_MAX {
        if let Some(what) = find_ambiguity(&decoded) {
            return Err(PathError::Ambiguous(what));
        }
        decoded = match Cow::<[u8]>::from(percent_decode_str(&decoded)) {
            // These bytes begin an overlong form of an ASCII character, such as a dot.
            Cow::Owned(again) if again.iter().any(|byte| matches!(byte, 0xc0 | 0xc1)) => break,
            Cow::Owned(again) => Cow::Owned(String::from_utf8_lossy(&again).into_owned()),
            Cow::Borrowed(_) if decoded.chars().all(|char| char.is_ascii() && !char.is_ascii_uppercase()) => {
                return Ok(decoded);
            }
            Cow::Borrowed(_) => return Ok(Cow::Owned(decoded.to_lowercase())),
        };
    }
    Err(PathError::Encoding)
}

/// Describes anything in a segment that some servers read specially: as a separator, as parameters, or as the parent
/// directory.
fn find_ambiguity(segment: &str) -> Option<&'static str> {
    if matches!(segment, "." | "..") {
        return Some("a segment of dots");
    }
    let is_code = |code: &[u8]| code[..2].eq_ignore_ascii_case(b"%u") && code[2..].iter().all(u8::is_ascii_hexdigit);
    if segment.as_bytes().windows(6).any(is_code) {
        return Some("a code like %u002e");
    }
    segment.chars().find_map(|char| match char {
        '/' => Some("an encoded slash"),
        '\\' => Some("a backslash"),
        ';' => Some("a semicolon"),
        char if char.is_control() => Some("a control character"),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_path_normalize_to_the_same_segments() {
        for raw in ["/a/b", "/a/b/", "//a///b", "/A/%62", "/%61/%42/", "/%2561/b"] {
            assert_eq!(RequestPath::parse(raw, PathMatching::Any).expect(raw).segments, ["a", "b"], "{raw}");
        }
        assert_eq!(RequestPath::parse("/%C3%84", PathMatching::Any).expect("UTF-8").segments, ["ä"]);
        assert!(RequestPath::parse("/", PathMatching::Any).expect("a path").segments.is_empty());
    }

    #[test]
    fn ambiguous_or_malformed_path_is_rejected() {
        for raw in [
            "",
            "*",
            "a",
            "/a;b",
            "/a%3Bb",
            "/a\\b",
            "/a%5cb",
            "/a%2fb",
            "/a%2Fb",
            "/a%252fb",
            "/%252e%252e",
            "/%25c0%25ae",
            "/%u002e",
            "/%25252561",
            "/%ff",
            "/.",
            "/a/..",
            "/a/%2e%2E/b",
            "/a/.%2e",
            "/a%00",
            "/a%0a",
            "/a%7f",
        ] {
            assert!(RequestPath::parse(raw, PathMatching::Any).is_err(), "{raw}");
        }
        for raw in
            ["/...", "/a.b", "/.well-known", "/a%20b", "/a+b", "/~a", "/50%25%20off", "/100%25Baumwolle", "/%", "/%zz"]
        {
            assert!(RequestPath::parse(raw, PathMatching::Any).is_ok(), "{raw}");
        }
    }

    #[test]
    fn exact_matching_does_not_normalize_the_path() {
        assert_eq!(RequestPath::parse("/A;b/..%2f", PathMatching::Exact).expect("a path").segments, ["A;b", "..%2f"]);
    }
}
