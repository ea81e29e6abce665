//! Finds the members near the top of JSON objects that arrive in pieces. It keeps a few bytes, however large they are.
//!
//! The objects may follow each other, or stand in a list. It checks no grammar, so nothing that a model writes into an
//! answer can hide the usage.

/// No member that matters lies deeper.
const DEPTH_MAX: usize = 5;
/// No name or value that matters is longer.
const TOKEN_BYTES_MAX: usize = 32;
/// A model's output is in strings of these names, at any depth.
const TEXTS: [&[u8]; 8] =
    [b"content", b"text", b"arguments", b"partial_json", b"thinking", b"reasoning", b"reasoning_content", b"refusal"];
/// These outermost members describe an error, which may repeat the prompt.
const ERRORS: [&[u8]; 3] = [b"error", b"errors", b"detail"];

#[derive(Default)]
pub struct Scanner {
    state: ScannerState,
    /// The open objects and lists, without a list around everything.
    depth: usize,
    /// The name of the present member at each depth. It is empty in a list.
    names: [Token; DEPTH_MAX],
    token: Token,
    is_after_colon: bool,
    /// Where the present member counts in `written`.
    counts_in: Option<usize>,
    /// The bytes that the model has written: in `delta`, and in [`TEXTS`].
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

/// A string as it is written, or a word. One that is too long keeps one byte more than any that fits.
#[derive(Clone, Default)]
struct Token(Vec<u8>);

pub enum Found<'s> {
    /// The names that lead to a value, and the value.
    Member(&'s [&'s [u8]], Value<'s>),
    /// A word outside of all objects.
    Word(&'s [u8]),
    /// An outermost object is complete.
    End,
}

#[derive(Clone, Copy)]
pub enum Value<'s> {
    /// A number, `null`, `true` or `false`.
    Word(&'s [u8]),
    Text(&'s [u8]),
    Other,
}

impl Token {
    fn push(&mut self, byte: u8) {
        if self.0.len() <= TOKEN_BYTES_MAX {
            self.0.push(byte);
        }
    }

    fn whole(&self) -> Option<&[u8]> {
        (self.0.len() <= TOKEN_BYTES_MAX).then_some(&self.0)
    }
}

impl Scanner {
    /// Forgets what is incomplete.
    pub fn reset(&mut self) {
        (self.state, self.depth, self.is_after_colon) = (ScannerState::Between, 0, false);
    }

    pub fn read(&mut self, byte: u8, found: &mut impl FnMut(Found<'_>)) {
        let is_in_word = !byte.is_ascii_whitespace() && !b"{}[]:,\"".contains(&byte);
        self.count(byte);
        match (self.state, byte) {
            (ScannerState::Text, b'"') => {
                self.tell(self.token.whole().map_or(Value::Other, Value::Text), found);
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
                self.tell(self.token.whole().map_or(Value::Other, Value::Word), found);
                (self.state, self.is_after_colon) = (ScannerState::Between, false);
                self.read(byte, found);
            }
            (ScannerState::Between, _) if is_in_word => {
                self.token.0.clear();
                self.token.push(byte);
                self.state = ScannerState::Word;
            }
            (ScannerState::Between, _) => self.punctuate(byte, found),
        }
    }

    fn count(&mut self, byte: u8) {
        match (self.state, byte, self.counts_in) {
            (ScannerState::Between, b':', _) if self.depth > 1 && ERRORS.contains(&&self.names[0].0[..]) => {
                self.counts_in = None;
            }
            (ScannerState::Between, b':', _) if self.token.0 == b"delta" => self.counts_in = Some(0),
            (ScannerState::Between, b':', _) => self.counts_in = TEXTS.contains(&&self.token.0[..]).then_some(1),
            (ScannerState::Between, b',' | b'{' | b'[', _) => self.counts_in = None,
            (ScannerState::Text, b'"' | b'\\', _) | (ScannerState::Escape, b'u', _) => {}
            (ScannerState::Text | ScannerState::Escape, _, Some(at)) => self.written[at] += 1,
            _ => {}
        }
    }

    fn punctuate(&mut self, byte: u8, found: &mut impl FnMut(Found<'_>)) {
        match (byte, self.depth) {
            (b'"', _) => {
                self.token.0.clear();
                self.state = ScannerState::Text;
            }
            (b'[' | b']' | b'}' | b':', 0) => {}
            (b'{' | b'[', depth) => {
                self.tell(Value::Other, found);
                self.names.iter_mut().skip(depth).for_each(|name| name.0.clear());
                (self.depth, self.is_after_colon) = (depth.saturating_add(1), false);
            }
            (b'}' | b']', depth) => {
                (self.depth, self.is_after_colon) = (depth - 1, false);
                if self.depth == 0 {
                    found(Found::End);
                }
            }
            (b':', depth @ ..=DEPTH_MAX) => {
                self.names[depth - 1].0.clone_from(&self.token.0);
                self.is_after_colon = true;
            }
            _ => {}
        }
    }

    fn tell(&self, value: Value<'_>, found: &mut impl FnMut(Found<'_>)) {
        match value {
            _ if self.is_after_colon => {
                let names = self.names.each_ref().map(|name| name.0.as_slice());
                found(Found::Member(&names[..self.depth], value));
            }
            Value::Word(word) if self.depth == 0 => found(Found::Word(word)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_endless_takes_memory() {
        for (start, filler) in
            [("{\"", "a"), ("{\"a\":\"", "\\\""), ("{\"a\":", "1"), ("{\"a\":", "["), ("", "{\"a\":")]
        {
            let mut scanner = Scanner::default();
            start.bytes().chain(filler.repeat(100_000).bytes()).for_each(|byte| scanner.read(byte, &mut |_| {}));
            let kept: usize = scanner.names.iter().chain([&scanner.token]).map(|token| token.0.capacity()).sum();
            assert!(kept <= 256, "{start}{filler}: {kept}");
        }
    }
}
