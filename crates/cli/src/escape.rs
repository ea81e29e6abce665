//! This module makes other people's text safe to print on a terminal.

use std::borrow::Cow;

/// Returns whether a character gives a command to the terminal, begins a line, or reverses the text behind it.
fn is_command(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escaped(text: &str, kept: &[char], escape: impl Fn(char) -> String) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match is_command(character) && !kept.contains(&character) {
            true => escaped.push_str(&escape(character)),
            false => escaped.push(character),
        }
    }
    escaped
}

/// Escapes a text that may have several lines.
pub fn clean(text: &str) -> String {
    escaped(text, &['\n', '\t'], |character| character.escape_default().to_string())
}

/// Escapes a value, so that it can't pass for another line or column of the output.
pub fn line(text: &str) -> String {
    escaped(text, &[], |character| character.escape_default().to_string())
}

/// Escapes JSON, and keeps its meaning. JSON itself allows only white space to be one of the first 32 characters.
pub fn json(json: &str) -> String {
    escaped(&json.replace('\r', ""), &['\n', '\t'], |character| format!("\\u{:04x}", u32::from(character)))
}

/// Quotes an argument of a command that somebody may copy into a shell.
pub fn argument(text: &str) -> Cow<'_, str> {
    let is_plain = |character: char| character.is_alphanumeric() || "-_.:/@".contains(character);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.into(),
        false => format!("'{}'", line(text).replace('\'', r"'\''")).into(),
    }
}
