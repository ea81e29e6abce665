//! Adds `stream_options.include_usage` to a JSON request of any size while it streams.
//!
//! `stream` may appear anywhere, so `stream_options` is held back and written as the last field. Field names match in
//! any case and with any escapes, because some servers read them that way.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use serde_json::value::RawValue;

use super::json_scanner::{JsonScanner, Token, TokenKind};
use crate::bounds::USAGE_TEXT_BYTES_MAX;

/// The most bytes by which editing can lengthen a request.
pub const GROWTH_BYTES_MAX: usize = 64;
/// The longest field name that is buffered. No name of interest is longer, even with every letter escaped.
const NAME_BYTES_MAX: usize = 128;
/// The JSON values that count as false. Servers read any other value of a flag as true, or reject it.
const FALSE_VALUES: [&[u8]; 4] = [b"false", b"null", b"0", b"\"false\""];
/// The values of the unrelated `background` field of image requests.
const IMAGE_BACKGROUNDS: [&[u8]; 3] = [b"\"auto\"", b"\"opaque\"", b"\"transparent\""];

/// Rewrites a body while it streams.
pub trait BodyEditor: Unpin {
    fn edit(&mut self, chunk: &[u8], out: &mut Vec<u8>);
    /// Returns the bytes that the editor has held back. It is called at the end of the body.
    fn finish(&mut self) -> Vec<u8>;
}

#[derive(Default)]
pub struct RequestEditor {
    is_added: Arc<OnceLock<bool>>,
    scanner: JsonScanner,
    position: JsonPosition,
    /// The buffered start of the current field name, or of a value of interest.
    held: Vec<u8>,
    has_member: bool,
    is_stream: bool,
    is_background: bool,
    options: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum JsonPosition {
    #[default]
    Start,
    Name,
    Stream,
    Background,
    Options,
    OtherMember,
    /// The object has ended, or the body is not a JSON object.
    Done,
}

/// Compares field names ignoring case as Go's decoder does, which also reads `ſ` as `s` and the Kelvin sign as `k`.
fn field_name_matches(name: &str, ours: &str) -> bool {
    name.to_uppercase().to_lowercase() == ours
}

/// Finds out whether a server might read `"background": true` in a body. JSON in UTF-16 always counts, because some
/// servers parse it and the gate doesn't.
#[derive(Default)]
pub struct BackgroundDetector {
    editor: RequestEditor,
    /// The first bytes, among which UTF-16 and UTF-32 have a zero.
    start: Vec<u8>,
    /// The first byte that is neither white space nor a part of such an encoding.
    first_letter: Option<u8>,
}

impl BackgroundDetector {
    /// Reads the next chunk. Returns true no later than for the chunk that ends the body's outermost object.
    pub fn push(&mut self, chunk: &[u8]) -> bool {
        chunk.chunks(USAGE_TEXT_BYTES_MAX).for_each(|part| self.editor.edit(part, &mut Vec::new()));
        self.start.extend(chunk.iter().take(4 - self.start.len()));
        let is_letter = |byte: &u8| !byte.is_ascii_whitespace() && ![0, 0xfe, 0xff].contains(byte);
        self.first_letter = self.first_letter.or_else(|| chunk.iter().copied().find(is_letter));
        self.editor.is_background || (self.first_letter == Some(b'{') && self.start.contains(&0))
    }
}

impl RequestEditor {
    pub fn new(is_added: Arc<OnceLock<bool>>) -> RequestEditor {
        RequestEditor { is_added, ..RequestEditor::default() }
    }

    fn edit_token(&mut self, token: Token<'_>, out: &mut Vec<u8>) {
        match (self.position, token.kind) {
            (JsonPosition::Start, kind) => {
                out.extend(token.bytes);
                self.position = match kind {
                    TokenKind::Open => JsonPosition::Name,
                    TokenKind::Space => JsonPosition::Start,
                    // Python's parser skips a byte order mark, so one must not hide the fields.
                    _ if token.bytes.iter().all(|byte| "\u{feff}".as_bytes().contains(byte)) => JsonPosition::Start,
                    _ => JsonPosition::Done,
                };
            }
            (_, kind) if token.ends_member() => self.end_member(kind == TokenKind::Close, out),
            (JsonPosition::Name | JsonPosition::Options, TokenKind::Space) => {}
            (JsonPosition::Name, _) => self.read_name(token, out),
            (JsonPosition::Options, _) => token.append_to(&mut self.held, USAGE_TEXT_BYTES_MAX),
            (JsonPosition::OtherMember, _) | (_, TokenKind::Space) => out.extend(token.bytes),
            _ => {
                out.extend(token.bytes);
                token.append_to(&mut self.held, USAGE_TEXT_BYTES_MAX);
            }
        }
    }

    fn read_name(&mut self, token: Token<'_>, out: &mut Vec<u8>) {
        self.held.extend(token.bytes);
        let is_open = matches!(token.kind, TokenKind::StringStart | TokenKind::Escape | TokenKind::Text);
        if is_open && self.held.len() <= NAME_BYTES_MAX {
            return;
        }
        let name: String = serde_json::from_slice(&self.held).unwrap_or_default();
        if field_name_matches(&name, "stream_options") {
            self.position = JsonPosition::Options;
            return self.held.clear();
        }
        self.position = match () {
            () if field_name_matches(&name, "stream") => JsonPosition::Stream,
            () if field_name_matches(&name, "background") => JsonPosition::Background,
            () => JsonPosition::OtherMember,
        };
        self.begin_member(out);
        out.append(&mut self.held);
    }

    fn begin_member(&mut self, out: &mut Vec<u8>) {
        out.extend(std::mem::replace(&mut self.has_member, true).then_some(b','));
    }

    fn end_member(&mut self, is_last: bool, out: &mut Vec<u8>) {
        let held = std::mem::take(&mut self.held);
        let value = held.strip_prefix(b":").unwrap_or_default();
        match std::mem::replace(&mut self.position, JsonPosition::Name) {
            JsonPosition::Stream => self.is_stream |= !FALSE_VALUES.contains(&value),
            JsonPosition::Background => {
                self.is_background |= !FALSE_VALUES.contains(&value) && !IMAGE_BACKGROUNDS.contains(&value)
            }
            JsonPosition::Options => self.options = (held.len() <= USAGE_TEXT_BYTES_MAX).then(|| value.to_vec()),
            _ => {}
        }
        if !is_last {
            return;
        }
        let given = self.options.take();
        let (options, is_added) = if self.is_stream { with_include_usage(given.as_deref()) } else { (given, false) };
        if let Some(options) = options {
            self.begin_member(out);
            out.extend([&b"\"stream_options\":"[..], &options].concat());
        }
        self.is_added.get_or_init(|| is_added);
        self.position = JsonPosition::Done;
        out.push(b'}');
    }
}

/// Returns `stream_options` with `include_usage` set, and whether the client had not set it itself.
fn with_include_usage(given: Option<&[u8]>) -> (Option<Vec<u8>>, bool) {
    let mut options: BTreeMap<String, &RawValue> =
        given.and_then(|it| serde_json::from_slice(it).ok()).unwrap_or_default();
    let was_set = options.get("include_usage").is_some_and(|value| value.get() == "true");
    options.retain(|name, _| !field_name_matches(name, "include_usage"));
    options.insert("include_usage".to_owned(), RawValue::TRUE);
    (serde_json::to_vec(&options).ok(), !was_set)
}

impl BodyEditor for RequestEditor {
    fn edit(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        // A NUL byte indicates JSON in UTF-16, which is passed through unedited.
        let (mut json, from_nul) = chunk.split_at(memchr::memchr(0, chunk).unwrap_or(chunk.len()));
        while self.position != JsonPosition::Done
            && let Some(token) = self.scanner.next_token(&mut json)
        {
            self.edit_token(token, out);
        }
        if !from_nul.is_empty() {
            self.position = JsonPosition::Done;
        }
        out.extend(json);
        out.extend(from_nul);
    }

    /// Drops any bytes that are still held back, because they belong to a malformed object.
    fn finish(&mut self) -> Vec<u8> {
        Vec::new()
    }
}
