//! Recognizes unknown query parameters that were meant as filters. Other unknown parameters, such as the cache buster `_=1`,
//! are ignored. But a list that ignored a filter would cover more than the caller asked for.

/// The names of all filters of lists, and of the iterator, after [`normalize`].
const FILTERS: [&str; 14] = [
    "after",
    "archivestatu",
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
/// The minimum length of a filter name for which typos are detected. Shorter names are one letter away from many
/// ordinary words.
const MISSPELT_LETTERS_MIN: usize = 5;

/// Removes the differences between spellings of a name: case, separators, an index, and the plural.
fn normalize(name: &str) -> String {
    let letters: String = name.chars().filter(char::is_ascii_alphabetic).collect();
    letters.to_ascii_lowercase().trim_end_matches('s').to_owned()
}

/// Returns whether this is the name of a filter, in any spelling or with one wrong letter.
pub fn is_meant_as_filter(name: &str) -> bool {
    let name = normalize(name);
    let is_near = |filter: &str| filter.len().abs_diff(name.len()) <= 1 && strsim::osa_distance(filter, &name) <= 1;
    name.starts_with("exclude")
        || FILTERS.iter().any(|&filter| filter == name || filter.len() >= MISSPELT_LETTERS_MIN && is_near(filter))
}
