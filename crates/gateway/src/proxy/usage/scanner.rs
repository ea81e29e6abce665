//! A streaming JSON scanner that reports the fields in the outer levels of objects, in constant memory.
//!
//! The objects may be concatenated or in an array. The scanner doesn't validate the grammar, so nothing that a model
//! writes into a response can hide the usage.

/// The deepest level at which fields are reported. No usage field is deeper.
const DEPTH_MAX: usize = 5;
/// The longest name or value that is buffered. None of interest is longer.
const TOKEN_BYTES_MAX: usize = 32;
/// The names of the string fields that hold a model's output, at any depth.
const OUTPUT_FIELDS: [&[u8]; 8] =
    [b"content", b"text", b"arguments", b"partial_json", b"thinking", b"reasoning", b"reasoning_content", b"refusal"];
/// The top-level fields that describe an error, whose text may echo the prompt and isn't counted.
const ERRORS: [&[u8]; 3] = [b"error", b"errors", b"detail"];

#[derive(Default)]
pub struct JsonScanner {
    state: ScannerState,
    /// The number of open objects and arrays, not counting an outermost array.
    depth: usize,
    /// The name of the current field at each depth. It is empty inside an array.
    names: [JsonToken; DEPTH_MAX],
    token: JsonToken,
    is_after_colon: bool,
    /// The index in `written` to which the current field's text is added, if any.
    counts_in: Option<usize>,
    /// The bytes of model output so far: in `delta` fields, and in the fields of [`OUTPUT_FIELDS`].
    pub written: [u64; 2],
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ScannerState {
    #[default]
    Between,
    Word,
    Text,
    Escape,
}

/// The raw bytes of a string or a bare word. It holds at most one byte more than the limit, which marks it as too long.
#[derive(Clone, Default)]
struct JsonToken(Vec<u8>);

pub enum ScanEvent<'s> {
    /// A field: the path of names that leads to it, and its value.
    Member(&'s [&'s [u8]], ScannedValue<'s>),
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

impl JsonToken {
    fn push(&mut self, byte: u8) {
        if self.0.len() <= TOKEN_BYTES_MAX {
            self.0.push(byte);
        }
    }

    fn bytes_if_complete(&self) -> Option<&[u8]> {
        (self.0.len() <= TOKEN_BYTES_MAX).then_some(&self.0)
    }
}

impl JsonScanner {
    /// Discards the incomplete object.
    pub fn reset(&mut self) {
        (self.state, self.depth, self.is_after_colon) = (ScannerState::Between, 0, false);
    }

    pub fn push_byte(&mut self, byte: u8, found: &mut impl FnMut(ScanEvent<'_>)) {
        let is_in_word = !byte.is_ascii_whitespace() && !b"{}[]:,\"".contains(&byte);
        self.count_output_byte(byte);
        match (self.state, byte) {
            (ScannerState::Text, b'"') => {
                self.emit(self.token.bytes_if_complete().map_or(ScannedValue::Other, ScannedValue::Text), found);
                (self.state, self.is_after_colon) = (ScannerState::Between, false);
            }
            (ScannerState::Text | ScannerState::Escape, _) => {
                self.token.push(byte);
                self.state = if self.state == ScannerState::Text && byte == b'\\' {
                    ScannerState::Escape
                } else {
                    ScannerState::Text
                };
            }
            (ScannerState::Word, _) if is_in_word => self.token.push(byte),
            (ScannerState::Word, _) => {
                self.emit(self.token.bytes_if_complete().map_or(ScannedValue::Other, ScannedValue::Word), found);
                (self.state, self.is_after_colon) = (ScannerState::Between, false);
                self.push_byte(byte, found);
            }
            (ScannerState::Between, _) if is_in_word => {
                self.token.0.clear();
                self.token.push(byte);
                self.state = ScannerState::Word;
            }
            (ScannerState::Between, _) => self.handle_punctuation(byte, found),
        }
    }

    fn count_output_byte(&mut self, byte: u8) {
        match (self.state, byte, self.counts_in) {
            (ScannerState::Between, b':', _) if self.depth > 1 && ERRORS.contains(&&self.names[0].0[..]) => {
                self.counts_in = None;
            }
            (ScannerState::Between, b':', _) if self.token.0 == b"delta" => self.counts_in = Some(0),
            (ScannerState::Between, b':', _) => {
                self.counts_in = OUTPUT_FIELDS.contains(&&self.token.0[..]).then_some(1)
            }
            (ScannerState::Between, b',' | b'{' | b'[', _) => self.counts_in = None,
            (ScannerState::Text, b'"' | b'\\', _) | (ScannerState::Escape, b'u', _) => {}
            (ScannerState::Text | ScannerState::Escape, _, Some(at)) => self.written[at] += 1,
            _ => {}
        }
    }

    fn handle_punctuation(&mut self, byte: u8, found: &mut impl FnMut(ScanEvent<'_>)) {
        match (byte, self.depth) {
            (b'"', _) => {
                self.token.0.clear();
                self.state = ScannerState::Text;
            }
            (b'[' | b']' | b'}' | b':', 0) => {}
            (b'{' | b'[', depth) => {
                self.emit(ScannedValue::Other, found);
                self.names.iter_mut().skip(depth).for_each(|name| name.0.clear());
                (self.depth, self.is_after_colon) = (depth.saturating_add(1), false);
            }
            (b'}' | b']', depth) => {
                (self.depth, self.is_after_colon) = (depth - 1, false);
                if self.depth == 0 {
                    found(ScanEvent::End);
                }
            }
            (b':', depth @ ..=DEPTH_MAX) => {
                self.names[depth - 1].0.clone_from(&self.token.0);
                self.is_after_colon = true;
            }
            _ => {}
        }
    }

    fn emit(&self, value: ScannedValue<'_>, found: &mut impl FnMut(ScanEvent<'_>)) {
        match value {
            _ if self.is_after_colon => {
                let names = self.names.each_ref().map(|name| name.0.as_slice());
                found(ScanEvent::Member(&names[..self.depth], value));
            }
            ScannedValue::Word(word) if self.depth == 0 => found(ScanEvent::Word(word)),
            _ => {}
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
            let mut scanner = JsonScanner::default();
            start.bytes().chain(filler.repeat(100_000).bytes()).for_each(|byte| scanner.push_byte(byte, &mut |_| {}));
            let kept: usize = scanner.names.iter().chain([&scanner.token]).map(|token| token.0.capacity()).sum();
            assert!(kept <= 256, "{start}{filler}: {kept}");
        }
    }
}
