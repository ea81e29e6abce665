//! Tests of a message's delivery attempts and delivery status.

use super::*;

/// Records an attempt to deliver `message` to the endpoint `one`.
async fn record(api: &TestApi, message: &str, tries_before: u16, status_code: u16, verdict: DeliveryVerdict) {
    let app = expect_json(get(api, "/app/acme").await, 200);
    let endpoint = expect_json(get(api, "/app/acme/endpoint/one").await, 200);
    let outcome = DeliveryOutcome {
        app: AppId::parse(id(&app)).unwrap(),
        endpoint: EndpointId::parse(id(&endpoint)).unwrap(),
        message: MessageId::parse(message).unwrap(),
        tries_before,
        resends_requested: None,
        nonce: [9; 6],
        response: ReceiverResponse {
            status_code,
            body: "said".to_owned(),
            truncated: false,
            duration_ms: 12,
            started_wall_ms: WALL_MS + u64::from(tries_before),
            url: "https://example.com/hook".to_owned(),
            retry_after_ms: None,
        },
        verdict,
    };
    let (disable_after_us, retention_us, wall_ms) = (1_000_000_000, 1_000_000_000, WALL_MS);
    api.fake.record(RecordOutcomes { outcomes: vec![outcome], disable_after_us, retention_us, wall_ms });
}

#[tokio::test]
async fn attempts_use_svix_status_numbers_and_a_delivery_shows_its_next_attempt() {
    let api = with_endpoint().await;
    let message = publish(&api, json!({"eventType": "a", "eventId": "e", "payload": {}})).await;
    let due = expect_json(get(&api, "/app/acme/msg/e/endpoint").await, 200);
    let delivery = &due["data"][0];
    assert_eq!((&delivery["status"], &delivery["statusText"]), (&json!(3), &json!("sending")));
    assert!(delivery["nextAttempt"].is_string() && delivery["uid"] == "one" && delivery["version"] == 1, "{delivery}");

    record(&api, id(&message), 0, 500, DeliveryVerdict::Retry { after_us: 5_000_000 }).await;
    record(&api, id(&message), 1, 200, DeliveryVerdict::Succeeded).await;
    let list = expect_json(get(&api, "/app/acme/attempt/msg/e").await, 200);
    assert_eq!(list["data"].as_array().unwrap().len(), 2);
    let endpoint = expect_json(get(&api, "/app/acme/endpoint/one").await, 200);
    let failed = &list["data"][1];
    assert!(id(failed).starts_with("atmpt_") && id(failed).len() == 33);
    let expected = json!({"id": id(failed), "endpointId": id(&endpoint), "msgId": id(&message), "status": 2,
        "url": "https://example.com", "response": "said", "responseStatusCode": 500, "responseDurationMs": 12,
        "statusText": "fail", "triggerType": 0, "timestamp": "2026-01-02T03:04:05.006Z"});
    assert_eq!(failed, &expected);
    let one = format!("/app/acme/msg/{}/attempt/{}", id(&message), id(failed));
    assert_eq!(&expect_json(get(&api, &one).await, 200), failed);
    let (success, fail) = (id(&list["data"][0]), id(failed));
    for (query, expected) in [
        ("", vec![success, fail]),
        ("status=0", vec![success]),
        ("status=2", vec![fail]),
        ("status=1", vec![]),
        ("status=3", vec![]),
        ("status_code_class=500", vec![fail]),
        ("status_code_class=0", vec![]),
        ("event_types=a&limit=1", vec![success]),
        ("event_types=b", vec![]),
        ("expanded_statuses=true", vec![success, fail]),
    ] {
        for path in ["/app/acme/attempt/msg/e", "/app/acme/attempt/endpoint/one"] {
            let list = expect_json(get(&api, &format!("{path}?{query}")).await, 200);
            assert_eq!(ids(&list), expected, "{path} {query}");
        }
    }
    let without = expect_json(get(&api, "/app/acme/attempt/msg/e?with_content=false&endpoint_id=one").await, 200);
    assert_eq!(without["data"][0]["response"], "{}");
    let done = expect_json(get(&api, "/app/acme/msg/e/endpoint").await, 200);
    assert_eq!((&done["data"][0]["status"], &done["data"][0]["nextAttempt"]), (&json!(0), &Value::Null));
    for path in [
        "/app/acme/attempt/msg/nothing",
        "/app/acme/attempt/endpoint/nothing",
        "/app/acme/attempt/msg/e?endpoint_id=nothing",
        "/app/acme/msg/e/attempt/nothing",
        "/app/acme/msg/nothing/endpoint",
    ] {
        get(&api, path).await.assert_error(404, "not_found");
    }
}

/// Messages to a disabled endpoint are kept and listed.
#[tokio::test]
async fn message_published_to_a_disabled_endpoint_is_listed_as_failed() {
    let api = with_endpoint().await;
    expect_json(call(&api, "PATCH", "/app/acme/endpoint/one", json!({"disabled": true})).await, 200);
    publish(&api, json!({"eventType": "a", "eventId": "e", "payload": {}})).await;
    let list = expect_json(get(&api, "/app/acme/msg/e/endpoint").await, 200);
    let delivery = &list["data"][0];
    assert_eq!((&delivery["status"], &delivery["nextAttempt"]), (&json!(2), &Value::Null));
    expect_json(call(&api, "DELETE", "/app/acme/endpoint/one", Value::Null).await, 204);
    let after = expect_json(get(&api, "/app/acme/msg/e/endpoint").await, 200);
    assert_eq!(after["data"][0]["id"], delivery["id"], "a deleted endpoint is listed, too");
}
