//! Decides the schema and the examples that an import stores for an event type.

use std::collections::BTreeMap;

use onceward_core::webhooks::bounds::SCHEMAS_BYTES_MAX;
use onceward_http::json::truncate_for_error;
use onceward_services::webhooks::{
    message::check_payload,
    schemas::{self, CompiledSchema},
};
use serde::Serialize;
use serde_json::{Value, json, value::RawValue};

use super::{
    IMPORTED_SCHEMA_BYTES_MAX,
    sample::generate_sample,
    webhook::{EXAMPLES_MAX, ParsedWebhook},
};

/// The version that an import writes.
const VERSION: &str = "1";

pub struct ImportedSchemas {
    /// The imported schema with its examples.
    pub schema: Box<RawValue>,
    /// All versions of the event type's schema, as they are stored.
    pub schemas: String,
}

/// Serializes a schema with its examples, preserving their numbers and the order of their members.
#[derive(Serialize)]
struct SchemaWithExamples<'a> {
    #[serde(flatten)]
    schema: &'a Value,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    examples: Vec<Box<RawValue>>,
}

/// Takes the schema and the examples out of a webhook, and fills in what is missing from the `stored` schemas. Returns
/// `None` if the webhook has neither. The error text continues a sentence that begins with "the webhook".
pub fn take_schemas_and_examples(
    webhook: &mut ParsedWebhook,
    stored: Option<&str>,
    must_compile: bool,
) -> Result<Option<ImportedSchemas>, String> {
    let ParsedWebhook { schema, examples, warnings, .. } = webhook;
    if schema.is_none() && examples.is_empty() {
        return Ok(None);
    }
    let mut versions: BTreeMap<String, &RawValue> =
        stored.and_then(|stored| serde_json::from_str(stored).ok()).unwrap_or_default();
    let before = versions.get(VERSION).and_then(|before| serde_json::from_str(before.get()).ok());
    let mut before: Value = before.filter(Value::is_object).unwrap_or_else(|| json!({}));
    let examples_before = take_examples(&mut before);
    let mut schema = schema.take().unwrap_or_else(|| before.clone());

    let mut given = std::mem::take(examples);
    given.extend(take_examples(&mut schema).iter().map(Value::to_string));
    // Keep examples that a person wrote. Regenerate one that an earlier import generated, so that it shows new fields.
    let is_outdated = || before != schema && examples_before == Vec::from_iter(generate_example(&before, None));
    if given.is_empty() && !examples_before.is_empty() && !is_outdated() {
        given =
            raw_examples(versions[VERSION]).unwrap_or_else(|| examples_before.iter().map(Value::to_string).collect());
    }
    let compiled = match CompiledSchema::new(&schema) {
        Ok(compiled) => Some(compiled),
        Err(why) if must_compile => return Err(format!("has a schema that is not a JSON schema: {why}")),
        Err(why) => {
            warnings.push(format!("has a schema that can't validate payloads: {why}"));
            None
        }
    };
    let examples = choose_examples(&schema, compiled.as_ref(), given, warnings);

    let schema =
        serde_json::value::to_raw_value(&SchemaWithExamples { schema: &schema, examples }).expect("it is JSON");
    versions.insert(VERSION.to_owned(), &schema);
    let schemas = serde_json::to_string(&versions).expect("it is JSON");
    if schemas.len() > IMPORTED_SCHEMA_BYTES_MAX {
        return Err(format!("has more than {IMPORTED_SCHEMA_BYTES_MAX} bytes of schemas and examples"));
    }
    match schemas::parse_schema_versions(&schemas).first() {
        None => {
            return Err(
                "has a schema or an example that is nested too deeply; all together may have 127 levels".to_owned()
            );
        }
        Some((newest, _)) if newest != VERSION => {
            let newest = truncate_for_error(newest);
            warnings.push(format!("is version {VERSION} of its event type, whose version {newest} stays the newest"));
        }
        Some(_) => {}
    }
    Ok(Some(ImportedSchemas { schema, schemas }))
}

/// Removes `examples` from a schema and returns them, followed by its `example`.
fn take_examples(schema: &mut Value) -> Vec<Value> {
    let Value::Object(keywords) = schema else { return Vec::new() };
    let mut examples = match keywords.remove("examples") {
        Some(Value::Array(examples)) => examples,
        other => Vec::from_iter(other),
    };
    examples.extend(keywords.remove("example"));
    examples
}

/// Returns the `examples` of a stored schema as their original text.
fn raw_examples(schema: &RawValue) -> Option<Vec<String>> {
    let keywords: BTreeMap<String, &RawValue> = serde_json::from_str(schema.get()).ok()?;
    let examples: Vec<&RawValue> = serde_json::from_str(keywords.get("examples")?.get()).ok()?;
    Some(examples.iter().map(|example| example.get().to_owned()).collect())
}

/// Returns the given examples that can be sent and match the schema. If there are none, generates one from the schema.
fn choose_examples(
    schema: &Value,
    compiled: Option<&CompiledSchema>,
    given: Vec<String>,
    warnings: &mut Vec<String>,
) -> Vec<Box<RawValue>> {
    let (mut chosen, mut mismatched) = (Vec::<String>::new(), None);
    let mut bytes = json!({ VERSION: schema, "examples": [] }).to_string().len();
    for text in given.into_iter().take(EXAMPLES_MAX) {
        let example = check_payload(text.as_bytes()).ok().and_then(|_| serde_json::from_str::<Value>(&text).ok());
        let Some(example) = example else {
            warnings.push("has an example that is left out, because it is not a JSON object".to_owned());
            continue;
        };
        if let Some(Err(why)) = compiled.map(|compiled| compiled.check(&example)) {
            warnings.push(format!("has an example that doesn't match its schema: {why}"));
            mismatched.get_or_insert(example);
        } else if !chosen.contains(&text) && (chosen.is_empty() || bytes + text.len() < SCHEMAS_BYTES_MAX) {
            // Examples after the first are added only while the schemas stay small enough for a `PUT` of the event
            // type.
            bytes += text.len() + 1;
            chosen.push(text);
        }
    }
    if chosen.is_empty() {
        match generate_example(schema, mismatched.as_ref()) {
            Some(example) => chosen.push(example.to_string()),
            None => warnings.push("has no example, and none could be made that matches its schema".to_owned()),
        }
    }
    chosen.into_iter().map(|text| RawValue::from_string(text).expect("it was parsed")).collect()
}

/// Generates an example that matches the schema, and keeps as much of `model` as possible.
fn generate_example(schema: &Value, model: Option<&Value>) -> Option<Value> {
    let compiled = CompiledSchema::new(schema).ok()?;
    generate_sample(schema, model, |example| example.is_object() && compiled.check(example).is_ok())
}
