//! Tests of event types and their schemas.

use super::*;

#[tokio::test]
async fn event_types_are_created_archived_and_expunged() {
    let api = api();
    let body = json!({"name": "user.signup", "description": "d", "schemas": {"1": {"b": 1, "a": 2}}, "groupName": "user",
        "featureFlags": ["beta"]});
    let made_type = expect_json(call(&api, "POST", "/event-type", body.clone()).await, 201);
    let at = &made_type["createdAt"];
    let expected = json!({"name": "user.signup", "description": "d", "archived": false, "deprecated": false,
        "schemas": {"1": {"b": 1, "a": 2}}, "validatePayloads": false, "groupName": "user", "featureFlag": "beta",
        "featureFlags": ["beta"],
        "createdAt": at, "updatedAt": at});
    assert_eq!(made_type, expected);
    call(&api, "POST", "/event-type", body.clone()).await.assert_error(409, "event_type_exists");
    assert_eq!(expect_json(get(&api, "/event-type/user.signup").await, 200), expected);

    assert_eq!(expect_json(call(&api, "PUT", "/event-type/a", json!({"description": ""})).await, 201)["name"], "a");
    let put =
        expect_json(call(&api, "PUT", "/event-type/a", json!({"description": "x", "featureFlag": "f"})).await, 200);
    assert_eq!((&put["description"], &put["featureFlags"]), (&json!("x"), &json!(["f"])));
    let patch = json!({"schemas": null, "deprecated": true});
    let patched = expect_json(call(&api, "PATCH", "/event-type/user.signup", patch).await, 200);
    assert_eq!(
        (&patched["schemas"], &patched["deprecated"], &patched["groupName"]),
        (&Value::Null, &json!(true), &json!("user"))
    );

    let names =
        |list: Value| list["data"].as_array().unwrap().iter().map(|found| found["name"].clone()).collect::<Vec<_>>();
    let list = expect_json(get(&api, "/event-type?limit=1").await, 200);
    assert_eq!((&list["iterator"], &list["prevIterator"], &list["done"]), (&json!("a"), &json!("-a"), &json!(false)));
    assert_eq!(names(expect_json(get(&api, "/event-type?limit=1&iterator=a").await, 200)), ["user.signup"]);
    assert_eq!(expect_json(call(&api, "DELETE", "/event-type/a", Value::Null).await, 204), Value::Null);
    assert_eq!(names(expect_json(get(&api, "/event-type").await, 200)), ["user.signup"]);
    assert_eq!(names(expect_json(get(&api, "/event-type?include_archived=true").await, 200)), ["a", "user.signup"]);
    assert_eq!(expect_json(get(&api, "/event-type/a").await, 200)["archived"], true);
    let again = json!({"name": "a", "description": "again"});
    assert_eq!(expect_json(call(&api, "POST", "/event-type", again).await, 201)["archived"], false);
    assert_eq!(call(&api, "DELETE", "/event-type/a?expunge=true", Value::Null).await.status, 204);
    for method in ["GET", "DELETE"] {
        call(&api, method, "/event-type/a", Value::Null).await.assert_error(404, "not_found");
    }
    let large = json!({"name": "large", "description": "", "schemas": {"1": "x".repeat(65_536)}});
    call(&api, "POST", "/event-type", large).await.assert_error(413, "too_large");
}

#[tokio::test]
async fn event_types_whose_names_begin_with_a_hyphen_paginate_correctly() {
    let api = api();
    let names = ["-", "--a", "-b", "c"];
    for name in names {
        expect_json(call(&api, "POST", "/event-type", json!({"name": name, "description": "d"})).await, 201);
    }
    let (mut seen, mut path) = (Vec::new(), "/event-type?limit=1".to_owned());
    while seen.len() <= names.len() {
        let page = expect_json(get(&api, &path).await, 200);
        seen.extend(page["data"].as_array().unwrap().iter().map(|found| found["name"].as_str().unwrap().to_owned()));
        if page["done"] == true {
            break;
        }
        path = format!("/event-type?limit=1&iterator={}", page["iterator"].as_str().unwrap());
    }
    assert_eq!(seen, names);
    let before = expect_json(get(&api, "/event-type?iterator=--b").await, 200);
    assert_eq!(before["data"].as_array().unwrap().len(), 2, "those before the name behind the first hyphen");
}

#[tokio::test]
async fn payloads_are_validated_only_if_the_event_type_enables_it() {
    let api = with_endpoint().await;
    let schema =
        |kind: &str| json!({"type": "object", "properties": {"amount": {"type": kind}}, "required": ["amount"]});
    let paid = json!({"description": "", "schemas": {"2": schema("integer"), "1": schema("string")}});
    expect_json(call(&api, "PUT", "/event-type/paid", paid).await, 201);
    let publish = async |payload: Value| {
        call(&api, "POST", "/app/acme/msg", json!({"eventType": "paid", "payload": payload})).await
    };
    expect_json(publish(json!({"amount": "5"})).await, 202);
    expect_json(call(&api, "PATCH", "/event-type/paid", json!({"validatePayloads": true})).await, 200);
    expect_json(publish(json!({"amount": 5})).await, 202);
    for (payload, says) in [
        (json!({"amount": "secret"}), "body.payload does not match the schema of paid"),
        (json!({}), "\"amount\" is a required property"),
    ] {
        let answer = publish(payload).await;
        answer.assert_error(422, "invalid_request");
        assert!(answer.detail().contains(says) && !answer.detail().contains("secret"), "{}", answer.detail());
    }
    expect_json(call(&api, "PATCH", "/event-type/paid", json!({"validatePayloads": false})).await, 200);
    expect_json(publish(json!({})).await, 202);
}

#[tokio::test]
async fn unknown_types_and_invalid_schemas_are_rejected_only_if_checking_is_enabled() {
    let (schemas, refusal) = (json!({"1": {"readOnly": 15}}), "body.schemas.[\"1\"] is not a JSON schema");
    let bad = json!({"name": "bad", "description": "", "schemas": schemas});
    let endpoint = json!({"url": "https://example.com/", "filterTypes": ["a", "b.c"]});
    let refused = async |api: &TestApi, method: &str, path: &str, body: Value, detail: &str| {
        let answer = call(api, method, path, body).await;
        answer.assert_error(422, "invalid_request");
        assert!(answer.detail().contains(detail), "{}", answer.detail());
    };

    let api = with_endpoint().await;
    expect_json(call(&api, "POST", "/app/acme/endpoint", endpoint.clone()).await, 201);
    assert_eq!(expect_json(call(&api, "POST", "/event-type", bad.clone()).await, 201)["schemas"], schemas);
    let validating = json!({"description": "", "schemas": schemas, "validatePayloads": true});
    refused(&api, "PUT", "/event-type/bad", validating, refusal).await;
    refused(&api, "PATCH", "/event-type/bad", json!({"validatePayloads": true}), refusal).await;
    expect_json(
        call(&api, "PATCH", "/event-type/bad", json!({"schemas": {"1": {}}, "validatePayloads": true})).await,
        200,
    );
    refused(&api, "PATCH", "/event-type/bad", json!({"schemas": schemas}), refusal).await;

    let mut settings = Settings::default();
    settings.webhooks.strict_event_types = true;
    let strict = api_with(&settings);
    expect_json(call(&strict, "POST", "/app", json!({"name": "Acme", "uid": "acme"})).await, 201);
    refused(&strict, "POST", "/event-type", bad, refusal).await;
    refused(&strict, "POST", "/app/acme/endpoint", endpoint, "event types that don't exist: a, b.c").await;
}
