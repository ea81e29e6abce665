//! An import changes only what its document states.

use serde_json::{Value, json};

use super::{IMPORT, assert_refused, import, node, patch, stored, webhook};

fn document(operation: Value) -> Value {
    json!({"webhooks": {"paid": {"post": operation}}})
}

fn with_properties(properties: Value) -> Value {
    json!({"webhooks": {"paid": webhook(json!({"schema": {"type": "object", "properties": properties}}))}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reimport_keeps_the_fields_that_the_document_does_not_set() {
    let (_cluster, api) = node().await;
    let first = with_properties(json!({"id": {"type": "integer"}}));
    import(&api, &first).await;
    let set = json!({
        "description": "Typed in", "deprecated": true, "featureFlag": "beta", "featureFlags": ["beta"],
        "groupName": "orders", "validatePayloads": true
    });
    patch(&api, "paid", set.clone()).await;
    api.webhooks("DELETE", "/event-type/paid", &Value::Null).await.expect_status(204);
    let second = with_properties(json!({"id": {"type": "integer"}, "note": {"const": "new"}}));
    import(&api, &second).await;
    let found = stored(&api, "paid").await;
    for (name, value) in set.as_object().unwrap() {
        assert_eq!(&found[name], value, "{name}");
    }
    assert_eq!(found["archived"], false);
    assert_eq!(found["schemas"]["1"]["examples"], json!([{"id": 1, "note": "new"}]), "a made example is made anew");

    let link = api.webhooks("POST", "/auth/app-portal-access/acme", &json!({})).await.expect_status(200).json();
    let bearer = format!("Bearer {}", link["token"].as_str().unwrap());
    let seen = api.send("GET", "/api/v1/event-type", &[("authorization", &bearer)], Vec::new()).await.unwrap();
    assert_eq!(seen.expect_status(200).json()["data"], json!([]), "customers still don't see it");

    // A manually added example and further versions are kept, and so is a schema that the document doesn't mention.
    patch(&api, "paid", json!({"schemas": {"1": {"examples": [{"id": 7}]}, "2": {"title": "Next"}}})).await;
    let warnings = import(&api, &first).await["warnings"].to_string();
    assert!(warnings.contains("version 2 stays the newest"), "{warnings}");
    import(&api, &document(json!({"summary": "Stated", "deprecated": false, "x-svix-group-name": null}))).await;
    let found = stored(&api, "paid").await;
    let one = json!({"type": "object", "properties": {"id": {"type": "integer"}}, "examples": [{"id": 7}]});
    assert_eq!(found["schemas"], json!({"1": one, "2": {"title": "Next"}}));
    let stated = ["description", "deprecated", "groupName", "featureFlag"].map(|name| found[name].clone());
    assert_eq!(stated, [json!("Stated"), json!(false), Value::Null, json!("beta")]);
    import(&api, &document(json!({"x-svix-feature-flags": ["gamma"]}))).await;
    assert_eq!(stored(&api, "paid").await["featureFlags"], json!(["gamma"]));

    // Nothing is written if a flag is wrong, or if payloads could no longer be validated.
    for (item, says) in [
        (json!({"post": {"x-svix-feature-flags": ["a", "b"]}}), "x-svix-feature-flags"),
        (json!({"post": {"x-svix-feature-flag": "a|b"}}), "x-svix-feature-flag"),
        (webhook(json!({"schema": {"type": 5}})), "not a JSON schema"),
    ] {
        let spec = json!({"webhooks": {"other": {}, "paid": item}});
        assert_refused(api.webhooks("POST", IMPORT, &json!({ "spec": spec })).await, says);
    }
    api.webhooks_get("/event-type/other").await.expect_status(404);

    // A client that writes every field sends `null` for the form of the flag that it doesn't use.
    patch(&api, "paid", json!({"featureFlag": "delta", "featureFlags": null})).await;
    assert_eq!(stored(&api, "paid").await["featureFlag"], "delta");
}
