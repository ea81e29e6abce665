//! Finds the fields for an estimate in the start of a JSON request that is too long to buffer.

use super::scanner::{JsonScanner, ScanEvent, ScannedValue};

/// Returns the last value of each field with one of these dotted `names` that is complete in `start`.
pub fn early_fields(start: &[u8], names: &[&str]) -> Vec<(String, String)> {
    let (mut scanner, mut found) = (JsonScanner::default(), Vec::<(String, String)>::new());
    if names.is_empty() || !start.trim_ascii_start().starts_with(b"{") {
        return found;
    }
    let mut record = |event: ScanEvent<'_>| {
        let ScanEvent::Member(path, ScannedValue::Word(value) | ScannedValue::Text(value)) = event else { return };
        let path = path.join(&b'.');
        if let Some(name) = names.iter().find(|name| value != b"null" && name.as_bytes().eq_ignore_ascii_case(&path)) {
            found.retain(|(known, _)| known != name);
            found.push(((*name).to_owned(), String::from_utf8_lossy(value).into_owned()));
        }
    };
    start.iter().for_each(|byte| scanner.push_byte(*byte, &mut record));
    found
}
