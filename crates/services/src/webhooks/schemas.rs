//! Validates message payloads against the JSON schemas of their event types, for the types that enable it.

mod backtracking;
pub mod dialect;
mod nesting;

use std::{
    cmp::Reverse,
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use arc_swap::ArcSwap;
use jsonschema::{PatternOptions, ValidationError, ValidationOptions, Validator};
use onceward_core::webhooks::{Name, NewMessage};
use onceward_http::json::truncate_for_error;
use onceward_shard::NodeService;
use serde_json::Value;

use crate::bounds::PAYLOAD_DEPTH_MAX;

/// The maximum compiled size of a regular expression in a schema. Larger ones would take too long to match.
const PATTERN_BYTES_MAX: usize = 256 << 10;
/// The maximum length of an error message. The validator's messages fit, except when they list many names.
const REASON_CHARS_MAX: usize = 200;

/// This node's cache of event type schemas. Each is compiled when the first message needs it.
#[derive(Default)]
pub struct SchemaCache(ArcSwap<SchemaSnapshot>);

#[derive(Default)]
struct SchemaSnapshot {
    /// The revision of the event types in this snapshot, or `None` if they were never read.
    revision: Option<u64>,
    types: HashMap<Name, CachedSchema>,
}

struct CachedSchema {
    versions: String,
    /// The compiled newest version, or `None` if there is nothing to validate against.
    compiled: OnceLock<Option<CompiledSchema>>,
}

impl SchemaCache {
    /// Validates a message's payload. The error text continues a sentence that begins with "the payload".
    pub fn check(&self, service: &dyn NodeService, message: &NewMessage) -> Result<(), String> {
        let snapshot = self.current_snapshot(service);
        let Some(schema) = snapshot.types.get(&message.event_type) else { return Ok(()) };
        let newest = || CompiledSchema::new(&parse_schema_versions(&schema.versions).into_iter().next()?.1).ok();
        let Some(compiled) = schema.compiled.get_or_init(newest) else { return Ok(()) };
        let payload: Value = serde_json::from_slice(&message.payload).map_err(|error| error.to_string())?;
        let event_type = message.event_type.as_str();
        compiled.check(&payload).map_err(|why| format!("does not match the schema of {event_type}: {why}"))
    }

    fn current_snapshot(&self, service: &dyn NodeService) -> Arc<SchemaSnapshot> {
        let snapshot = self.0.load_full();
        let Some(newer) = service.event_types_with_schemas(snapshot.revision) else { return snapshot };
        let schema = |versions| CachedSchema { versions, compiled: OnceLock::new() };
        let types = newer.types.into_iter().map(|(name, versions)| (name, schema(versions))).collect();
        let newer = Arc::new(SchemaSnapshot { revision: Some(newer.revision), types });
        self.0.store(newer.clone());
        newer
    }
}

/// Returns the schemas of an event type by version, highest number first. Versions that aren't numbers come last.
pub fn parse_schema_versions(schemas: &str) -> Vec<(String, Value)> {
    let Ok(Value::Object(versions)) = serde_json::from_str(schemas) else { return Vec::new() };
    let mut versions: Vec<(String, Value)> = versions.into_iter().collect();
    versions.sort_by_key(|(version, _)| Reverse(version.parse::<u64>().unwrap_or(0)));
    versions
}

/// Returns the compile errors of an event type's schemas, each with its version.
pub fn compile_errors(schemas: &str) -> Vec<(String, String)> {
    let versions = parse_schema_versions(schemas).into_iter();
    versions.filter_map(|(version, schema)| Some((version, CompiledSchema::new(&schema).err()?))).collect()
}

/// A compiled JSON schema.
pub struct CompiledSchema {
    validator: Validator,
    /// Whether one of its patterns needs the backtracking engine.
    backtracks: bool,
    /// The maximum nesting depth of a value to validate. Deeper values could overflow the stack.
    depth_max: usize,
}

impl CompiledSchema {
    /// Compiles a schema, or returns what is wrong with it.
    pub fn new(schema: &Value) -> Result<CompiledSchema, String> {
        let mut standard = schema.clone();
        dialect::standardize(&mut standard);
        // A `$ref` may point at a keyword that standardizing has moved. In that case, use the schema as it was written.
        CompiledSchema::compile_unmodified(&standard)
            .or_else(|error| CompiledSchema::compile_unmodified(schema).map_err(|_| error))
    }

    fn compile_unmodified(schema: &Value) -> Result<CompiledSchema, String> {
        let depth_max = nesting::payload_depth_max(schema)?;
        if let Ok(validator) = linear_time_options().build(schema) {
            return Ok(CompiledSchema { validator, backtracks: false, depth_max });
        }
        let validator = backtracking::validator_options().build(schema).map_err(|error| error_message(&error))?;
        Ok(CompiledSchema { validator, backtracks: true, depth_max })
    }

    /// Validates a value, or returns why it doesn't match.
    pub fn check(&self, value: &Value) -> Result<(), String> {
        if self.depth_max < PAYLOAD_DEPTH_MAX && nesting::exceeds_depth(value, self.depth_max) {
            return Err(format!("the schema is nested so deeply that it can check only {} levels", self.depth_max));
        }
        let validate = || self.validator.validate(value).map_err(|error| error_message(&error));
        if self.backtracks { backtracking::with_limits(validate)? } else { validate() }
    }
}

/// Returns validator options that match patterns in linear time and never fetch remote schemas.
fn linear_time_options() -> ValidationOptions<'static> {
    jsonschema::options().with_pattern_options(PatternOptions::regex().size_limit(PATTERN_BYTES_MAX)).offline()
}

/// Formats a validation error without the offending values.
fn error_message(error: &ValidationError<'_>) -> String {
    let path = error.instance_path().to_string();
    let what: String = error.masked().to_string().chars().take(REASON_CHARS_MAX).collect();
    if path.is_empty() { what } else { format!("{what}, at {}", truncate_for_error(&path)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemas_compile_offline_and_errors_are_reported_per_version() {
        let schemas = r#"{
            "1": {"type": "object"}, "2": {"readOnly": 15}, "3": {"$ref": "https://example.com/x"},
            "4": {"pattern": "(a*"}, "5": {"pattern": "(a*)*b(?=c)"}, "10": true
        }"#;
        let wrong: Vec<String> = compile_errors(schemas).into_iter().map(|(version, _)| version).collect();
        assert_eq!(wrong, ["4", "3", "2"]);
        assert_eq!(parse_schema_versions(schemas)[0].0, "10");
        assert!(compile_errors("[]").is_empty() && compile_errors("{}").is_empty());
    }

    #[test]
    fn error_message_is_truncated_only_if_it_lists_long_names() {
        let (_, reason) = compile_errors(r#"{"1": {"type": 7}}"#).remove(0);
        assert!(reason.ends_with("listed in the 'anyOf' keyword, at /type"), "{reason}");
        let schema = CompiledSchema::new(&serde_json::json!({ "required": ["a".repeat(1_000)] })).unwrap();
        assert_eq!(schema.check(&serde_json::json!({})).unwrap_err().len(), REASON_CHARS_MAX);
    }
}
