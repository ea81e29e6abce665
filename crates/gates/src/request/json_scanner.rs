//! Splits JSON into tokens while it streams, in constant memory and for any chunking.
//!
//! The scanner follows only strings, escapes and nesting. It validates nothing, because an upstream may accept what a
//! strict parser refuses, such as `NaN`, and the fields after that must still be found. It also buffers nothing: a
//! string or a word may come as several tokens, and each caller keeps as much of it as it needs.

use std::mem::take;

use memchr::memchr2;

#[derive(Default)]
pub struct JsonScanner {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

#[derive(Clone, Copy)]
pub struct Token<'b> {
    pub kind: TokenKind,
    /// The token as it is written, which is never empty. Every byte of the input is in exactly one token.
    pub bytes: &'b [u8],
    /// The number of objects and arrays around the token, not counting arrays that are outside of all objects.
    pub depth: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    Open,
    Close,
    /// A bracket that doesn't change the depth: that of an outermost array, or one that closes nothing.
    OtherBracket,
    Colon,
    Comma,
    Space,
    /// A part of a number, of a literal, or of anything unknown. A `/` is always the first byte of its token.
    Word,
    StringStart,
    /// The backslash that begins an escape in a string, or the `u` after it.
    Escape,
    /// Any other part of a string.
    Text,
    StringEnd,
}

impl JsonScanner {
    /// Takes the next token off the front of `chunk`. Returns `None` when the chunk is used up.
    // Callers keep the state in registers only if this is inlined, which doubles their speed on short tokens.
    #[inline(always)]
    pub fn next_token<'b>(&mut self, chunk: &mut &'b [u8]) -> Option<Token<'b>> {
        let (&first, rest) = chunk.split_first()?;
        let is_escaped = take(&mut self.is_escaped);
        self.is_escaped = first == b'\\' && !is_escaped;
        let run = |is_part: fn(&u8) -> bool| rest.iter().take_while(|byte| is_part(byte)).count();
        let (kind, more) = match first {
            b'"' if !is_escaped => {
                self.is_in_string = !self.is_in_string;
                (if self.is_in_string { TokenKind::StringStart } else { TokenKind::StringEnd }, 0)
            }
            b'\\' | b'u' if self.is_in_string && is_escaped == (first == b'u') => (TokenKind::Escape, 0),
            _ if self.is_in_string => (TokenKind::Text, memchr2(b'"', b'\\', rest).unwrap_or(rest.len())),
            b'[' | b'}' if self.depth == 0 => (TokenKind::OtherBracket, 0),
            b']' if self.depth <= 1 => (TokenKind::OtherBracket, 0),
            b'{' | b'[' => (TokenKind::Open, 0),
            b'}' | b']' => (TokenKind::Close, 0),
            b':' => (TokenKind::Colon, 0),
            b',' => (TokenKind::Comma, 0),
            b'\\' => (TokenKind::Word, 0),
            _ if first.is_ascii_whitespace() => (TokenKind::Space, run(u8::is_ascii_whitespace)),
            _ => (TokenKind::Word, run(|byte| byte.is_ascii_alphanumeric() || *byte == b'.')),
        };
        let depth = self.depth - usize::from(kind == TokenKind::Close);
        self.depth = depth + usize::from(kind == TokenKind::Open);
        Some(Token { kind, bytes: chunk.split_off(..=more)?, depth })
    }

    /// Skips the rest of a member of an outermost object. Returns the token that ends it, or that begins a comment.
    pub fn skip_member<'b>(&mut self, chunk: &mut &'b [u8]) -> Option<Token<'b>> {
        loop {
            // A long array of numbers would be slow token by token.
            if self.depth > 1 && !self.is_in_string && !self.is_escaped {
                let matters = |byte: &u8| matches!(byte, b'"' | b'\\' | b'/' | b'{' | b'}' | b'[' | b']');
                *chunk = &chunk[chunk.iter().position(matters).unwrap_or(chunk.len())..];
            }
            let token = self.next_token(chunk)?;
            if token.ends_member() || token.begins_comment() {
                return Some(token);
            }
        }
    }
}

impl Token<'_> {
    /// Returns whether the token is the comma or the brace after a member of an outermost object.
    pub fn ends_member(&self) -> bool {
        matches!((self.kind, self.depth), (TokenKind::Comma, 1) | (TokenKind::Close, 0))
    }

    pub fn begins_comment(&self) -> bool {
        self.kind == TokenKind::Word && self.bytes[0] == b'/'
    }

    /// Appends the token to `buffer`, up to one byte more than `bytes_max`, which marks the buffer as too long.
    pub fn append_to(&self, buffer: &mut Vec<u8>, bytes_max: usize) {
        buffer.extend(self.bytes.iter().take((bytes_max + 1).saturating_sub(buffer.len())));
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use proptest::{collection, prelude::*, sample::Index};
    use serde_json::Value;

    use super::*;

    fn documents() -> impl Strategy<Value = Value> {
        let text = r#"([\\"{}\[\],:/ \n\x00u]|\PC){0,8}"#;
        let leaf = prop_oneof![
            any::<Option<bool>>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            text.prop_map(Value::from),
        ];
        leaf.prop_recursive(6, 48, 4, move |inner| {
            prop_oneof![
                collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                collection::vec((text, inner), 0..4).prop_map(Value::from_iter),
            ]
        })
    }

    /// Lists the names and scalars of `value` as serde_json writes them, each with its depth.
    fn scalars(value: &Value, depth: usize) -> Vec<(usize, Vec<u8>)> {
        match value {
            Value::Array(items) => items.iter().flat_map(|it| scalars(it, depth + usize::from(depth > 0))).collect(),
            Value::Object(members) => members
                .iter()
                .flat_map(|(name, it)| [scalars(&name.as_str().into(), depth + 1), scalars(it, depth + 1)].concat())
                .collect(),
            _ => vec![(depth, value.to_string().into_bytes())],
        }
    }

    proptest! {
        #[test]
        fn tokens_agree_with_serde_json_for_any_chunking(
            document in documents(),
            is_pretty: bool,
            cuts in collection::vec(any::<Index>(), 0..64),
        ) {
            let text = if is_pretty { format!("{document:#}") } else { document.to_string() }.into_bytes();
            let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(text.len())).chain([0, text.len()]).collect();
            cuts.sort_unstable();
            let (mut scanner, mut tokens) = (JsonScanner::default(), Vec::new());
            let (mut skipper, mut skipped) = (JsonScanner::default(), 0);
            for &[start, end] in cuts.array_windows() {
                let [mut chunk, mut copy] = [&text[start..end]; 2];
                tokens.extend(from_fn(|| scanner.next_token(&mut chunk)));
                skipped += from_fn(|| skipper.skip_member(&mut copy)).count();
            }
            let join = |tokens: &[Token<'_>]| tokens.iter().flat_map(|token| token.bytes).copied().collect::<Vec<u8>>();
            prop_assert_eq!(&join(&tokens), &text);

            use TokenKind::{Close, Colon, Comma, Open, OtherBracket, Space};
            let parts = tokens.split(|token| matches!(token.kind, Open | Close | OtherBracket | Colon | Comma | Space));
            let found: Vec<_> = parts.filter_map(|part| Some((part.first()?.depth, join(part)))).collect();
            prop_assert_eq!(found, scalars(&document, 0));
            if let Value::Object(members) = &document {
                prop_assert_eq!(skipped, members.len().max(1));
            }
        }
    }
}
