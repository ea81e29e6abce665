//! Escapes untrusted text, so that it is safe to print on a terminal.

use std::borrow::Cow;

/// Returns whether a character controls the terminal, starts a new line, or changes the direction of the following
/// text.
fn is_terminal_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape_with(text: &str, kept: &[char], escape: impl Fn(char) -> String) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match is_terminal_control(character) && !kept.contains(&character) {
            true => escaped.push_str(&escape(character)),
            false => escaped.push(character),
        }
    }
    escaped
}

/// Escapes control characters, except for newlines and tabs.
pub fn escape_multiline(text: &str) -> String {
    escape_with(text, &['\n', '\t'], |character| character.escape_default().to_string())
}

/// Escapes all control characters, so that a value can't pass for another line or column of the output.
pub fn escape_single_line(text: &str) -> String {
    escape_with(text, &[], |character| character.escape_default().to_string())
}

/// Escapes the control characters in JSON without changing its meaning. Of the first 32 characters, valid JSON can only
/// contain white space.
pub fn escape_json(json: &str) -> String {
    escape_with(&json.replace('\r', ""), &['\n', '\t'], |character| format!("\\u{:04x}", u32::from(character)))
}

/// Quotes an argument of a command that the user may copy into a shell.
pub fn quote_shell_argument(text: &str) -> Cow<'_, str> {
    let is_plain = |character: char| character.is_alphanumeric() || "-_.:/@".contains(character);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.into(),
        false => format!("'{}'", escape_single_line(text).replace('\'', r"'\''")).into(),
    }
}
