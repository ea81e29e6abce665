//! Programs send parameters that mean nothing here, such as `_=1` against caches, and those are ignored. But a list or
//! a job that ignored a filter would cover more than its caller has asked for.

/// The filters of all lists and jobs, and the iterator, in the form of [`plain`].
const FILTERS: [&str; 13] = [
    "after",
    "before",
    "channel",
    "endpointid",
    "eventtype",
    "iterator",
    "since",
    "statu",
    "statuscodecla",
    "tag",
    "task",
    "uid",
    "until",
];
/// Shorter names are one letter away from many ordinary words.
const MISSPELT_LETTERS_MIN: usize = 5;

/// Drops what differs between the spellings of a name: case, separators, an index, and the plural.
fn plain(name: &str) -> String {
    let letters: String = name.chars().filter(char::is_ascii_alphabetic).collect();
    letters.to_ascii_lowercase().trim_end_matches('s').to_owned()
}

/// Returns whether this is the name of a filter, in any spelling or with one wrong letter.
pub fn is_meant_as_filter(name: &str) -> bool {
    let name = plain(name);
    let is_near = |filter: &str| filter.len().abs_diff(name.len()) <= 1 && strsim::osa_distance(filter, &name) <= 1;
    name.starts_with("exclude")
        || FILTERS.iter().any(|&filter| filter == name || filter.len() >= MISSPELT_LETTERS_MIN && is_near(filter))
}
