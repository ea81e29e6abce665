//! Reports the members in the outer levels of streaming JSON objects, and measures a model's output in them.
//!
//! The objects may be concatenated or in an array. Nothing that a model writes into a response can hide the usage.

use std::mem::take;

use onceward_gates::request::json_scanner::{JsonScanner, TokenKind};

/// The deepest level at which members are reported. No usage field is deeper.
const DEPTH_MAX: usize = 5;
/// The longest name or value that is buffered. None of interest is longer.
const SCALAR_BYTES_MAX: usize = 32;
/// The names of the string fields that hold a model's output, at any depth.
const OUTPUT_FIELDS: [&[u8]; 8] =
    [b"content", b"text", b"arguments", b"partial_json", b"thinking", b"reasoning", b"reasoning_content", b"refusal"];
/// The top-level fields that describe an error, whose text may echo the prompt and isn't counted.
const ERRORS: [&[u8]; 3] = [b"error", b"errors", b"detail"];

#[derive(Default)]
pub struct MemberReader {
    scanner: JsonScanner,
    /// The name of the current member at each depth. It is empty inside an array.
    names: [Vec<u8>; DEPTH_MAX],
    /// The start of the latest string or word, as it is written.
    scalar: Vec<u8>,
    /// The depth of the word that is being read, if any.
    word_depth: Option<usize>,
    is_after_colon: bool,
    /// The counter of [`ScanEvent::Output`] to which the current member's text is added, if any.
    counter: Option<usize>,
}

pub enum ScanEvent<'s> {
    /// A member: the path of names that leads to it, and its value.
    Member(&'s [&'s [u8]], ScannedValue<'s>),
    /// More of a model's output. Counter 0 is for `delta` fields, and 1 for those of [`OUTPUT_FIELDS`].
    Output { counter: usize, bytes: usize },
    /// A bare word outside of any object, such as `DONE`.
    Word(&'s [u8]),
    /// An outermost object is complete.
    End,
}

#[derive(Clone, Copy)]
pub enum ScannedValue<'s> {
    /// A number, `null`, `true` or `false`.
    Word(&'s [u8]),
    Text(&'s [u8]),
    Other,
}

impl MemberReader {
    /// Discards the incomplete object.
    pub fn reset(&mut self) {
        (self.scanner, self.word_depth, self.is_after_colon) = Default::default();
    }

    pub fn read(&mut self, mut chunk: &[u8], found: &mut impl FnMut(ScanEvent<'_>)) {
        while let Some(token) = self.scanner.next_token(&mut chunk) {
            if let Some(depth) = self.word_depth.take_if(|_| token.kind != TokenKind::Word) {
                self.end_value(depth, |word| ScannedValue::Word(word), found);
            }
            match token.kind {
                TokenKind::Word | TokenKind::Escape | TokenKind::Text => {
                    if token.kind == TokenKind::Word && self.word_depth.replace(token.depth).is_none() {
                        self.scalar.clear();
                    }
                    token.append_to(&mut self.scalar, SCALAR_BYTES_MAX);
                    if let (TokenKind::Text, Some(counter)) = (token.kind, self.counter) {
                        found(ScanEvent::Output { counter, bytes: token.bytes.len() });
                    }
                }
                TokenKind::StringStart => self.scalar.clear(),
                TokenKind::StringEnd => self.end_value(token.depth, |text| ScannedValue::Text(text), found),
                TokenKind::Colon => self.end_name(token.depth),
                TokenKind::Open => {
                    self.end_value(token.depth, |_| ScannedValue::Other, found);
                    self.names.iter_mut().skip(token.depth).for_each(Vec::clear);
                    self.counter = None;
                }
                TokenKind::Close => {
                    self.is_after_colon = false;
                    if token.depth == 0 {
                        found(ScanEvent::End);
                    }
                }
                TokenKind::Comma | TokenKind::OtherBracket => self.counter = None,
                TokenKind::Space => {}
            }
        }
    }

    fn end_name(&mut self, depth: usize) {
        self.counter = match &self.scalar[..] {
            _ if depth > 1 && ERRORS.contains(&&self.names[0][..]) => None,
            b"delta" => Some(0),
            name => OUTPUT_FIELDS.contains(&name).then_some(1),
        };
        if (1..=DEPTH_MAX).contains(&depth) {
            self.names[depth - 1].clone_from(&self.scalar);
            self.is_after_colon = true;
        }
    }

    fn end_value(&mut self, depth: usize, kind: fn(&[u8]) -> ScannedValue<'_>, found: &mut impl FnMut(ScanEvent<'_>)) {
        let value = if self.scalar.len() <= SCALAR_BYTES_MAX { kind(&self.scalar) } else { ScannedValue::Other };
        if take(&mut self.is_after_colon) {
            found(ScanEvent::Member(&self.names.each_ref().map(Vec::as_slice)[..depth], value));
        } else if let (0, ScannedValue::Word(word)) = (depth, value) {
            found(ScanEvent::Word(word));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scanner_memory_stays_bounded_on_endless_names_values_and_nesting() {
        for (start, filler) in
            [("{\"", "a"), ("{\"a\":\"", "\\\""), ("{\"a\":", "1"), ("{\"a\":", "["), ("", "{\"a\":")]
        {
            for size in [1, usize::MAX] {
                let (mut reader, text) = (MemberReader::default(), start.to_owned() + &filler.repeat(100_000));
                text.as_bytes().chunks(size).for_each(|chunk| reader.read(chunk, &mut |_| {}));
                let kept: usize = reader.names.iter().chain([&reader.scalar]).map(Vec::capacity).sum();
                assert!(kept <= 256, "{start}{filler}: {kept}");
            }
        }
    }
}
