//! Finds the fields for an estimate in a JSON request that is too long to buffer.

use super::members::{MemberReader, ScanEvent, ScannedValue};

#[derive(Default)]
pub struct FieldFinder {
    members: MemberReader,
    names: Vec<String>,
    /// Whether the body is a JSON object, once its first letter has come.
    is_object: Option<bool>,
    /// The last value of each field so far, with its name.
    pub found: Vec<(String, String)>,
}

impl FieldFinder {
    /// Creates a finder for the fields with these dotted names.
    pub fn new<'n>(names: impl Iterator<Item = &'n str>) -> FieldFinder {
        FieldFinder { names: names.map(str::to_owned).collect(), ..FieldFinder::default() }
    }

    pub fn push(&mut self, chunk: &[u8]) {
        let FieldFinder { members, names, is_object, found } = self;
        *is_object = is_object.or_else(|| chunk.trim_ascii_start().first().map(|letter| *letter == b'{'));
        if names.is_empty() || *is_object != Some(true) {
            return;
        }
        let mut record = |event: ScanEvent<'_>| {
            let ScanEvent::Member(path, ScannedValue::Word(value) | ScannedValue::Text(value)) = event else { return };
            let path = path.join(&b'.');
            if let Some(name) =
                names.iter().find(|name| value != b"null" && name.as_bytes().eq_ignore_ascii_case(&path))
            {
                found.retain(|(known, _)| known != name);
                found.push((name.clone(), String::from_utf8_lossy(value).into_owned()));
            }
        };
        members.read(chunk, &mut record);
    }
}
