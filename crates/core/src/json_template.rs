//! A JSON document whose strings have placeholders, like `{"text": "Order {payload.order.id} is paid"}`. Endpoints and
//! gates each have their own placeholders.
//!
//! A template is parsed into segments of fixed JSON and placeholders. Rendering only joins them, and every value is
//! written as JSON or escaped for a string, so no value can change the document's structure.

use std::borrow::Cow;

const BYTES_MAX: usize = 16 << 10;
const DEPTH_MAX: usize = 32;
const PLACEHOLDERS_MAX: usize = 100;

/// The set of placeholders that one kind of template accepts.
pub(crate) trait Placeholders {
    type Placeholder;
    /// A list of all valid placeholders, for error messages.
    const ALL: &str;
    const EXAMPLE: &str;
    /// The prefixes of the placeholder names.
    const PREFIXES: &[&str];

    /// Parses a placeholder name. Returns `None` if it is unknown. An error message is meant to follow "the template".
    fn parse(&mut self, name: &str) -> Result<Option<Self::Placeholder>, String>;
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct JsonTemplate<P> {
    segments: Vec<Segment<P>>,
}

#[derive(Debug, PartialEq, Eq)]
enum Segment<P> {
    Json(String),
    /// A string that is only a placeholder. The value keeps its type.
    Value(P),
    /// A placeholder within a longer string.
    Text(P),
}

impl<P> JsonTemplate<P> {
    /// Parses a template from `text`, which must be valid JSON. An error message is meant to follow "the template".
    pub(crate) fn parse(mut text: &str, known: &mut impl Placeholders<Placeholder = P>) -> Result<Self, String> {
        if text.len() > BYTES_MAX {
            return Err(format!("must have at most {BYTES_MAX} bytes"));
        }
        let (mut template, mut depth) = (JsonTemplate { segments: Vec::new() }, 0);
        while let Some(start) = text.find('"') {
            template.push_raw_json(&text[..start], &mut depth)?;
            let mut strings = serde_json::Deserializer::from_str(&text[start..]).into_iter::<String>();
            let string = strings.next().and_then(Result::ok).ok_or("must have only strings of whole characters")?;
            text = &text[start + strings.byte_offset()..];
            match text.trim_start().starts_with(':') {
                true => template.segments.push(Segment::Json(quoted(&string))),
                false => template.add_string(&string, known)?,
            }
        }
        template.push_raw_json(text, &mut depth)?;
        if template.segments.iter().filter(|segment| !matches!(segment, Segment::Json(_))).count() > PLACEHOLDERS_MAX {
            return Err(format!("must have at most {PLACEHOLDERS_MAX} placeholders"));
        }
        Ok(template)
    }

    /// Appends the JSON between two strings, and tracks the nesting depth of its brackets.
    fn push_raw_json(&mut self, json: &str, depth: &mut usize) -> Result<(), String> {
        for byte in json.bytes() {
            *depth = (*depth + usize::from(b"[{".contains(&byte))).saturating_sub(b"]}".contains(&byte).into());
            if *depth > DEPTH_MAX {
                return Err(format!("must have at most {DEPTH_MAX} levels"));
            }
        }
        self.segments.push(Segment::Json(json.split_whitespace().collect()));
        Ok(())
    }

    fn add_string<K: Placeholders<Placeholder = P>>(&mut self, mut rest: &str, known: &mut K) -> Result<(), String> {
        if let Some(name) = rest.strip_prefix('{').and_then(|it| it.strip_suffix('}'))
            && !name.contains(['{', '}'])
        {
            self.segments.push(Segment::Value(parse_placeholder(name, known)?));
            return Ok(());
        }
        let mut fixed = String::from('"');
        while let Some(at) = rest.find(['{', '}']) {
            let (brace, after) = rest[at..].split_at(1);
            fixed.push_str(&escaped(&rest[..at]));
            let doubled = after.strip_prefix('{').map(str::trim_start);
            if brace == "{" && doubled.is_some_and(|it| K::PREFIXES.iter().any(|prefix| it.starts_with(prefix))) {
                return Err(format!("must have single braces around a placeholder, like {}", K::EXAMPLE));
            }
            if brace == "}" || after.starts_with('{') {
                fixed.push_str(brace);
                rest = after.strip_prefix(brace).unwrap_or(after);
                continue;
            }
            let (name, after) = after.split_once('}').ok_or("has a { without its }; write {{ for the character")?;
            self.segments
                .extend([Segment::Json(std::mem::take(&mut fixed)), Segment::Text(parse_placeholder(name, known)?)]);
            rest = after;
        }
        self.segments.push(Segment::Json(fixed + &escaped(rest) + "\""));
        Ok(())
    }

    /// Returns the parts of the document in order. `json_of` gives the value of a placeholder as JSON.
    pub(crate) fn render<'a>(&'a self, json_of: impl Fn(&P) -> &'a str) -> impl Iterator<Item = Cow<'a, str>> {
        self.segments.iter().map(move |segment| match segment {
            Segment::Json(json) => json.into(),
            Segment::Value(placeholder) => json_of(placeholder).into(),
            Segment::Text(placeholder) => match json_of(placeholder) {
                "null" => "".into(),
                string if string.starts_with('"') => string[1..string.len() - 1].into(),
                other => escaped(other).into(),
            },
        })
    }
}

fn parse_placeholder<K: Placeholders>(name: &str, known: &mut K) -> Result<K::Placeholder, String> {
    known.parse(name.trim())?.ok_or_else(|| {
        format!("has the unknown placeholder {{{name:.60}}}; there are {}, and {{{{ is the character {{", K::ALL)
    })
}

pub(crate) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Escapes text for use inside a JSON string, without adding the quotes.
fn escaped(text: &str) -> String {
    let quoted = quoted(text);
    quoted[1..quoted.len() - 1].to_owned()
}
