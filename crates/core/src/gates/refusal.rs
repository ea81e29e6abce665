//! A gate's template for the body of its 429 response, so that an upstream can keep its own error format.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::json_template::{JsonTemplate, Placeholders};

/// A parsed JSON template for the body of a gate's 429 response. It is cheap to clone, and is stored as its source
/// text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RefusalTemplate {
    text: Arc<str>,
    json: Arc<JsonTemplate<usize>>,
}

/// The values that a 429 template can show about a refused request. `None` is written as `null`.
#[derive(Debug, Clone, Copy)]
pub struct RefusalValues<'a> {
    pub policy: Option<&'a str>,
    pub limit: Option<u64>,
    pub reason: Option<&'a str>,
    pub detail: &'a str,
    /// The seconds in `Retry-After`.
    pub retry_after: Option<u64>,
    pub retry_after_ms: Option<u64>,
}

/// The names of the placeholders. A parsed placeholder is an index into this list.
const PLACEHOLDER_NAMES: [&str; 6] = ["policy", "limit", "reason", "detail", "retry_after", "retry_after_ms"];

struct RefusalPlaceholders;

impl Placeholders for RefusalPlaceholders {
    type Placeholder = usize;
    const ALL: &str = "{refusal.policy}, {refusal.limit}, {refusal.reason}, {refusal.detail}, {refusal.retry_after} \
                       and {refusal.retry_after_ms}";
    const EXAMPLE: &str = "{refusal.reason}";
    const PREFIXES: &[&str] = &["refusal."];

    fn parse(&mut self, name: &str) -> Result<Option<usize>, String> {
        Ok(PLACEHOLDER_NAMES.iter().position(|known| name.strip_prefix("refusal.") == Some(known)))
    }
}

impl RefusalTemplate {
    /// Parses a template. The error message is worded to follow "the template".
    pub fn parse(text: &str) -> Result<RefusalTemplate, String> {
        match serde_json::from_str(text) {
            Ok(Value::Object(_) | Value::Array(_)) => {}
            Ok(_) => return Err(r#"must be an object or a list, like {"error": "{refusal.detail}"}"#.to_owned()),
            Err(error) => return Err(format!("must be JSON that any program can read: {error}")),
        }
        Ok(RefusalTemplate { json: Arc::new(JsonTemplate::parse(text, &mut RefusalPlaceholders)?), text: text.into() })
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn render(&self, values: RefusalValues<'_>) -> String {
        let RefusalValues { policy, limit, reason, detail, retry_after, retry_after_ms } = values;
        let values: [Value; PLACEHOLDER_NAMES.len()] =
            [json!(policy), json!(limit), json!(reason), json!(detail), json!(retry_after), json!(retry_after_ms)];
        let values = values.map(|value| value.to_string());
        self.json.render(|&index| &values[index]).collect()
    }
}

impl TryFrom<String> for RefusalTemplate {
    type Error = String;

    fn try_from(text: String) -> Result<RefusalTemplate, String> {
        RefusalTemplate::parse(&text)
    }
}

impl From<RefusalTemplate> for String {
    fn from(template: RefusalTemplate) -> String {
        template.as_str().to_owned()
    }
}
