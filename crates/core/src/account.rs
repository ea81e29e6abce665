//! Validated account names and idempotency keys.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The maximum length of an account name. A row's key stores that length in one byte.
pub const ACCOUNT_BYTES_MAX: usize = 255;
/// The maximum length of an idempotency key, without quotes.
pub const KEY_BYTES_MAX: usize = 255;

/// The account that a call is made for. Accounts never see each other's records.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Account(String);

/// An idempotency key: the caller's name for its request, without quotes. [`Key::parse`] also accepts the quoted form.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Key(String);

/// Why an account name or a key is invalid. The message is meant to follow "the account" or "the key".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("must be 1 to 255 bytes long, not {0}")]
    Length(usize),
    #[error("must not contain control characters")]
    Control,
    #[error("begins with a quote, so it must be a whole RFC 8941 string: \"…\" with \\\" and \\\\ as its only escapes")]
    Quoting,
}

fn validate_name(text: &str, bytes_max: usize) -> Result<(), NameError> {
    if text.is_empty() || text.len() > bytes_max {
        return Err(NameError::Length(text.len()));
    }
    if text.chars().any(char::is_control) {
        return Err(NameError::Control);
    }
    Ok(())
}

impl Account {
    pub fn parse(text: &str) -> Result<Account, NameError> {
        const _: () = assert!(ACCOUNT_BYTES_MAX == 255);
        validate_name(text, ACCOUNT_BYTES_MAX)?;
        Ok(Account(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Key {
    /// Accepts the bare form, and the string form of RFC 8941 (section 3.3.3) that the `Idempotency-Key` header uses:
    /// `abc` and `"abc"` are the same key.
    pub fn parse(text: &str) -> Result<Key, NameError> {
        const _: () = assert!(KEY_BYTES_MAX == 255);
        let bare = match text.strip_prefix('"') {
            Some(quoted) => unquote(quoted)?,
            None => text.to_owned(),
        };
        validate_name(&bare, KEY_BYTES_MAX)?;
        Ok(Key(bare))
    }

    /// Returns the key without quotes.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Wraps a key that was read from a row, without validating it again.
    pub(crate) fn from_stored(bare: &str) -> Key {
        Key(bare.to_owned())
    }
}

/// The sending node has already validated the name. It is validated again because a row's key has only one byte for the
/// name's length.
impl TryFrom<String> for Account {
    type Error = NameError;

    fn try_from(text: String) -> Result<Account, NameError> {
        validate_name(&text, ACCOUNT_BYTES_MAX)?;
        Ok(Account(text))
    }
}

/// Validates a key that has already been unquoted.
impl TryFrom<String> for Key {
    type Error = NameError;

    fn try_from(bare: String) -> Result<Key, NameError> {
        validate_name(&bare, KEY_BYTES_MAX)?;
        Ok(Key(bare))
    }
}

/// Writes a form that [`Key::parse`] reads as the same key: quoted if the bare form begins with a quote.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.starts_with('"') {
            write!(f, "\"{}\"", self.0.replace('\\', "\\\\").replace('"', "\\\""))
        } else {
            f.write_str(&self.0)
        }
    }
}

/// Decodes an RFC 8941 string, without its opening quote.
fn unquote(quoted: &str) -> Result<String, NameError> {
    let mut bare = String::with_capacity(quoted.len());
    let mut chars = quoted.chars();
    while let Some(char) = chars.next() {
        match char {
            '"' if chars.as_str().is_empty() => return Ok(bare),
            '\\' => match chars.next() {
                Some(escaped @ ('"' | '\\')) => bare.push(escaped),
                _ => return Err(NameError::Quoting),
            },
            '"' => return Err(NameError::Quoting),
            other => bare.push(other),
        }
    }
    Err(NameError::Quoting)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Result<String, NameError> {
        Key::parse(text).map(|key| key.as_str().to_owned())
    }

    #[test]
    fn quoted_and_unquoted_forms_parse_to_the_same_key() {
        assert_eq!(key("abc"), key("\"abc\""));
        assert_eq!(key(r#""a\"b\\c""#), Ok(r#"a"b\c"#.to_owned()));
        assert_eq!(key(r#"a"b\c"#), Ok(r#"a"b\c"#.to_owned()), "a bare key is taken as it is");
        for wrong in ["\"abc", "\"", r#""a"b""#, r#""a\b""#, r#""a\"#, "\"abc\";x=1"] {
            assert_eq!(key(wrong), Err(NameError::Quoting), "{wrong}");
        }
        assert_eq!(key("\"\""), Err(NameError::Length(0)));
    }

    #[test]
    fn displayed_key_parses_back_to_the_same_key() {
        for bare in ["abc", "a\"b", "\"abc\"", "\"", "\\\"", "ü \u{2028} %2F/"] {
            let key = Key(bare.to_owned());
            assert_eq!(Key::parse(&key.to_string()), Ok(key));
        }
    }

    #[test]
    fn names_are_1_to_255_bytes_without_control_characters() {
        let long = "ü".repeat(127);
        for good in ["a", " ", "a/b", "a%2Fb", "ü", "\u{fffd}", long.as_str()] {
            assert!(Account::parse(good).is_ok() && Key::parse(good).is_ok(), "{good}");
        }
        assert_eq!(Account::parse(""), Err(NameError::Length(0)));
        assert_eq!(Account::parse(&"ü".repeat(128)), Err(NameError::Length(256)));
        // The length limit applies to the key without its quotes.
        assert_eq!(key(&format!("\"{}\"", "a".repeat(255))).map(|key| key.len()), Ok(255));
        assert_eq!(key(&"a".repeat(256)), Err(NameError::Length(256)));
        for control in ["a\0", "\n", "a\tb", "\u{7f}", "\u{85}"] {
            assert_eq!(Account::parse(control), Err(NameError::Control));
            assert_eq!(key(control), Err(NameError::Control));
        }
    }
}
