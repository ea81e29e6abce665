//! Guesses the other paths to which a web framework may route a request, such as `/login` for `/login.json`.

use super::{GateSpec, PathMatching, PathPattern};

const INDEX_PHP: &str = "index.php";
/// The suffixes that count as response formats: a path with one is billed as the route without it. Other suffixes may
/// be the end of a name, as in `gpt-4.1`.
const FORMAT_SUFFIXES: &[&str] =
    &["api", "atom", "csv", "html", "ics", "js", "json", "pdf", "rss", "txt", "xlsx", "xml", "zip"];
/// The suffixes that count as response formats in a path parameter. They are fewer, because a parameter is often a file
/// name.
pub(super) const PARAMETER_FORMAT_SUFFIXES: &[&str] = &["json", "xml"];

/// Another path to which a framework may route a request.
#[derive(Debug)]
pub(super) struct GuessedPath {
    /// The path's segments, percent-decoded and in lower case.
    pub segments: Vec<String>,
    /// Whether an ordinary request for another handler can look like this. If so, the guess must not change what the
    /// request is billed.
    pub is_weak: bool,
}

impl GateSpec {
    /// Returns the other paths that a framework may read in `path`. `own` is the pattern that `path` matches as
    /// written; a segment that is a literal in `own` is not reinterpreted.
    pub(super) fn guess_paths(&self, own: &PathPattern, path: &[&str]) -> Vec<GuessedPath> {
        let mut paths = Vec::from_iter(php_script_paths(own, path).into_iter().map(|path| (path, false)));
        let is_named = own.literal_at(path.len().saturating_sub(1)).is_some();
        if !is_named {
            let formats = if own.has_parameter_at(path.len().saturating_sub(1)) {
                PARAMETER_FORMAT_SUFFIXES
            } else {
                FORMAT_SUFFIXES
            };
            let is_weak = |suffix| self.paths != PathMatching::Rails && !formats.contains(&suffix);
            let all = paths.iter().map(|(path, _)| path.as_slice()).chain([path]).flat_map(split_off_suffixes);
            let stems = Vec::from_iter(all.map(|(stem, suffix)| (stem, is_weak(suffix))));
            paths.extend(stems);
        }
        let names = |pattern: &PathPattern, path: &[&str]| {
            pattern.literal_at(path.len().saturating_sub(1)).is_some() && pattern.matches_normalized(path)
        };
        let patterns = || self.routes.iter().map(|route| &route.path);
        if !is_named && !paths.iter().any(|(path, _)| patterns().any(|pattern| names(pattern, path))) {
            let mut longer = Vec::new();
            for pattern in patterns().filter(|pattern| *pattern != own && pattern.as_str().contains('.')) {
                for (path, is_weak) in paths.iter().map(|(path, is_weak)| (&path[..], *is_weak)).chain([(path, false)])
                {
                    let adds_suffix = |longer: &[&str]| longer.len() == path.len();
                    longer.extend(extend_to_match(pattern, path).map(|it| (is_weak || adds_suffix(&it), it)));
                }
            }
            paths.extend(longer.into_iter().map(|(is_weak, path)| (path, is_weak)));
        }
        let owned = |path: Vec<&str>| path.into_iter().map(str::to_owned).collect();
        paths.into_iter().map(|(path, is_weak)| GuessedPath { segments: owned(path), is_weak }).collect()
    }
}

/// Returns the paths that PHP may read. PHP runs the first script in a path and passes it the rest, and Symfony also
/// finds `index.php` anywhere.
fn php_script_paths<'p>(own: &PathPattern, path: &[&'p str]) -> Vec<Vec<&'p str>> {
    let mut paths = Vec::new();
    let find =
        |is_script: fn(&&str) -> bool| path.iter().position(is_script).filter(|at| own.literal_at(*at).is_none());
    if let Some(at) = find(|it| it.ends_with(".php")).filter(|at| at + 1 < path.len() || path[*at] == INDEX_PHP) {
        paths.extend([path[..=at].to_vec(), [&path[..at], &path[at + 1..]].concat()]);
    }
    if let Some(at) = find(|it| it.contains(INDEX_PHP)) {
        let attached = path[at].split_once(INDEX_PHP).map(|(_, rest)| rest).filter(|rest| !rest.is_empty());
        let rest: Vec<_> = attached.into_iter().chain(path[at + 1..].iter().copied()).collect();
        paths.extend(Some(rest).filter(|rest| !rest.is_empty()));
    }
    paths
}

/// Returns the path without its suffix, paired with that suffix, in both variants: Rails cuts at the last dot, and
/// other frameworks at the first.
fn split_off_suffixes<'p>(path: &[&'p str]) -> impl Iterator<Item = (Vec<&'p str>, &'p str)> {
    let (last, before) = path.split_last().unwrap_or((&"", &[]));
    let stems = [last.split_once('.'), last.rsplit_once('.')].into_iter().flatten();
    stems.filter(|(stem, _)| !stem.is_empty()).map(move |(stem, suffix)| ([before, &[stem]].concat(), suffix))
}

/// Returns the path extended by the `index.php` or the suffix that `pattern` has, if the pattern then matches it.
fn extend_to_match<'p>(pattern: &'p PathPattern, path: &[&'p str]) -> Option<Vec<&'p str>> {
    let longer = match (0..=path.len()).find(|at| pattern.literal_at(*at) == Some(INDEX_PHP)) {
        Some(at) => [&path[..at], &[INDEX_PHP], &path[at..]].concat(),
        None => {
            let (last, before) = path.split_last()?;
            let named = pattern.literal_at(before.len())?;
            let suffix = named.strip_prefix(last)?.strip_prefix('.')?;
            suffix.starts_with(char::is_alphabetic).then(|| [before, &[named]].concat())?
        }
    };
    pattern.matches_normalized(&longer).then_some(longer)
}
