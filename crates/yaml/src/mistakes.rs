//! Detects common mistakes that are valid YAML, but don't mean what their author intended.

use serde_saphyr::granit_parser::{Event, Parser};

use crate::SyntaxError;

const NO_BREAK: [char; 3] = ['\u{a0}', '\u{2007}', '\u{202f}'];
const STANDARD_TAGS: [&str; 10] = ["binary", "bool", "float", "int", "map", "merge", "null", "seq", "str", "timestamp"];

/// Rejects unknown tags. The parser would drop them silently, so that `!env NAME` became the text `NAME`.
pub(crate) fn check_tags(text: &str) -> Result<(), SyntaxError> {
    if !text.contains('!') {
        return Ok(());
    }
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        if let Event::Scalar { tag: Some(tag), .. }
        | Event::SequenceStart { tag: Some(tag), .. }
        | Event::MappingStart { tag: Some(tag), .. } = event
            && let name = [tag.handle(), tag.suffix()].concat()
            && name != "!"
            && !name.strip_prefix("tag:yaml.org,2002:").is_some_and(|name| STANDARD_TAGS.contains(&name))
        {
            let message = "this tag is unknown; write a reference as ${NAME} or ${file:PATH}, and quote a text that begins with !";
            return Err(SyntaxError { line: Some(span.start.line() as u64), message: message.to_owned() });
        }
    }
    Ok(())
}

/// Returns an error for the first no-break space where YAML needs a plain one, as a hint at why a file was rejected.
pub fn find_no_break_space(text: &str) -> Option<SyntaxError> {
    let has_one = |line: &str| {
        !line.trim_start_matches(' ').starts_with('#')
            && line.match_indices(NO_BREAK).any(|(at, space)| {
                let (before, behind) = (line[..at].trim_end_matches(' '), line[at + space.len()..].trim_start());
                before.is_empty()
                    || behind.is_empty()
                    || before.ends_with([':', '-', ',', '[', '{'])
                    || behind.starts_with([':', '#', ']', '}'])
            })
    };
    let message = "this line has a no-break space, which YAML takes for a letter; write a plain space".to_owned();
    Some(SyntaxError { line: Some(text.lines().position(has_one)? as u64 + 1), message })
}
