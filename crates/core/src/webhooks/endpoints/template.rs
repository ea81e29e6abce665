//! An endpoint's template: a JSON document that is sent instead of the payload. Its placeholders refer to the event's
//! metadata and to members of the payload.

use super::{json_paths::PathTree, options::MessageMetadata};
use crate::{
    json_template::{JsonTemplate, Placeholders, quoted},
    webhooks::bounds::{PATH_DEPTH_MAX, RENDERED_EXTRA_BYTES_MAX},
};

#[derive(Debug)]
pub struct Template {
    json: JsonTemplate<TemplateVariable>,
    paths: PathTree,
}

#[derive(Debug)]
pub(crate) enum TemplateVariable {
    Payload(Vec<String>),
    Type,
    Id,
    Time,
}

/// Collects the payload members that a template refers to, so that one pass over a payload finds them all.
impl Placeholders for PathTree {
    type Placeholder = TemplateVariable;
    const ALL: &str = "{payload}, {payload.NAME…}, {event.type}, {event.id} and {event.time}";
    const EXAMPLE: &str = "{payload.id}";
    const PREFIXES: &[&str] = &["payload", "event."];

    fn parse(&mut self, name: &str) -> Result<Option<TemplateVariable>, String> {
        let is_name = |name: &&str| !name.is_empty() && !name.contains(['{', '[', '|']);
        Ok(Some(match &Vec::from_iter(name.split('.'))[..] {
            ["event", "type"] => TemplateVariable::Type,
            ["event", "id"] => TemplateVariable::Id,
            ["event", "time"] => TemplateVariable::Time,
            ["payload", path @ ..] if path.len() > PATH_DEPTH_MAX => {
                return Err(format!("must name members at most {PATH_DEPTH_MAX} levels deep"));
            }
            ["payload", path @ ..] if path.iter().all(is_name) => {
                path.iter().fold(self, |paths, name| paths.add(name.as_bytes()));
                TemplateVariable::Payload(path.iter().map(|name| (*name).to_owned()).collect())
            }
            _ => return Ok(None),
        }))
    }
}

impl Template {
    /// Parses a template from `text`, which must be valid JSON. An error message is meant to follow "the template".
    pub fn parse(text: &str) -> Result<Template, String> {
        let mut paths = PathTree::default();
        Ok(Template { json: JsonTemplate::parse(text, &mut paths)?, paths })
    }

    /// Renders the template for one message. An error message is meant to follow "the template".
    pub(crate) fn render(&self, event: &MessageMetadata, payload: &str) -> Result<String, String> {
        let (found, bytes_max) = (self.paths.extract(payload), 2 * payload.len() + RENDERED_EXTRA_BYTES_MAX);
        let [event_type, id, time] =
            [event.event_type.as_str(), &event.id.to_string(), &event.rfc3339_time()].map(quoted);
        let json_of = |source: &TemplateVariable| match source {
            TemplateVariable::Payload(path) => {
                path.iter().try_fold(&found, |value, name| value.member(name.as_bytes())).map_or("null", |it| it.text)
            }
            TemplateVariable::Type => &event_type,
            TemplateVariable::Id => &id,
            TemplateVariable::Time => &time,
        };
        let mut body = String::new();
        for part in self.json.render(json_of) {
            body.push_str(&part);
            if body.len() > bytes_max {
                return Err(format!("makes more than {bytes_max} bytes of a payload of {} bytes", payload.len()));
            }
        }
        Ok(body)
    }
}
