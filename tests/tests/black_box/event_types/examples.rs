//! An imported event type has an example that can be sent, and that matches its schema.

use onceward_tests::receiver::Receiver;
use serde_json::{Map, Value, json};

use super::{assert_refused, import, node, publish, stored, validate, webhook};
use crate::{WAIT_MAX, until};

/// Returns an OpenAPI media type object whose payloads have an `id`, extended by `more`.
fn media_type(more: Value) -> Value {
    let mut media_type = json!({"schema": {"$ref": "#/components/schemas/Event"}});
    media_type.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    media_type
}

/// A media type without an example, whose payloads must have an `id` of this schema.
fn id(schema: Value) -> Value {
    json!({"schema": {"type": "object", "required": ["id"], "properties": {"id": schema}}})
}

fn components() -> Value {
    let animal = |kind: &str| json!({"required": ["kind"], "properties": {"kind": {"enum": [kind]}}});
    json!({
        "examples": {"Shared": {"summary": "Not the payload", "value": {"id": 3}}},
        "schemas": {
            "Event": {
                "type": "object", "required": ["id"],
                "properties": {"id": {"type": "integer"}, "note": {"type": "string"}}
            },
            "Tree": {
                "type": "object", "required": ["parent", "children"],
                "properties": {
                    "parent": {"$ref": "#/components/schemas/Tree", "nullable": true},
                    "children": {"type": "array", "items": {"$ref": "#/components/schemas/Tree"}}
                }
            },
            "Cat": animal("cat"),
            "Dog": animal("dog")
        }
    })
}

/// Returns media types, each with the example that it must get. `null` stands for any example that matches the schema.
fn cases() -> Vec<(Value, Value)> {
    let shared = json!({"$ref": "#/components/examples/Shared"});
    let pets = json!([{"$ref": "#/components/schemas/Cat"}, {"$ref": "#/components/schemas/Dog"}]);
    let mut cases = vec![
        (media_type(json!({"example": {"id": 1}})), json!({"id": 1})),
        (media_type(json!({"examples": {"one": {"value": {"id": 2}}}})), json!({"id": 2})),
        (media_type(json!({"examples": {"one": shared}})), json!({"id": 3})),
        (media_type(json!({"example": shared})), json!({"id": 3})),
        (media_type(json!({"example": "{\"id\": 4}"})), json!({"id": 4})),
        (media_type(json!({"examples": {"a": {"value": {}}, "b": {"value": {"id": 5}}}})), json!({"id": 5})),
        (media_type(json!({"example": {"id": "wrong", "note": "kept"}})), json!({"id": 1, "note": "kept"})),
        (media_type(json!({"examples": {"far": {"externalValue": "a.json"}}})), json!({"id": 1, "note": "string"})),
        (json!({"schema": {"required": ["id"], "example": {"id": 6}}}), json!({"id": 6})),
        (json!({"schema": {"required": ["id"], "examples": [{"id": 7}]}}), json!({"id": 7})),
        (id(json!({"type": "string", "example": "evt_8"})), json!({"id": "evt_8"})),
        (id(json!({"type": "integer", "example": "wrong", "default": 9})), json!({"id": 9})),
        (id(json!({"type": "string", "format": "date"})), json!({"id": "2026-01-31"})),
        (id(json!({"oneOf": pets})), json!({"id": {"kind": "cat"}})),
        (id(json!({"allOf": [{"$ref": "#/components/schemas/Dog"}, {"oneOf": pets}]})), json!({"id": {"kind": "dog"}})),
    ];
    let made_up = [
        json!({"$ref": "#/components/schemas/Tree"}),
        json!({"type": "string", "minLength": 20, "maxLength": 20}),
        json!({"type": "string", "pattern": "^(evt|msg)_[0-9a-f]{8}-\\d+\\.[^a-z]$"}),
        json!({"type": "string", "pattern": "^[A-Z]+$", "minLength": 5}),
        json!({"type": "string", "pattern": "^(?=.*[A-Z])(?=.*\\d)(?!.*\\s).{8,}$"}),
        json!({"type": "integer", "minimum": 100, "exclusiveMinimum": true, "multipleOf": 25}),
        json!({"type": "number", "exclusiveMinimum": 0, "exclusiveMaximum": 1}),
        json!({"type": "integer", "maximum": -5}),
        json!({"type": "array", "minItems": 3, "uniqueItems": true, "items": {"type": "string"}}),
        json!({"type": "array", "items": [{"type": "integer"}, {"type": "boolean"}], "minItems": 2}),
        json!({"type": "object", "minProperties": 1, "additionalProperties": {"type": "integer"}}),
        json!({"properties": {"a": {}, "b": {}}, "oneOf": [{"required": ["a"]}, {"required": ["b"]}]}),
        json!({"enum": ["a", "b"], "not": {"const": "a"}}),
        json!({"properties": {"a": {"const": 1}}, "if": {"required": ["a"]}, "then": {"required": ["b"]}}),
    ];
    cases.extend(made_up.map(|schema| (id(schema), Value::Null)));
    cases
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn examples_come_from_the_media_type_or_the_schema_and_reach_the_receiver() {
    let (_cluster, api) = node().await;
    let cases = cases();
    let named =
        cases.iter().enumerate().map(|(at, (media_type, _))| (format!("case{at}"), webhook(media_type.clone())));
    let mut webhooks = Map::from_iter(named);
    webhooks.insert("list".to_owned(), webhook(json!({"schema": {"type": "array"}, "example": [1]})));
    let imported = import(&api, &json!({"openapi": "3.1.0", "webhooks": webhooks, "components": components()})).await;
    let warnings = imported["warnings"].to_string();
    for says in ["case6 has an example that doesn't match its schema", "in another file", "list has no example"] {
        assert!(warnings.contains(says), "{warnings}");
    }
    for at in 0..cases.len() {
        validate(&api, &format!("case{at}"), &json!({})).await;
    }

    // The endpoint subscribes to none of these event types, so it gets only the examples.
    let receiver = Receiver::start().await;
    let endpoint = api.create_endpoint("acme", &receiver, "/", json!({"eventTypes": ["other"]})).await;
    let send = format!("/app/acme/endpoint/{}/send-example", endpoint.id);
    for (at, (media_type, expected)) in cases.iter().enumerate() {
        let name = format!("case{at}");
        let sent = api.webhooks("POST", &send, &json!({ "eventType": name })).await;
        assert_eq!(sent.status, 200, "{media_type}: {sent:?}");
        let id = sent.json()["id"].take();
        let arrived = || receiver.deliveries("/").into_iter().find(|came| id == came.id());
        until("the example arrives", WAIT_MAX, async || arrived().is_some()).await;
        let came: Value = serde_json::from_slice(&arrived().unwrap().body).unwrap();
        assert!(expected.is_null() || came == *expected, "{media_type}: {came}");
        assert_eq!(publish(&api, &name, &came).await.status, 202, "{media_type}: {came}");
    }
    assert_refused(api.webhooks("POST", &send, &json!({"eventType": "list"})).await, "has no example");
    assert_eq!(stored(&api, "list").await["schemas"], json!({"1": {"type": "array"}}));

    let link = api.webhooks("POST", "/auth/app-portal-access/acme", &json!({})).await.expect_status(200).json();
    let cookie = format!("onceward-portal={}", link["token"].as_str().unwrap());
    let path = format!("/portal/endpoint/{}", endpoint.id);
    let page = api.send("GET", &path, &[("cookie", &cookie)], Vec::new()).await.unwrap().expect_status(200).body;
    assert!((0..cases.len()).all(|at| page.contains(&format!("<option>case{at}</option>"))), "{page}");
}
