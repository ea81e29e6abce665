//! An endpoint's template is a JSON document that is sent instead of the payload. Its strings have placeholders:
//! `{"text": "Order {payload.order.id} is paid"}`.
//!
//! A template is cut into pieces of fixed JSON and placeholders. Rendering only joins them, and every value is written
//! as JSON or escaped for a string, so no payload can change the document's structure.

use super::{
    bounds::{PATH_DEPTH_MAX, PLACEHOLDERS_MAX, RENDERED_EXTRA_BYTES_MAX, TEMPLATE_BYTES_MAX, TEMPLATE_DEPTH_MAX},
    json_paths::Paths,
    options::Event,
};

const PLACEHOLDERS: &str = "{payload}, {payload.NAME…}, {event.type}, {event.id} and {event.time}";

#[derive(Debug, Default)]
pub struct Template {
    pieces: Vec<Piece>,
    paths: Paths,
}

#[derive(Debug)]
enum Piece {
    Json(String),
    /// A string that is only a placeholder. The value keeps its type.
    Value(Source),
    /// A placeholder within a longer string.
    Text(Source),
}

#[derive(Debug)]
enum Source {
    Payload(Vec<String>),
    Type,
    Id,
    Time,
}

impl Template {
    /// Reads valid JSON. An error completes "the template …".
    pub fn parse(mut text: &str) -> Result<Template, String> {
        if text.len() > TEMPLATE_BYTES_MAX {
            return Err(format!("must have at most {TEMPLATE_BYTES_MAX} bytes"));
        }
        let (mut template, mut depth) = (Template::default(), 0);
        while let Some(start) = text.find('"') {
            template.add_structure(&text[..start], &mut depth)?;
            let mut strings = serde_json::Deserializer::from_str(&text[start..]).into_iter::<String>();
            let string = strings.next().and_then(Result::ok).ok_or("must have only strings of whole characters")?;
            text = &text[start + strings.byte_offset()..];
            match text.trim_start().starts_with(':') {
                true => template.pieces.push(Piece::Json(quoted(&string))),
                false => template.add_string(&string)?,
            }
        }
        template.add_structure(text, &mut depth)?;
        if template.pieces.iter().filter(|piece| !matches!(piece, Piece::Json(_))).count() > PLACEHOLDERS_MAX {
            return Err(format!("must have at most {PLACEHOLDERS_MAX} placeholders"));
        }
        Ok(template)
    }

    /// Adds the JSON between two strings, and counts its brackets.
    fn add_structure(&mut self, json: &str, depth: &mut usize) -> Result<(), String> {
        for byte in json.bytes() {
            *depth = (*depth + usize::from(b"[{".contains(&byte))).saturating_sub(b"]}".contains(&byte).into());
            if *depth > TEMPLATE_DEPTH_MAX {
                return Err(format!("must have at most {TEMPLATE_DEPTH_MAX} levels"));
            }
        }
        self.pieces.push(Piece::Json(json.split_whitespace().collect()));
        Ok(())
    }

    fn add_string(&mut self, mut rest: &str) -> Result<(), String> {
        if let Some(name) = rest.strip_prefix('{').and_then(|it| it.strip_suffix('}'))
            && !name.contains(['{', '}'])
        {
            let source = self.source(name)?;
            self.pieces.push(Piece::Value(source));
            return Ok(());
        }
        let mut fixed = String::from('"');
        while let Some(at) = rest.find(['{', '}']) {
            let (brace, after) = rest[at..].split_at(1);
            fixed.push_str(&escaped(&rest[..at]));
            let doubled = after.strip_prefix('{').map(str::trim_start);
            if brace == "{" && doubled.is_some_and(|it| it.starts_with("payload") || it.starts_with("event.")) {
                return Err("must have single braces around a placeholder, like {payload.id}".to_owned());
            }
            if brace == "}" || after.starts_with('{') {
                fixed.push_str(brace);
                rest = after.strip_prefix(brace).unwrap_or(after);
                continue;
            }
            let (name, after) = after.split_once('}').ok_or("has a { without its }; write {{ for the character")?;
            let source = self.source(name)?;
            self.pieces.extend([Piece::Json(std::mem::take(&mut fixed)), Piece::Text(source)]);
            rest = after;
        }
        self.pieces.push(Piece::Json(fixed + &escaped(rest) + "\""));
        Ok(())
    }

    fn source(&mut self, name: &str) -> Result<Source, String> {
        let is_name = |name: &&str| !name.is_empty() && !name.contains(['{', '[', '|']);
        Ok(match &Vec::from_iter(name.trim().split('.'))[..] {
            ["event", "type"] => Source::Type,
            ["event", "id"] => Source::Id,
            ["event", "time"] => Source::Time,
            ["payload", path @ ..] if path.len() > PATH_DEPTH_MAX => {
                return Err(format!("must name members at most {PATH_DEPTH_MAX} levels deep"));
            }
            ["payload", path @ ..] if path.iter().all(is_name) => {
                path.iter().fold(&mut self.paths, |paths, name| paths.add(name.as_bytes()));
                Source::Payload(path.iter().map(|name| (*name).to_owned()).collect())
            }
            _ => {
                return Err(format!(
                    "has the unknown placeholder {{{name:.60}}}; there are {PLACEHOLDERS}, and {{{{ is the character {{"
                ));
            }
        })
    }

    /// An error completes "the template …".
    pub(super) fn render(&self, event: &Event, payload: &str) -> Result<String, String> {
        let (found, bytes_max) = (self.paths.find(payload), 2 * payload.len() + RENDERED_EXTRA_BYTES_MAX);
        let [event_type, id, time] = [event.event_type.as_str(), &event.id.to_string(), &event.time()].map(quoted);
        let json_of = |source: &Source| match source {
            Source::Payload(path) => {
                path.iter().try_fold(&found, |value, name| value.member(name.as_bytes())).map_or("null", |it| it.text)
            }
            Source::Type => &event_type,
            Source::Id => &id,
            Source::Time => &time,
        };
        let mut body = String::new();
        for piece in &self.pieces {
            match piece {
                Piece::Json(json) => body.push_str(json),
                Piece::Value(source) => body.push_str(json_of(source)),
                Piece::Text(source) => match json_of(source) {
                    "null" => {}
                    string if string.starts_with('"') => body.push_str(&string[1..string.len() - 1]),
                    other => body.push_str(&escaped(other)),
                },
            }
            if body.len() > bytes_max {
                return Err(format!("makes more than {bytes_max} bytes of a payload of {} bytes", payload.len()));
            }
        }
        Ok(body)
    }
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Returns a text as it stands between the quotes of a JSON string.
fn escaped(text: &str) -> String {
    let quoted = quoted(text);
    quoted[1..quoted.len() - 1].to_owned()
}
