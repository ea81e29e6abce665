//! Tests of recursive schemas, OpenAPI 3.0 keywords and patterns with lookahead, both imported and set directly.

use serde_json::{Map, Value, json};

use super::{assert_refused, import, node, publish, stored, validate, webhook};

fn components() -> Value {
    let node = json!({"$ref": "#/components/schemas/Node"});
    json!({"schemas": {
        "Name": {"type": "string"},
        "Node": {
            "type": "object",
            "properties": {
                "left": node, "right": node, "size": {"type": "integer", "minimum": 0, "exclusiveMinimum": true},
                "note": {"type": "string", "nullable": true},
                "state": {"type": "string", "enum": ["on"], "nullable": true},
                "alias": {"$ref": "#/components/schemas/Name", "nullable": true},
                "owner": {"allOf": [node], "nullable": true},
                "nullable": {"const": {"nullable": true}},
                "user": {"type": "string", "pattern": "^(?!admin$)[a-z]+(?<!_)$"},
                "letters": {"type": "string", "pattern": "^[a-z]+$"},
                "slow": {"not": {"type": "string", "pattern": "^(a|a(?=a)|aa)+(?!a)b$"}}
            }
        }
    }})
}

/// A payload with `leaf` at this depth.
fn nested(depth: usize, leaf: Value) -> Value {
    (0..depth).fold(leaf, |inner, _| json!({ "left": inner }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schemas_with_recursion_nullable_and_lookahead_validate_payloads() {
    let (_cluster, api) = node().await;
    let schema = json!({"$ref": "#/components/schemas/Node"});
    let webhooks = json!({"imported": webhook(json!({ "schema": schema }))});
    let imported = import(&api, &json!({"openapi": "3.0.3", "x-webhooks": webhooks, "components": components()})).await;
    assert_eq!(imported["warnings"], json!([]));
    let direct = json!({"1": {"$ref": "#/components/schemas/Node", "components": components()}});
    api.webhooks("PUT", "/event-type/direct", &json!({"description": "", "schemas": direct})).await.expect_status(201);
    assert_eq!(stored(&api, "direct").await["schemas"], direct);

    for name in ["imported", "direct"] {
        validate(&api, name, &json!({"size": 0})).await;
        for right in [
            nested(100, json!({"size": 1})),
            json!({"note": null, "state": null, "alias": null, "owner": null}),
            json!({"note": "a", "state": "on", "alias": "b", "owner": {"right": {"note": null}}}),
            json!({"nullable": {"nullable": true}}),
            json!({"user": "administrator", "slow": "aaaa", "letters": "a".repeat(20_000)}),
        ] {
            assert_eq!(publish(&api, name, &right).await.status, 202, "{name}: {right}");
        }
        for (wrong, says) in [
            (nested(100, json!({"size": "one"})), "integer"),
            (json!({"size": null}), "/size"),
            (json!({"note": 1}), "/note"),
            (json!({"state": "off"}), "/state"),
            (json!({"alias": 1}), "/alias"),
            (json!({"owner": {"size": 0}}), "/owner"),
            (json!({"user": "admin"}), "/user"),
            (json!({"user": "a".repeat(20_000)}), "more than 16384 bytes"),
            (json!({"slow": "a".repeat(60)}), "backtracking steps"),
        ] {
            assert_refused(publish(&api, name, &wrong).await, says);
        }
    }

    // Inlining these schemas would double their size at each level.
    let level = |number: usize| json!({"$ref": format!("#/components/schemas/L{number}")});
    let doubling =
        (0..40).map(|at| (format!("L{at}"), json!({"properties": {"left": level(at + 1), "right": level(at + 1)}})));
    let mut schemas = Map::from_iter(doubling);
    schemas.insert("L40".to_owned(), json!({"type": "integer"}));
    // Generators like pydantic keep definitions inside the schema.
    let own = json!({
        "$id": "https://example.com/own", "properties": {"left": {"$ref": "#"}, "size": {"$ref": "#/$defs/Size"}},
        "$defs": {"Size": {"type": "integer"}}
    });
    let webhooks = json!({"doubling": webhook(json!({"schema": level(0)})), "own": webhook(json!({ "schema": own }))});
    let imported = import(&api, &json!({"webhooks": webhooks, "components": {"schemas": schemas}})).await;
    assert_eq!(imported["warnings"], json!([]));
    validate(&api, "doubling", &nested(40, json!("one"))).await;
    publish(&api, "doubling", &nested(40, json!(1))).await.expect_status(202);
    validate(&api, "own", &nested(3, json!({"size": "one"}))).await;
    publish(&api, "own", &nested(3, json!({"size": 1}))).await.expect_status(202);
    assert_ne!(stored(&api, "doubling").await["schemas"]["1"]["examples"][0]["left"]["left"], Value::Null);

    // Each level of a payload leads through all of these schemas, which must not overflow the node's stack.
    let link = |to: usize| json!({"oneOf": [{"$ref": format!("#/$defs/{to}")}, {"type": "null"}]});
    let chain = |links: usize| {
        let mut defs = Map::from_iter((0..links).map(|at| (at.to_string(), link(at + 1))));
        defs.insert(links.to_string(), json!({"type": "object", "properties": {"left": link(0)}}));
        json!({"description": "", "validatePayloads": true, "schemas": {"1": {"$ref": "#/$defs/0", "$defs": defs}}})
    };
    api.webhooks("PUT", "/event-type/chain", &chain(100)).await.expect_status(201);
    validate(&api, "chain", &nested(12, json!(1))).await;
    publish(&api, "chain", &nested(11, json!({}))).await.expect_status(202);
    assert_refused(publish(&api, "chain", &nested(120, json!({}))).await, "can check only 12 levels");
    assert_refused(api.webhooks("PUT", "/event-type/chain", &chain(500)).await, "more than 256 schemas");
}
