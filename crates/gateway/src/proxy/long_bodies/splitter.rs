//! Splits a streaming form or JSON object into its fields, and buffers only the start of one field at a time.

use std::mem::take;

use axum::http::HeaderMap;
use memchr::memmem;
use onceward_gates::request::{
    fields::{content_type_of, may_have_part_named, may_mention, media_type_of},
    multipart::unambiguous_boundary,
};

use onceward_gates::request::json_scanner::{JsonScanner, TokenKind};

pub const FIELD_BYTES_MAX: usize = 8 << 10;

/// One field of a streamed body, wrapped as a complete body so that the usual parsers can read it.
#[derive(Debug, PartialEq)]
pub enum FieldExcerpt {
    Complete(Vec<u8>),
    /// The field was too long, so its value is replaced by a placeholder.
    Truncated(Vec<u8>),
    /// Not even the field's name could be read.
    Unreadable,
}

pub struct FieldSplitter {
    /// The separator between the fields of a form. It is empty for JSON.
    delimiter: Vec<u8>,
    /// The last bytes read, which may be the start of a delimiter.
    tail: Vec<u8>,
    /// The scanner of a JSON body, until its object ends or can't be followed.
    json: Option<JsonScanner>,
    /// Whether a multipart part has begun with CRLF. If so, a parser may treat a bare LF as part of a header.
    has_crlf: bool,
    field: Vec<u8>,
    names: Vec<String>,
    found: Vec<FieldExcerpt>,
}

impl FieldSplitter {
    /// Creates a splitter that skips most fields with none of these `names`. Returns `None` if parsers could split the
    /// body differently.
    pub fn new(headers: &HeaderMap, names: Vec<String>) -> Option<FieldSplitter> {
        let whole = content_type_of(headers);
        let delimiter = match media_type_of(&whole) {
            kind if kind.starts_with("multipart/") => format!("--{}", unambiguous_boundary(headers)?).into_bytes(),
            kind if kind.contains("json") => Vec::new(),
            _ if whole.contains("json") => return None,
            _ => vec![b'&'],
        };
        Some(FieldSplitter {
            delimiter,
            names,
            tail: Vec::new(),
            json: Some(JsonScanner::default()),
            has_crlf: false,
            field: Vec::new(),
            found: Vec::new(),
        })
    }

    /// Consumes the next chunk, and returns the fields that it completes.
    pub fn push_chunk(&mut self, bytes: &[u8], is_last: bool) -> Vec<FieldExcerpt> {
        if self.delimiter.is_empty() {
            self.read_json(bytes);
            return take(&mut self.found);
        }
        let (bytes, delimiter, mut from) = ([&self.tail, bytes].concat(), self.delimiter.clone(), 0);
        for at in memmem::find_iter(&bytes, &delimiter).chain(is_last.then_some(bytes.len())) {
            self.append_to_field(&bytes[from..at]);
            self.end_field();
            from = bytes.len().min(at + delimiter.len());
        }
        let certain = bytes.len().saturating_sub(delimiter.len() - 1).max(from);
        self.append_to_field(&bytes[from..certain]);
        self.tail = bytes[certain..].to_vec();
        take(&mut self.found)
    }

    /// Returns how many trailing bytes must be held back because they may be an unfinished wanted field. Django parses
    /// a form even if it is cut off.
    pub fn bytes_to_hold_back(&self) -> usize {
        if self.delimiter.is_empty() || self.field.len() == FIELD_BYTES_MAX {
            return 0;
        }
        let open = [&self.field[..], &self.tail].concat();
        if self.names.iter().any(|name| may_mention(&open, name)) { open.len() } else { 0 }
    }

    fn read_json(&mut self, mut bytes: &[u8]) {
        let Some(mut json) = self.json.take() else { return };
        while let Some(token) = match self.field.len() {
            FIELD_BYTES_MAX => json.skip_member(&mut bytes),
            _ => json.next_token(&mut bytes),
        } {
            match (token.kind, token.depth) {
                (TokenKind::Space, _) | (TokenKind::Open, 0) => {}
                // Ruby's JSON parser accepts comments, which the scanner can't follow.
                _ if token.begins_comment() => return self.found.push(FieldExcerpt::Unreadable),
                (TokenKind::Comma, 1) => self.end_field(),
                (TokenKind::Close, 0) => return self.end_field(),
                (_, 0) => return,
                _ => self.append_to_field(token.bytes),
            }
        }
        self.json = Some(json);
    }

    fn append_to_field(&mut self, bytes: &[u8]) {
        let remaining = FIELD_BYTES_MAX - self.field.len();
        self.field.extend_from_slice(&bytes[..bytes.len().min(remaining)]);
        if (1..=bytes.len()).contains(&remaining) {
            self.found.extend(self.excerpt());
        }
    }

    fn end_field(&mut self) {
        self.has_crlf |= self.field.starts_with(b"\r\n");
        if self.field.len() < FIELD_BYTES_MAX {
            self.found.extend(self.excerpt());
        }
        self.field.clear();
    }

    fn excerpt(&self) -> Option<FieldExcerpt> {
        let (field, delimiter, is_cut) = (&self.field[..], &self.delimiter[..], self.field.len() == FIELD_BYTES_MAX);
        let closing = [delimiter, b"--"].concat();
        let (before_value, some_value, [start, end]): (&[u8], &[u8], [&[u8]; 2]) = match delimiter {
            [] => (b"\":", b"1", [b"{", b"}"]),
            b"&" => (b"=", b"1", [b"", b""]),
            _ => (b"\r\n\r\n", b"1\r\n", [delimiter, &closing]),
        };
        let head = memmem::find(field, before_value).map(|at| &field[..at + before_value.len()]);
        let is_wanted =
            self.names.iter().any(|name| may_mention(if is_cut { head.unwrap_or(field) } else { field }, name));
        match head {
            _ if !is_cut => is_wanted.then(|| FieldExcerpt::Complete([start, field, end].concat())),
            Some(head) if delimiter.is_empty() && field.get(head.len()) == Some(&b'{') => None,
            _ if delimiter.len() > 1
                && !self.has_crlf
                && field[0] == b'\n'
                && memmem::find(field, b"\n\n").is_some() =>
            {
                self.names.iter().any(|name| may_have_part_named(field, name)).then_some(FieldExcerpt::Unreadable)
            }
            _ if delimiter.len() > 1 && !(field.starts_with(b"\r\n") && field[2].is_ascii_alphabetic()) => {
                Some(FieldExcerpt::Unreadable)
            }
            Some(head) => is_wanted.then(|| FieldExcerpt::Truncated([start, head, some_value, end].concat())),
            // curl labels any uploaded file as a form. So a long run without `=` is suspect only if it looks like a
            // padded field name.
            None if delimiter == b"&" => {
                let is_padding = |bytes: &[u8]| bytes.iter().all(|byte| b" +[]%205BbDd".contains(byte));
                let is_named = self.names.iter().any(|name| may_mention(&field[..64], name));
                let is_padded = is_padding(&field[..32]) && b" +[]%".contains(&field[0]);
                (is_padded || (is_named && field[0] != b'{')).then_some(FieldExcerpt::Unreadable)
            }
            None => Some(FieldExcerpt::Unreadable),
        }
    }
}

#[test]
fn wanted_field_is_held_back_until_it_is_complete() {
    let mut splitter = FieldSplitter::new(&HeaderMap::new(), vec!["id".to_owned()]).unwrap();
    for (bytes, waiting) in [("paid=1", 0), ("&id=1", 4), ("2", 5), ("&", 0)] {
        splitter.push_chunk(bytes.as_bytes(), false);
        assert_eq!(splitter.bytes_to_hold_back(), waiting, "{bytes}");
    }
}

#[test]
fn fields_are_the_same_for_any_chunk_size() {
    let (long, part) = ("x".repeat(9_000), "--b\r\nname=id\r\n\r\n1\r\n--b--");
    for (kind, body, field) in [
        ("", format!("a={long}&id={long}&id=1"), "id=1"),
        (
            "application/json",
            format!(r#" {{"a": ["\"}},{long}\"]}},\\", {{"id": 2}}], "id": "{long}", "id" : 1}}"#),
            r#"{"id":1}"#,
        ),
        ("multipart/form-data; boundary=b", format!("--b\r\nname=id\r\n\r\n{long}\r\n{part}"), part),
    ] {
        for size in [1, 2, 7, body.len()] {
            let headers = HeaderMap::from_iter([(axum::http::header::CONTENT_TYPE, kind.parse().unwrap())]);
            let mut splitter = FieldSplitter::new(&headers, vec!["id".to_owned()]).unwrap();
            let chunks = body.as_bytes().chunks(size).chain([&b""[..]]);
            let found: Vec<_> = chunks.flat_map(|chunk| splitter.push_chunk(chunk, chunk.is_empty())).collect();
            assert_eq!(
                found,
                [FieldExcerpt::Truncated(field.into()), FieldExcerpt::Complete(field.into())],
                "{kind} {size}"
            );
        }
    }
}
