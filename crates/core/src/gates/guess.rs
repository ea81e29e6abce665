//! The other paths that a framework may read in a path.

use super::{GateSpec, Pattern};

/// The segments of a path, decoded and in lower case.
pub(super) type Segments = Vec<String>;

const INDEX: &str = "index.php";

impl GateSpec {
    /// `own` is the pattern that the path fits as it is. A segment that it names is taken literally.
    pub(super) fn guess_paths(&self, own: &Pattern, path: &[&str]) -> Vec<Segments> {
        let mut paths = with_other_script(own, path);
        let is_named = own.literal(path.len().saturating_sub(1)).is_some();
        if !is_named {
            let all = paths.iter().map(Vec::as_slice).chain([path]);
            let stems: Vec<_> = all.flat_map(without_suffix).collect();
            paths.extend(stems);
        }
        let names = |pattern: &Pattern, path: &[&str]| {
            pattern.literal(path.len().saturating_sub(1)).is_some() && pattern.fits_plain(path)
        };
        let patterns = || self.routes.iter().map(|route| &route.path);
        if !is_named && !paths.iter().any(|path| patterns().any(|pattern| names(pattern, path))) {
            let all = || paths.iter().map(Vec::as_slice).chain([path]);
            let dotted = patterns().filter(|pattern| *pattern != own && pattern.as_str().contains('.'));
            let longer: Vec<_> = dotted.flat_map(|it| all().filter_map(|path| as_named_by(it, path))).collect();
            paths.extend(longer);
        }
        paths.into_iter().map(|path| path.into_iter().map(str::to_owned).collect()).collect()
    }
}

/// PHP runs the first script in a path, and passes it the rest. Symfony also finds `index.php` anywhere.
fn with_other_script<'p>(own: &Pattern, path: &[&'p str]) -> Vec<Vec<&'p str>> {
    let mut paths = Vec::new();
    let find = |is_script: fn(&&str) -> bool| path.iter().position(is_script).filter(|at| own.literal(*at).is_none());
    if let Some(at) = find(|it| it.ends_with(".php")).filter(|at| at + 1 < path.len() || path[*at] == INDEX) {
        paths.extend([path[..=at].to_vec(), [&path[..at], &path[at + 1..]].concat()]);
    }
    if let Some(at) = find(|it| it.contains(INDEX)) {
        let attached = path[at].split_once(INDEX).map(|(_, rest)| rest).filter(|rest| !rest.is_empty());
        let rest: Vec<_> = attached.into_iter().chain(path[at + 1..].iter().copied()).collect();
        paths.extend(Some(rest).filter(|rest| !rest.is_empty()));
    }
    paths
}

/// Rails ends a name at its last dot, and others at its first.
fn without_suffix<'p>(path: &[&'p str]) -> impl Iterator<Item = Vec<&'p str>> {
    let (last, before) = path.split_last().unwrap_or((&"", &[]));
    let stems = [last.split_once('.'), last.rsplit_once('.')].into_iter().flatten();
    stems.filter(|(stem, _)| !stem.is_empty()).map(move |(stem, _)| [before, &[stem]].concat())
}

/// Cuts the suffix from a parameter that has one dot. Rails counts the dots of the `raw` path, before it decodes.
pub(super) fn without_format<'p>(last: &'p str, raw: &str) -> &'p str {
    let raw = raw.trim_end_matches('/').rsplit('/').next().unwrap_or(raw);
    let [of_raw, of_last] = [raw, last].map(|text| text.split_once('.').filter(|(_, suffix)| !suffix.contains('.')));
    let dots_before = of_raw.or(of_last).map(|(stem, _)| stem.to_lowercase().matches("%2e").count());
    dots_before.and_then(|dots| last.match_indices('.').nth(dots)).map_or(last, |(at, _)| &last[..at])
}

/// Adds the `index.php` or the suffix that a pattern has.
fn as_named_by<'p>(pattern: &'p Pattern, path: &[&'p str]) -> Option<Vec<&'p str>> {
    let longer = match (0..=path.len()).find(|at| pattern.literal(*at) == Some(INDEX)) {
        Some(at) => [&path[..at], &[INDEX], &path[at..]].concat(),
        None => {
            let (last, before) = path.split_last()?;
            let named = pattern.literal(before.len())?;
            let suffix = named.strip_prefix(last)?.strip_prefix('.')?;
            suffix.starts_with(char::is_alphabetic).then(|| [before, &[named]].concat())?
        }
    };
    pattern.fits_plain(&longer).then_some(longer)
}
