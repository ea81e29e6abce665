//! Svix compatibility of storing, listing, rejecting and sending messages.

use onceward_tests::receiver::Behaviour;
use serde_json::{Value, json};

use super::{SOON, SvixFixture, id};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_api_is_compatible_with_svix() {
    let svix = SvixFixture::start(&[100, 100, 100]).await;
    message_contents_are_stored(&svix).await;
    invalid_or_conflicting_messages_are_rejected(&svix).await;
    failed_deliveries_are_retried(&svix).await;
    publishing_can_create_the_application(&svix).await;
}

async fn message_contents_are_stored(svix: &SvixFixture) {
    let app = svix.app().await;
    let payload = json!({ "test": "value" });
    let message = |event_type: &str| json!({ "eventType": event_type, "payload": payload });
    let first = svix.publish(&app, message("user.signup")).await;
    assert_eq!(first["payload"], payload);
    let path = format!("{app}/msg/?with_content=false");
    let second = svix.call("POST", &path, message("user.signup"), 202).await;
    assert_eq!(second["payload"], json!({}));
    let news = json!({ "eventType": "balloon.popped", "payload": payload, "channels": ["news"] });
    let third = svix.publish(&app, news).await;
    assert_eq!(svix.get(&format!("{app}/msg/{}/", id(&first))).await, first);
    assert_eq!(svix.get(&format!("{app}/msg/{}/?with_content=false", id(&second))).await, second);
    assert_eq!(svix.list(&format!("{app}/msg/")).await.len(), 3);
    assert_eq!(svix.list(&format!("{app}/msg/?channel=news&_=1&utm_source=mail")).await, [third]);
    assert!(svix.list(&format!("{app}/msg/?with_content=false")).await.iter().all(|sent| sent["payload"] == json!({})));
    svix.call("DELETE", &format!("{app}/msg/{}/content/", id(&first)), Value::Null, 204).await;
    assert_eq!(svix.get(&format!("{app}/msg/{}/", id(&first))).await["payload"], json!({ "expired": true }));
}

async fn invalid_or_conflicting_messages_are_rejected(svix: &SvixFixture) {
    let app = svix.app().await;
    let message =
        |n: u8| json!({ "eventType": "a", "payload": { "n": n }, "payloadRetentionPeriod": 5, "eventId": "e1" });
    let first = svix.publish(&app, message(1)).await;
    assert_eq!(id(&svix.publish(&app, message(1)).await), id(&first), "the same message again is no conflict here");
    svix.call("POST", &format!("{app}/msg/"), message(2), 409).await;
    let large = json!({ "eventType": "a", "payload": { "large": "payload-".repeat(1_000_000) } });
    svix.call("POST", &format!("{app}/msg/"), large, 413).await;
}

async fn failed_deliveries_are_retried(svix: &SvixFixture) {
    let app = svix.app().await;
    for path in ["/good", "/bad", "/fine"] {
        svix.endpoint(&app, path).await;
    }
    svix.receiver.script("/bad", [Behaviour::Answer(500), Behaviour::Answer(200)]);
    let sent = svix.publish(&app, json!({ "eventType": "a", "payload": { "test": "value1" } })).await;
    for (path, count) in [("/good", 1), ("/bad", 2), ("/fine", 1)] {
        for delivery in svix.receiver.wait(path, count, SOON).await {
            assert_eq!(delivery.text(), r#"{"test":"value1"}"#);
        }
    }
    let attempts = svix.wait(&format!("{app}/attempt/msg/{}/", id(&sent)), 4).await;
    let mut statuses: Vec<u64> =
        attempts.iter().map(|attempt| attempt["responseStatusCode"].as_u64().unwrap()).collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 200, 200, 500]);
}

async fn publishing_can_create_the_application(svix: &SvixFixture) {
    let message = |application: Value| json!({ "eventType": "a", "payload": {}, "application": application });
    svix.call("POST", "/app/made/msg/", json!({ "eventType": "a", "payload": {} }), 404).await;
    for name in ["first", "second"] {
        svix.call("POST", "/app/made/msg/", message(json!({ "name": name, "uid": "made" })), 202).await;
        assert_eq!(svix.get("/app/made/").await["name"], "first");
    }
    for application in [json!({ "name": "x", "uid": "made" }), json!({ "name": "x" })] {
        svix.call("POST", "/app/new/msg/", message(application), 422).await;
    }
}
