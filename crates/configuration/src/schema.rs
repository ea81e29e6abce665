//! The JSON Schema of a configuration file, for editors. It is derived from the OpenAPI schemas of the request bodies.

use std::sync::LazyLock;

use axum::Json;
use onceward_gates::definition::body::GateBody;
use onceward_services::{
    policies::PolicyBody,
    webhooks::{endpoint::EndpointBody, event_type::EventTypeBody},
};
use serde_json::{Map, Value, json};
use utoipa::{OpenApi, ToSchema};

use crate::{endpoints, event_types};

/// Fields that a request body accepts only so that a client can send a response back as it is. Configuration files
/// don't have them.
const RESPONSE_ONLY_FIELDS: [&str; 5] = ["name", "revision", "pending_shards", "pending_nodes", "warnings"];

#[derive(OpenApi)]
#[openapi(components(schemas(PolicyBody, GateBody, EventTypeBody, EndpointBody)))]
struct BodySchemas;

pub static SCHEMA: LazyLock<Value> = LazyLock::new(|| {
    let bodies = json!(BodySchemas::openapi())["components"]["schemas"].to_string();
    let mut bodies: Map<String, Value> =
        serde_json::from_str(&bodies.replace("#/components/schemas/", "#/definitions/"))
            .expect("the schemas are an object");
    for (name, body) in &mut bodies {
        let is_in_files = |field: &str| match name {
            _ if *name == EventTypeBody::name() => event_types::FIELDS.contains(&field),
            _ if *name == EndpointBody::name() => endpoints::FIELDS.contains(&field),
            _ => !RESPONSE_ONLY_FIELDS.contains(&field),
        };
        body["properties"].as_object_mut().expect("a body has fields").retain(|field, _| is_in_files(field));
        body["additionalProperties"] = false.into();
    }
    let section = |description: &str, entry: Value| json!({ "description": description, "type": "object", "additionalProperties": entry });
    let body = |name: &str| json!({ "$ref": format!("#/definitions/{name}") });
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Onceward configuration",
        "type": "object",
        "properties": {
            "$schema": { "type": "string" },
            "owner": {
                "description": "The owner of these entries. --prune deletes only the entries of this owner.",
                "type": "string",
            },
            "policies": section("Rate limits, quotas and slots, by name.", body(&PolicyBody::name())),
            "gates": section("The gates in front of your APIs, by name.", body(&GateBody::name())),
            "event_types": section("The catalogue of event types, by name.", body(&EventTypeBody::name())),
            "envoy_domains": section(
                "The limits for Envoy, by domain. Each has its descriptors, or is the text of a file for envoyproxy/ratelimit.",
                json!({ "type": ["object", "string"] }),
            ),
            "operational_endpoints": section("The URLs that get operational events, by uid.", body(&EndpointBody::name())),
        },
        "patternProperties": { "^x-": { "description": "A place for YAML anchors. It has no other effect." } },
        "additionalProperties": false,
        "definitions": bodies,
    })
});

/// Returns the JSON Schema of a configuration file.
#[utoipa::path(
    get, path = "/v1/configuration/schema", tag = "configuration",
    responses((status = 200, description = "JSON Schema, draft 7", body = Object, content_type = "application/json"))
)]
pub async fn get_schema() -> Json<&'static Value> {
    Json(&SCHEMA)
}
