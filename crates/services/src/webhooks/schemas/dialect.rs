//! Finds the subschemas of a schema, and rewrites keywords of OpenAPI 3.0 and older drafts as standard JSON Schema.

use serde_json::{Map, Value, json};

/// Keywords whose value maps names to schemas.
const SCHEMA_MAP_KEYWORDS: [&str; 6] =
    ["properties", "patternProperties", "dependentSchemas", "dependencies", "$defs", "definitions"];
/// Keywords whose values are data, even if they look like schemas.
const DATA_KEYWORDS: [&str; 5] = ["const", "enum", "default", "example", "examples"];
/// Keywords that can reject `null`, regardless of `type`.
const APPLICATORS: [&str; 9] = ["$ref", "allOf", "anyOf", "oneOf", "not", "const", "if", "then", "else"];

/// Returns the direct subschemas of a schema. The values of unknown keywords are included, because a `$ref` may point
/// into them.
pub fn subschemas(schema: &mut Map<String, Value>) -> Vec<&mut Value> {
    let mut found = Vec::new();
    for (keyword, value) in schema {
        if DATA_KEYWORDS.contains(&keyword.as_str()) || keyword.starts_with("x-") {
            continue;
        }
        match (SCHEMA_MAP_KEYWORDS.contains(&keyword.as_str()), value) {
            (true, Value::Object(by_name)) => found.extend(by_name.values_mut()),
            (_, Value::Array(list)) => found.extend(list),
            (_, single) => found.push(single),
        }
    }
    found
}

/// Rewrites `nullable` as standard JSON Schema. A schema without `$schema` is read as draft 2020-12, so the older forms
/// of `exclusiveMinimum`, `exclusiveMaximum` and `items` are rewritten in it too.
pub fn standardize(schema: &mut Value) {
    let names_draft = schema.get("$schema").is_some();
    standardize_recursively(schema, names_draft);
}

fn standardize_recursively(schema: &mut Value, names_draft: bool) {
    let Value::Object(schema) = schema else { return };
    let names_draft = names_draft || schema.contains_key("$schema");
    for subschema in subschemas(schema) {
        standardize_recursively(subschema, names_draft);
    }
    if !names_draft {
        rewrite_exclusive_bound(schema, "exclusiveMinimum", "minimum");
        rewrite_exclusive_bound(schema, "exclusiveMaximum", "maximum");
        rewrite_tuple_items(schema);
    }
    if schema.get("nullable") == Some(&Value::Bool(true)) {
        schema.remove("nullable");
        allow_null(schema);
    }
}

fn rewrite_exclusive_bound(schema: &mut Map<String, Value>, exclusive: &str, inclusive: &str) {
    let Some(is_exclusive) = schema.get(exclusive).and_then(Value::as_bool) else { return };
    schema.remove(exclusive);
    if is_exclusive && let Some(bound) = schema.remove(inclusive) {
        schema.insert(exclusive.to_owned(), bound);
    }
}

fn rewrite_tuple_items(schema: &mut Map<String, Value>) {
    if !schema.get("items").is_some_and(Value::is_array) {
        return;
    }
    for (old, new) in [("items", "prefixItems"), ("additionalItems", "items")] {
        if let Some(value) = schema.remove(old) {
            schema.insert(new.to_owned(), value);
        }
    }
}

fn allow_null(schema: &mut Map<String, Value>) {
    if let Some(single @ Value::String(_)) = schema.get_mut("type") {
        *single = Value::Array(vec![single.take()]);
    }
    for (keyword, null) in [("type", json!("null")), ("enum", Value::Null)] {
        if let Some(Value::Array(allowed)) = schema.get_mut(keyword)
            && !allowed.contains(&null)
        {
            allowed.push(null);
        }
    }
    let others: Map<String, Value> = APPLICATORS.iter().filter_map(|keyword| schema.remove_entry(*keyword)).collect();
    if !others.is_empty() {
        schema.insert("anyOf".to_owned(), json!([others, {"type": "null"}]));
    }
}
