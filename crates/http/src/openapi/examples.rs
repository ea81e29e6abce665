//! Examples for the main operations in the OpenAPI document. They work against `onceward dev`, and use consistent
//! names.

use serde_json::{Value, json};

use super::{json_children, operations};

pub(super) fn add_examples(document: &mut Value) {
    for operation in operations(document) {
        if let Some(body) = operation["operationId"].as_str().and_then(example_body) {
            if body.get("token").is_some() {
                operation["requestBody"]["description"] = "Use the fencing token from `begin`.".into();
            }
            operation["requestBody"]["content"]["application/json"]["example"] = body;
        }
        let key = if operation["tags"][0] == "idempotency" { "order-1" } else { "alice" };
        for parameter in
            operation.get_mut("parameters").into_iter().flat_map(json_children).filter(|it| it["in"] == "path")
        {
            parameter["example"] = json!(match parameter["name"].as_str().unwrap_or_default() {
                "policy" => "api",
                "key" => key,
                "account" | "app_id" => "alice",
                "gate" => "shop",
                "endpoint_id" => "orders",
                "msg_id" => "order-1",
                "event_type_name" => "order.paid",
                _ => continue,
            });
        }
    }
}

fn example_body(operation: &str) -> Option<Value> {
    let limit = json!({ "rate": "10/min", "key": "alice" });
    let app = json!({ "name": "Alice", "uid": "alice" });
    Some(match operation {
        "check" => json!({ "checks": [limit] }),
        "batch" => json!({ "requests": [{ "checks": [limit] }] }),
        "reset_rate" => limit,
        "put_policy" => json!({ "rate": "10/min", "plans": { "pro": { "rate": "100/min" } } }),
        "assign" => json!({ "plan": "pro" }),
        "import_assignments" => json!({ "assignments": [{ "key": "alice", "plan": "pro" }] }),
        "begin" => json!({ "account": "alice", "key": "order-1", "fingerprint": "pay 10", "lease_ms": 600_000 }),
        "extend" => json!({ "account": "alice", "key": "order-1", "token": 1, "lease_ms": 600_000 }),
        "abandon" => json!({ "account": "alice", "key": "order-1", "token": 1 }),
        "complete" => {
            json!({ "account": "alice", "key": "order-1", "token": 1, "response": { "status": 201, "body": "paid" } })
        }
        "put_gate" => json!({
            "upstream": "http://127.0.0.1:8080",
            "routes": [{ "path": "/**", "limits": [{ "policy": "api", "key": "{client}" }] }],
        }),
        "explain" => json!({ "method": "POST", "path": "/orders" }),
        "diff_configuration" => json!({ "policies": { "login": { "rate": "5/min" } } }),
        "v1.application.create" | "v1.application.update" => app,
        "v1.endpoint.create" | "v1.endpoint.update" => json!({ "uid": "orders", "url": "http://127.0.0.1:8080/hooks" }),
        "v1.event-type.create" => json!({ "name": "order.paid", "description": "An order was paid." }),
        "v1.message.create" => {
            json!({ "eventType": "order.paid", "eventId": "order-1", "payload": { "amount": 10 }, "application": app })
        }
        "v1.authentication.app-portal-access" => json!({ "readOnly": false }),
        _ => return None,
    })
}
