//! Pretty-prints JSON. Only the white space between tokens changes, so numbers, escapes, the order of members and
//! duplicate members stay as they were sent. Parsing the text into values would lose all of these.

use maud::{Markup, html};

/// The largest indented output. Indentation can make deeply nested JSON a hundred times as long, and beyond this size
/// the text is shown as it is.
const INDENTED_BYTES_MAX: usize = 4 << 20;

pub fn render_pretty_json(text: &[u8]) -> Markup {
    let text = String::from_utf8_lossy(text);
    html! { pre tabindex="0" { (indented(&text).as_deref().unwrap_or(&text)) } }
}

/// Puts each member and element of valid JSON on a line of its own. `None` if the result would be too long.
fn indented(text: &str) -> Option<String> {
    let mut out = String::with_capacity(text.len());
    let (mut depth, mut in_string, mut is_escaped) = (0_usize, false, false);
    // The last character outside of strings that wasn't white space.
    let mut previous = ' ';
    for char in text.chars() {
        if in_string {
            in_string = is_escaped || char != '"';
            is_escaped = !is_escaped && char == '\\';
            out.push(char);
            continue;
        }
        if char.is_ascii_whitespace() {
            continue;
        }
        let (has_opened, closes) = (matches!(previous, '{' | '['), matches!(char, '}' | ']'));
        depth = (depth + usize::from(has_opened)).saturating_sub(usize::from(closes));
        // An empty object or list stays on one line.
        if previous == ',' || has_opened != closes {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", depth));
        } else if previous == ':' {
            out.push(' ');
        }
        if out.len() > INDENTED_BYTES_MAX {
            return None;
        }
        out.push(char);
        (in_string, previous) = (char == '"', char);
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pretty_printing_changes_only_the_white_space_between_tokens() {
        let sent = r#" {"z":1E400, "a" :[ 10.10,{ },[],-0 ],"z":"\u00e9 \\", "q":"\" {a, b: ["} "#;
        let shown = r#"{
  "z": 1E400,
  "a": [
    10.10,
    {},
    [],
    -0
  ],
  "z": "\u00e9 \\",
  "q": "\" {a, b: ["
}"#;
        assert_eq!(indented(sent).as_deref(), Some(shown));
    }

    #[test]
    fn json_is_not_indented_if_that_would_make_it_too_large() {
        let deep = format!("{}{}1{}", "[".repeat(120), "1,".repeat(20_000), "]".repeat(120));
        assert_eq!(render_pretty_json(deep.as_bytes()).into_string(), format!("<pre tabindex=\"0\">{deep}</pre>"));
    }
}
