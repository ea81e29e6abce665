//! Patterns of paths: `/users/{id}/orders`, `/files/*`, `/**`.

use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use super::{
    bounds::PATTERN_BYTES_MAX,
    path::{PathMatching, RequestPath},
};

/// The characters that clients percent-encode in a path (<https://url.spec.whatwg.org/#path-percent-encode-set>). The
/// literals of a pattern never contain `%`, `?`, `#`, `{` or `}`.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'^').add(b'`');

/// A path pattern. `{name}` and `*` match one segment, and `**` at the end matches any number of segments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PathPattern {
    text: String,
    segments: Vec<Segment>,
    /// Whether the pattern ends in `**`, which matches any further segments.
    is_open: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Segment {
    Literal {
        /// The segment, percent-decoded and in lower case.
        normalized: String,
        /// The segment as clients send it, percent-encoded and in its original case.
        exact: String,
    },
    Any {
        name: Option<String>,
    },
}

/// An error in a path pattern. Its message is worded to follow "the path".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("must be 1 to {PATTERN_BYTES_MAX} bytes long and begin with a slash")]
    Start,
    #[error("must not contain {0:?}; write letters as they are, without percent-encoding")]
    Char(char),
    #[error("must not have empty segments, nor the segments . and ..")]
    Segment,
    #[error("may have * or {{name}} as a whole segment only, and ** at the end only; a name has letters, digits and _")]
    Wildcard,
    #[error("has the name {0} twice")]
    Twice(String),
}

impl PathPattern {
    pub fn parse(text: &str) -> Result<PathPattern, PatternError> {
        let rest = text.strip_prefix('/').filter(|_| text.len() <= PATTERN_BYTES_MAX).ok_or(PatternError::Start)?;
        if let Some(char) = rest.chars().find(|char| char.is_control() || "%;\\?#".contains(*char)) {
            return Err(PatternError::Char(char));
        }
        let (rest, is_open) = match rest.strip_suffix("**") {
            Some("") => ("", true),
            Some(rest) => (rest.strip_suffix('/').ok_or(PatternError::Wildcard)?, true),
            None => (rest, false),
        };
        let mut segments = Vec::new();
        let closed = rest.strip_suffix('/').filter(|_| !is_open).unwrap_or(rest);
        if !rest.is_empty() {
            for segment in closed.split('/') {
                segments.push(Segment::parse(segment, &segments)?);
            }
        }
        Ok(PathPattern { text: text.to_owned(), segments, is_open })
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns whether the path matches after normalisation.
    pub(super) fn matches(&self, path: &RequestPath<'_>) -> bool {
        self.matches_normalized(&path.segments)
    }

    pub(super) fn matches_normalized(&self, segments: &[impl AsRef<str>]) -> bool {
        self.matches_segments(segments.iter().map(AsRef::as_ref), |normalized, _| normalized)
    }

    /// Returns the literal segment at this index in lower case, or `None` if the pattern has a wildcard or no segment
    /// there.
    pub(super) fn literal_at(&self, at: usize) -> Option<&str> {
        match self.segments.get(at)? {
            Segment::Literal { normalized, .. } => Some(normalized),
            Segment::Any { .. } => None,
        }
    }

    /// Returns whether the segment at this index is `{name}` or `*`.
    pub(super) fn has_parameter_at(&self, at: usize) -> bool {
        matches!(self.segments.get(at), Some(Segment::Any { .. }))
    }

    /// Returns whether the path matches exactly as it is written.
    pub(super) fn matches_exactly(&self, path: &RequestPath<'_>) -> bool {
        let Some(rest) = path.raw.strip_prefix('/') else { return false };
        let rest = match self.text.strip_suffix('/') {
            // A trailing slash must match, except in the pattern `/`, where the slash ends no segment.
            Some(before) if !before.is_empty() => match rest.strip_suffix('/') {
                Some(rest) => rest,
                None => return false,
            },
            _ => rest,
        };
        let segments = rest.split('/').skip(usize::from(rest.is_empty()));
        self.matches_segments(segments, |_, exact| exact)
    }

    fn matches_segments<'a>(
        &self,
        mut given: impl Iterator<Item = &'a str>,
        literal: for<'b> fn(&'b str, &'b str) -> &'b str,
    ) -> bool {
        let fits = self.segments.iter().all(|segment| match (segment, given.next()) {
            (Segment::Literal { normalized, exact }, Some(given)) => literal(normalized, exact) == given,
            (Segment::Any { .. }, Some(given)) => !given.is_empty(),
            (_, None) => false,
        });
        fits && (self.is_open || given.next().is_none())
    }

    /// Returns the raw segments of a matching path that the wildcards match, each with its wildcard's name.
    pub(super) fn wildcard_segments<'p>(&self, path: &'p str) -> impl Iterator<Item = (Option<&str>, &'p str)> {
        let given = path.split('/').filter(|segment| !segment.is_empty()).enumerate();
        given.filter_map(|(at, segment)| match self.segments.get(at) {
            Some(Segment::Literal { .. }) => None,
            Some(Segment::Any { name }) => Some((name.as_deref(), segment)),
            None => Some((None, segment)),
        })
    }

    /// Rewrites a path in this pattern's spelling. If the path doesn't match, the wildcards take the values that the
    /// `previous` pattern's wildcards matched, by name or else in order.
    ///
    /// Returns `None` if that leaves a wildcard without a value, or if the path belongs to another handler. That is so
    /// if this pattern is a strict subset of the previous one, or if it has different wildcards and would move or drop
    /// a segment that a wildcard matched.
    pub fn rewrite_path(&self, path: &str, previous: Option<&PathPattern>) -> Option<String> {
        let fits = RequestPath::parse(path, PathMatching::Any).is_ok_and(|path| self.matches(&path));
        if !fits && previous.is_some_and(|previous| self.is_strict_subset_of(previous)) {
            return None;
        }
        let read_by = if fits { Some(self) } else { previous };
        let values = read_by.into_iter().flat_map(|pattern| pattern.wildcard_segments(path));
        let (named, others): (Vec<_>, Vec<_>) =
            values.partition(|(name, _)| name.is_some_and(|name| self.parameter_index(name).is_some()));
        let mut others = others.into_iter().map(|(_, value)| value);
        let segments = self.segments.iter().map(|segment| match segment {
            Segment::Literal { exact, .. } => Some(exact.as_str()),
            Segment::Any { name } => {
                let same = named.iter().find(|(other, _)| *other == name.as_deref());
                same.map(|(_, value)| *value).or_else(|| others.next())
            }
        });
        let mut segments: Vec<&str> = segments.collect::<Option<_>>()?;
        segments.extend(others.filter(|_| self.is_open));
        if let Some(previous) = previous.filter(|previous| !fits && !self.has_same_wildcards(previous)) {
            let mut given = path.split('/').filter(|segment| !segment.is_empty()).enumerate();
            let is_literal = |at: usize| matches!(previous.segments.get(at), Some(Segment::Literal { .. }));
            if !given.all(|(at, segment)| is_literal(at) || segments.get(at) == Some(&segment)) {
                return None;
            }
        }
        let ends_like = if self.is_open { path } else { &self.text };
        if ends_like.ends_with('/') {
            segments.push("");
        }
        Some(format!("/{}", segments.join("/")))
    }

    /// Returns whether each handler that this pattern matches has a counterpart under `other`: this pattern has no
    /// wildcards, or the same ones.
    pub fn is_literal_or_has_same_wildcards(&self, other: &PathPattern) -> bool {
        let is_literal = !self.is_open && self.segments.iter().all(|it| matches!(it, Segment::Literal { .. }));
        is_literal || self.has_same_wildcards(other)
    }

    /// Returns whether both patterns have the same number of wildcards of each kind, so that they match equally many
    /// handlers.
    fn has_same_wildcards(&self, other: &PathPattern) -> bool {
        let single =
            |it: &PathPattern| it.segments.iter().filter(|segment| matches!(segment, Segment::Any { .. })).count();
        (single(self), self.is_open) == (single(other), other.is_open)
    }

    /// Returns whether two patterns differ at most in case, in a trailing slash and in the names of wildcards.
    pub fn eq_ignoring_spelling(&self, other: &PathPattern) -> bool {
        self.covers_ignoring_spelling(other) && other.covers_ignoring_spelling(self)
    }

    /// Like [`covers`](Self::covers), but regardless of case and a final slash.
    pub fn covers_ignoring_spelling(&self, other: &PathPattern) -> bool {
        let (own, others) = (self.segments.len(), other.segments.len());
        (if self.is_open { own <= others } else { own == others && !other.is_open })
            && (0..own).all(|at| self.literal_at(at).is_none_or(|literal| other.literal_at(at) == Some(literal)))
    }

    /// Returns whether some path matches both patterns, regardless of its spelling.
    pub(super) fn overlaps(&self, other: &PathPattern) -> bool {
        let (own, others) = (self.segments.len(), other.segments.len());
        (own >= others || self.is_open)
            && (others >= own || other.is_open)
            && (0..own).all(|at| self.literal_at(at).zip(other.literal_at(at)).is_none_or(|(own, other)| own == other))
    }

    /// Returns whether this pattern matches a strict subset of the paths that `other` matches.
    pub fn is_strict_subset_of(&self, other: &PathPattern) -> bool {
        other.covers(self) && !self.covers(other)
    }

    /// Returns whether every path that matches `other` also matches this pattern.
    pub fn covers(&self, other: &PathPattern) -> bool {
        let has_length = match self.is_open {
            true => self.segments.len() <= other.segments.len(),
            false => {
                !other.is_open
                    && self.segments.len() == other.segments.len()
                    && self.text.ends_with('/') == other.text.ends_with('/')
            }
        };
        let covers = |(own, other): (&Segment, &Segment)| matches!(own, Segment::Any { .. }) || own == other;
        has_length && self.segments.iter().zip(&other.segments).all(covers)
    }

    /// Finds a segment that other routers read as a parameter: `:id`, `<int:id>`, `[id]` or a regular expression.
    /// Returns it with a name for the parameter.
    pub(super) fn find_other_router_parameter(&self) -> Option<(&str, &str)> {
        let is_name = |name: &&str| {
            name.starts_with(|char: char| char.is_ascii_alphabetic() || char == '_')
                && name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_')
        };
        self.text.split('/').find_map(|segment| {
            let within = |open: char, close: char| segment.strip_prefix(open)?.strip_suffix(close);
            let name = segment.strip_prefix(':').or(within('<', '>')).or(within('[', ']')).or(within('(', ')'))?;
            Some((segment, name.rsplit(':').next().filter(is_name).unwrap_or("id")))
        })
    }

    /// Returns the index of the segment that is the parameter `{name}`.
    pub(super) fn parameter_index(&self, name: &str) -> Option<usize> {
        self.segments.iter().position(|segment| matches!(segment, Segment::Any { name: Some(other) } if other == name))
    }
}

impl Segment {
    fn parse(text: &str, before: &[Segment]) -> Result<Segment, PatternError> {
        if text == "*" {
            return Ok(Segment::Any { name: None });
        }
        if let Some(name) = text.strip_prefix('{').and_then(|text| text.strip_suffix('}')) {
            if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
                return Err(PatternError::Wildcard);
            }
            let segment = Segment::Any { name: Some(name.to_owned()) };
            return if before.contains(&segment) { Err(PatternError::Twice(name.to_owned())) } else { Ok(segment) };
        }
        if text.contains(['*', '{', '}']) {
            return Err(PatternError::Wildcard);
        }
        if matches!(text, "" | "." | "..") {
            return Err(PatternError::Segment);
        }
        Ok(Segment::Literal { normalized: text.to_lowercase(), exact: utf8_percent_encode(text, ENCODED).to_string() })
    }
}

impl TryFrom<String> for PathPattern {
    type Error = PatternError;

    fn try_from(text: String) -> Result<PathPattern, PatternError> {
        PathPattern::parse(&text)
    }
}

impl From<PathPattern> for String {
    fn from(pattern: PathPattern) -> String {
        pattern.text
    }
}

impl fmt::Display for PathPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::gates::PathMatching;

    fn matches(pattern: &str, path: &str) -> (bool, bool) {
        let pattern = PathPattern::parse(pattern).expect(pattern);
        let path = RequestPath::parse(path, PathMatching::Any).expect(path);
        (pattern.matches(&path), pattern.matches_exactly(&path))
    }

    #[test]
    fn path_is_rewritten_to_match_its_edited_pattern() {
        for (previous, path, edited, expected) in [
            ("/hook", "/hook", "/hook/", Some("/hook/")),
            ("/hook/", "/HOOK/", "/", Some("/")),
            ("/a/{x}/{y}", "/a/B%20c/d", "/é/{y}/{x}/", Some("/%C3%A9/d/B%20c/")),
            ("/a/{x}/*", "/a/1/2", "/b/{other}/{x}", Some("/b/2/1")),
            ("/a/**", "/a/1/2/", "/b/**", Some("/b/1/2/")),
            ("/hooks/deploy", "/hooks/deploy", "/hooks/{name}", Some("/hooks/deploy")),
            ("/hook", "/hook", "/hooks/{name}", None),
            ("/hooks/{name}", "/hooks/test", "/hooks/deploy", None),
            ("/hooks/{name}", "/hooks/test", "/v2/deploy", None),
            ("/hooks/{name}", "/hooks/deploy", "/v2/deploy", Some("/v2/deploy")),
            ("/hooks/**", "/hooks/test", "/hooks/deploy/**", None),
            ("/hooks/{name}", "/hooks/test", "/v2/deploy/**", None),
            ("/hooks/{name}/{event}", "/hooks/test/push", "/hooks/deploy/**", None),
            ("/hooks/{name}", "/hooks/github", "/github/deploy", None),
            ("/hooks/{name}", "/hooks/test", "/v2/**", Some("/v2/test")),
        ] {
            let [previous, edited] = [previous, edited].map(|text| PathPattern::parse(text).unwrap());
            assert_eq!(edited.rewrite_path(path, Some(&previous)).as_deref(), expected, "{previous} to {edited}");
        }
    }

    #[test]
    fn patterns_match_the_expected_paths() {
        for (pattern, path, expected) in [
            ("/", "/", (true, true)),
            ("/", "/a", (false, false)),
            ("/", "//", (true, false)),
            ("/**", "/", (true, true)),
            ("/**", "/a/b/", (true, true)),
            ("/login", "/login", (true, true)),
            ("/login", "/login/", (true, false)),
            ("/login", "/LOGIN", (true, false)),
            ("/Login", "/Login", (true, true)),
            ("/login", "/%6cogin", (true, false)),
            ("/login", "//login", (true, false)),
            ("/login", "/login/a", (false, false)),
            ("/login", "/log", (false, false)),
            ("/login/", "/login/", (true, true)),
            ("/login/", "/login", (true, false)),
            ("/a/*/c", "/a/b/c", (true, true)),
            ("/a/*/c", "/a//c", (false, false)),
            ("/a/{b}", "/a/b", (true, true)),
            ("/a/{b}", "/a", (false, false)),
            ("/a/{b}", "/a/", (false, false)),
            ("/a/**", "/a", (true, true)),
            ("/a/**", "/a/b/c", (true, true)),
            ("/a/**", "/ab", (false, false)),
            ("/Ü b", "/%C3%9C%20b", (true, true)),
            ("/Ü b", "/%C3%BC%20B", (true, false)),
        ] {
            assert_eq!(matches(pattern, path), expected, "{pattern} {path}");
        }
    }

    #[test]
    fn malformed_pattern_is_rejected() {
        for text in [
            "", "a", "*", "//", "/a//b", "/a//", "/./a", "/..", "/a%20b", "/a;b", "/a\\b", "/a?b", "/a#b", "/a\n",
            "/a*", "/***", "/**/a", "/a**", "/{}", "/{a-b}", "/{a}b", "/{a", "/a}", "/{a}/{a}",
        ] {
            assert!(PathPattern::parse(text).is_err(), "{text}");
        }
        assert!(PathPattern::parse(&format!("/{}", "a".repeat(PATTERN_BYTES_MAX))).is_err());
        let pattern = PathPattern::parse("/a/{b}/*/{c}/**").expect("valid");
        assert_eq!(
            (pattern.parameter_index("b"), pattern.parameter_index("c"), pattern.parameter_index("d")),
            (Some(1), Some(3), None)
        );
    }

    /// Writes a path in another way that servers may read as the same.
    fn rewrite_path(path: &str, ways: &[u8]) -> String {
        let mut ways = ways.iter().cycle();
        let respelled = path.chars().map(|char| match (char, ways.next()) {
            ('/', Some(1)) => "//".to_owned(),
            (char, Some(2)) if char != '/' => char.to_uppercase().collect(),
            (char, Some(3)) if char != '/' => char.to_string().bytes().map(|byte| format!("%{byte:02X}")).collect(),
            (char, _) => char.to_string(),
        });
        respelled.collect()
    }

    proptest! {
        #[test]
        fn pattern_matches_every_spelling_of_a_path_alike(
            pattern in "(/([abü]{1,2}|\\*|\\{n\\})){0,3}(/\\*\\*|/)",
            path in "(/[abü]{1,2}){0,4}/?",
            ways in prop::collection::vec(0_u8..4, 1..12),
        ) {
            let Ok(pattern) = PathPattern::parse(&pattern) else { return Ok(()) };
            let path = format!("/{}", path.trim_start_matches('/'));
            let other = rewrite_path(&path, &ways);
            let fits = |path: &str| pattern.matches(&RequestPath::parse(path, PathMatching::Any).expect("a path"));
            prop_assert_eq!(fits(&path), fits(&other), "{} {}", path, other);
        }

        #[test]
        fn parsing_never_panics_and_an_exact_match_implies_a_normalized_match(pattern in "/\\PC{0,12}", path in "/[a-c%/.;*0-9F]{0,12}") {
            let (Ok(pattern), Ok(path)) = (PathPattern::parse(&pattern), RequestPath::parse(&path, PathMatching::Any)) else {
                return Ok(());
            };
            prop_assert!(pattern.matches(&path) || !pattern.matches_exactly(&path));
        }
    }
}
