//! Tests of publishing and listing messages.

use onceward_core::paging::PAGE_READS_MAX;

use super::*;

#[tokio::test]
async fn payload_is_preserved_byte_for_byte() {
    let api = with_endpoint().await;
    let payload = "{ \"b\":1.50,\"a\" : [1e2,\"\\u00e9\\/é\", -0, {}],\n\t\"b\": 12345678901234567890123 }";
    let body = format!(r#"{{"eventType": "a.b", "payload": {payload}  , "eventId": "e-1", "tags": ["t/1"]}}"#);
    let answer = api.call("POST", "/api/v1/app/acme/msg", body).await;
    let text = String::from_utf8(answer.body.to_vec()).unwrap();
    assert!(answer.status == 202 && text.contains(&format!("\"payload\":{payload},")), "{text}");
    for path in ["/app/acme/msg/e-1", "/app/acme/msg"] {
        let text = String::from_utf8(get(&api, path).await.body.to_vec()).unwrap();
        assert!(text.contains(&format!("\"payload\":{payload},")), "{text}");
        let without = get(&api, &format!("{path}?with_content=false")).await;
        assert!(String::from_utf8_lossy(&without.body).contains(r#""payload":{},"#));
    }
    let message = expect_json(get(&api, "/app/acme/msg/e-1?with_content=false").await, 200);
    let expected = json!({"id": id(&message), "eventId": "e-1", "eventType": "a.b", "payload": {}, "channels": null,
        "tags": ["t/1"], "orderingKey": null, "timestamp": message["timestamp"]});
    assert_eq!(message, expected);
    let asked = api.fake.calls();
    let published = asked.iter().find(|asked| asked.starts_with("Publish(")).unwrap();
    assert!(published.contains("retention_us: 7776000000000"), "{published}");
}

/// The message was stored, but the response was lost. The retry gets the first message, and different content is a
/// conflict.
#[tokio::test]
async fn republishing_an_event_id_returns_the_first_message_or_409() {
    let api = with_endpoint().await;
    let body = json!({"eventType": "a", "eventId": "e", "payload": {"n": 1}, "channels": ["y", "x"]});
    let first = publish(&api, body).await;
    let again = json!({"eventType": "a", "eventId": "e", "payload": {"n": 1}, "channels": ["x", "y", "x"]});
    assert_eq!(publish(&api, again).await, first);
    let other = json!({"eventType": "a", "eventId": "e", "payload": {"n": 2}, "channels": ["y", "x"]});
    call(&api, "POST", "/app/acme/msg", other).await.assert_error(409, "conflict");
    assert_eq!(ids(&expect_json(get(&api, "/app/acme/msg").await, 200)), [id(&first)]);
}

#[tokio::test]
async fn oversized_payload_gets_413_and_too_deeply_nested_one_gets_422() {
    let api = with_endpoint().await;
    let payload_of_size = |bytes: usize| format!(r#"{{"a":"{}"}}"#, "x".repeat(bytes - 8));
    let send = async |payload: String| {
        let body = format!(r#"{{"eventType": "a", "payload": {payload}}}"#);
        api.call("POST", "/api/v1/app/acme/msg?with_content=false", body).await
    };
    assert_eq!(send(payload_of_size(PAYLOAD_BYTES_MAX)).await.status, 202);
    let answer = send(payload_of_size(PAYLOAD_BYTES_MAX + 1)).await;
    answer.assert_error(413, "too_large");
    assert!(answer.detail().contains("payload has 1048577 bytes"), "{}", answer.detail());
    send(payload_of_size(2 * PAYLOAD_BYTES_MAX)).await.assert_error(413, "too_large");
    let deep = |levels: usize| format!("{}1{}", r#"{"a["#.repeat(0) + &r#"{"[":"#.repeat(levels), "}".repeat(levels));
    assert_eq!(send(deep(PAYLOAD_DEPTH_MAX)).await.status, 202);
    for levels in [PAYLOAD_DEPTH_MAX + 1, 20_000] {
        let answer = send(deep(levels)).await;
        answer.assert_error(422, "invalid_request");
        assert!(answer.detail().contains("at most 128 levels deep"), "{}", answer.detail());
    }
}

#[tokio::test]
async fn trailing_slash_from_older_sdks_is_accepted() {
    let api = api();
    expect_json(call(&api, "POST", "/app/", json!({"name": "Acme", "uid": "acme"})).await, 201);
    assert_eq!(ids(&expect_json(get(&api, "/app/?limit=1").await, 200)).len(), 1);
    get(&api, "//").await.assert_error(404, "not_found");
}

#[tokio::test]
async fn publishing_can_create_the_application_inline() {
    let api = api();
    let body = json!({"eventType": "a", "payload": {}, "application": {"name": "Acme", "uid": "acme"}});
    let other = call(&api, "POST", "/app/other/msg", body.clone()).await;
    assert_eq!((other.status, &other.json()["detail"][0]["loc"]), (422, &json!(["body", "application", "uid"])));
    publish(&api, body.clone()).await;
    publish(&api, body).await;
    assert_eq!(expect_json(get(&api, "/app/acme").await, 200)["name"], "Acme");
}

#[tokio::test]
async fn messages_are_listed_newest_first_and_can_be_filtered() {
    let api = with_endpoint().await;
    let mut published = Vec::new();
    for (event_type, channel, tag) in [("a", "x", "t"), ("b", "x", "u"), ("c", "y", "t")] {
        let body = json!({"eventType": event_type, "payload": {}, "channels": [channel], "tags": [tag]});
        published.push(publish(&api, body).await);
    }
    let (a, b, c) = (id(&published[0]), id(&published[1]), id(&published[2]));
    let at = |message: usize| published[message]["timestamp"].as_str().unwrap().to_owned();
    for (query, expected) in [
        ("", vec![c, b, a]),
        ("limit=2", vec![c, b]),
        ("event_types=a,c", vec![c, a]),
        ("event_types=a&event_types=b", vec![b, a]),
        ("event_types[]=a&event_types[1]=b", vec![b, a]),
        ("channel=x", vec![b, a]),
        ("tag=t", vec![c, a]),
        ("tag=t&channel=y", vec![c]),
        (&format!("before={}", at(2)), vec![b, a]),
        (&format!("after={}", at(1)), vec![c, b]),
        // A timestamp as Python formats it, with an unencoded plus.
        (&format!("after={}", at(1).replace('Z', "+00:00")), vec![c, b]),
        (&format!("after={}&before={}", at(1), at(2).replace('Z', "%2B00:00")), vec![b]),
        (&format!("iterator={c}"), vec![b, a]),
        (&format!("iterator=-{a}"), vec![c, b]),
    ] {
        let list = expect_json(get(&api, &format!("/app/acme/msg?{query}")).await, 200);
        assert_eq!(ids(&list), expected, "{query}");
    }
    get(&api, "/app/acme/msg/nothing").await.assert_error(404, "not_found");
    get(&api, "/app/nobody/msg").await.assert_error(404, "not_found");
}

#[tokio::test]
async fn filtered_list_skips_empty_pages_but_returns_one_if_the_shard_gets_busy() {
    let api = with_endpoint().await;
    let wanted = publish(&api, json!({"eventType": "a", "payload": {}, "tags": ["wanted"]})).await;
    for _ in 0..PAGE_READS_MAX + 200 {
        publish(&api, json!({"eventType": "a", "payload": {}})).await;
    }
    let busy = ServiceError::Unavailable { reason: "the node is overloaded".to_owned(), retry_after_ms: 1_000 };
    api.fake.set(|script| (script.webhooks, script.webhooks_before_error) = (Err(busy), 1));
    let empty = expect_json(get(&api, "/app/acme/msg?tag=wanted").await, 200);
    assert_eq!((&empty["data"], &empty["done"]), (&json!([]), &json!(false)));
    get(&api, "/app/acme/msg?tag=wanted").await.assert_error(503, "unavailable");

    api.fake.set(|script| script.webhooks = Ok(()));
    for from in [String::new(), format!("&iterator={}", empty["iterator"].as_str().unwrap())] {
        assert_eq!(ids(&expect_json(get(&api, &format!("/app/acme/msg?tag=wanted{from}")).await, 200)), [id(&wanted)]);
    }
}

#[tokio::test]
async fn complete_accepts_messages_and_reports_their_outcome() {
    let api = api();
    let complete = async |account: &str, messages: &str| {
        let body = format!(
            r#"{{"account": "{account}", "key": "k", "token": 1, "response": {{"status": 200}}, "messages": {messages}}}"#
        );
        api.call("POST", "/v1/idempotency/complete", body).await
    };
    let id = MessageId::parse("msg_0000000000000000000000000Ab").unwrap();
    let event_id = onceward_core::webhooks::Name::parse("e").ok();
    let messages = vec![PublishedMessage { id, event_id }, PublishedMessage { id, event_id: None }];
    api.fake.set(|script| {
        script.complete =
            Ok(CompleteReply::Completed { completed_wall_ms: WALL_MS, expires_wall_ms: WALL_MS, messages });
    });
    let two = r#"[{"eventType": "a", "payload": { "x" : 1.0 }, "eventId": "e", "later": null}, {"eventType": "b", "payload": {}}]"#;
    let answer = complete("acme", two).await;
    let expected = json!([{"id": id.to_string(), "eventId": "e"}, {"id": id.to_string(), "eventId": null}]);
    assert_eq!((answer.status, &answer.json()["messages"]), (200, &expected));
    let publishing = api.fake.completed().unwrap().publishing;
    assert_eq!(publishing.messages[0].payload, Bytes::from_static(b"{ \"x\" : 1.0 }"));
    assert_eq!((publishing.messages.len(), publishing.retention_us), (2, 90 * 86_400_000_000));
    // An application without a uid is named by its id.
    assert_eq!(complete("app_0000000000000000000000000Ab", two).await.status, 200);
    assert_eq!(complete("a b", "[]").await.status, 200, "who publishes nothing needs no application");

    for (refusal, status, code) in
        [(WebhookRefusal::NoApp, 404, "not_found"), (WebhookRefusal::EventIdTaken, 409, "conflict")]
    {
        api.fake.set(|script| script.complete = Ok(CompleteReply::MessageRefused { index: 1, refusal }));
        let answer = complete("acme", two).await;
        answer.assert_problem(status, code);
        assert!(
            answer.detail().starts_with("messages[1]") && answer.detail().contains("stays held"),
            "{}",
            answer.detail()
        );
    }
    api.fake.completed();
    let with = |payload: usize| format!(r#"{{"eventType": "a", "payload": {{"a":"{}"}}}}"#, "x".repeat(payload - 8));
    let list = |messages: &[String]| format!("[{}]", messages.join(","));
    api.fake.set(|script| script.complete = Ok(CompleteReply::Fenced));
    let half = || with(PAYLOAD_BYTES_MAX / 2);
    assert_eq!(complete("acme", &list(&[half(), half()])).await.status, 409);
    for messages in [list(&[half(), half(), with(9)]), list(&[with(PAYLOAD_BYTES_MAX + 1)])] {
        let answer = complete("acme", &messages).await;
        answer.assert_problem(413, "too_large");
        assert!(answer.detail().contains("messages"), "{}", answer.detail());
    }
    assert_eq!(complete("acme", &list(&vec![with(9); 16])).await.status, 409);
    let answer = complete("acme", &list(&vec![with(9); 17])).await;
    answer.assert_problem(400, "invalid_request");
    assert!(answer.detail().contains("at most 16 messages, not of 17"), "{}", answer.detail());
}

#[tokio::test]
async fn timestamps_are_accepted_in_all_formats_that_svix_accepts() {
    let api = with_endpoint().await;
    let message = publish(&api, json!({"eventType": "t", "payload": {}})).await;
    assert_eq!(message["timestamp"], "2026-01-02T03:04:07.006Z");
    for (time, zone) in [
        ("2026-01-02T03:04:07", "Z"),
        ("2026-01-02%2003:04:07", "%20UTC"),
        ("2026-01-02T04:04:07", "%2B0100"),
        ("2026-01-02%2004:04:07", "+01:00"),
        ("2026-1-2t2:04:07", "%20-01:00"),
    ] {
        for (fraction, found) in [("006", 1), ("007", 0)] {
            let path = format!("/app/acme/msg?after={time}.{fraction}{zone}");
            assert_eq!(ids(&expect_json(get(&api, &path).await, 200)).len(), found, "{path}");
        }
    }
    expect_json(get(&api, "/app/acme/msg?after=2026-01-02T03:04:07").await, 422);
}
