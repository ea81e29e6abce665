//! This module makes text from a cluster safe to print on a terminal.

/// A text without control characters. A key or a webhook's answer could otherwise give commands to the terminal.
pub fn clean(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' | '\t' => clean.push(character),
            _ if character.is_control() => clean.extend(character.escape_default()),
            _ => clean.push(character),
        }
    }
    clean
}

/// JSON on one line without control characters, and with the same meaning. JSON itself escapes only the first 32.
pub fn json(value: &serde_json::Value) -> String {
    let mut json = String::new();
    for character in value.to_string().chars() {
        match character.is_control() {
            true => json.push_str(&format!("\\u{:04x}", u32::from(character))),
            false => json.push(character),
        }
    }
    json
}
