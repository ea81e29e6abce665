//! Rewrites the OpenAPI document into equivalent forms that client generators understand.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{SCHEMAS, json_children, operations};

pub(super) fn adapt_for_client_generators(document: &mut Value) {
    allow_additional_properties(document);
    merge_begin_responses(document);
    let mut schemas = document["components"]["schemas"].take();
    let (mut sent, mut received) = (BTreeSet::new(), BTreeSet::new());
    for operation in operations(document).map(|operation| &*operation) {
        collect_referenced_schemas(&operation["requestBody"], &schemas, &mut sent);
        collect_referenced_schemas(&operation["responses"], &schemas, &mut received);
    }
    sent.difference(&received).for_each(|name| allow_null(&mut schemas[name]));
    document["components"]["schemas"] = schemas;
}

/// Allows additional properties in objects that declare none, which would otherwise be generated as empty types.
fn allow_additional_properties(value: &mut Value) {
    let kind = value.get("type").unwrap_or(&Value::Null);
    if (*kind == "object" || kind[0] == "object")
        && value.get("properties").or(value.get("additionalProperties")).is_none()
    {
        value["additionalProperties"] = true.into();
    }
    json_children(value).into_iter().for_each(allow_additional_properties);
}

/// Makes optional lists and objects nullable. Otherwise Java clients send an empty list for an unset one, which can
/// mean something else.
fn allow_null(schema: &mut Value) {
    let required = schema.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    for (name, field) in schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten() {
        let kind = field.get_mut("type").filter(|kind| **kind == "array" || **kind == "object");
        if let Some(kind) = kind.filter(|_| required.iter().all(|other| other != name)) {
            *kind = json!([kind, "null"]);
        }
    }
}

/// Gives the 200 and the 201 of `begin` one schema, because a generated function has one return type. Each status still
/// lists the fields that it always has.
fn merge_begin_responses(document: &mut Value) {
    let schemas = &document["components"]["schemas"].clone();
    let Some(responses) = document.pointer_mut("/paths/~1v1~1idempotency~1begin/post/responses") else { return };
    let mut fields = Map::new();
    for (status, parts) in
        [("200", vec![&schemas["Completed"]]), ("201", vec![&schemas["Lease"], &schemas["Started"]["allOf"][1]])]
    {
        let own: Map<_, _> =
            parts.iter().filter_map(|part| part["properties"].as_object().cloned()).flatten().collect();
        let schema = json!({ "$ref": format!("{SCHEMAS}BeginAnswer"), "required": own.keys().collect::<Vec<_>>() });
        responses[status]["content"]["application/json"]["schema"] = schema;
        fields.extend(own);
    }
    fields["state"]["description"] =
        "`started`, with a fencing token and a lease, or `completed`, with the response.".into();
    document["components"]["schemas"]["BeginAnswer"] =
        json!({ "type": "object", "required": ["state"], "properties": fields });
}

/// Collects the names of the schemas that a value refers to, directly or indirectly.
fn collect_referenced_schemas(value: &Value, schemas: &Value, found: &mut BTreeSet<String>) {
    if let Some(name) = value["$ref"].as_str().and_then(|target| target.strip_prefix(SCHEMAS))
        && found.insert(name.to_owned())
    {
        collect_referenced_schemas(&schemas[name], schemas, found);
    }
    let members = value.as_object().into_iter().flat_map(Map::values);
    members
        .chain(value.as_array().into_iter().flatten())
        .for_each(|inner| collect_referenced_schemas(inner, schemas, found));
}
