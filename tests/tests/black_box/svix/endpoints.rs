//! Svix compatibility of endpoints with their secrets, headers and filters, and of the operational events about them.

use onceward_tests::{loopback::rerun_in_namespace, receiver::Behaviour};
use serde_json::{Value, json};

use super::{SOON, SvixFixture, id};

const ED25519: &str = "6Xb/dCcHpPea21PS1N9VY/NZW723CEc77N4rJCubMbfVKIDij2HKpMKkioLlX0dRqSKJp4AJ6p9lMicMFs6Kvg==";
const LONG: &str = "whsec_TUdfVE5UMnZlci1TeWxOYXQtX1ZlTW1kLTRtMFdhYmEwanIxdHJvenRCbmlTQ2hFdzBnbHhFbWdFaTJLdzQwSA==";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoint_api_is_compatible_with_svix() {
    // Nodes look up the names of endpoints, and some of these have public names.
    if rerun_in_namespace() {
        return;
    }
    let svix = SvixFixture::start(&[50, 50, 50, 50, 50]).await;
    endpoint_settings_are_stored(&svix).await;
    endpoint_uids_are_unique(&svix).await;
    endpoint_filters_are_validated_and_applied(&svix).await;
    endpoint_secrets_are_validated_and_rotated(&svix).await;
    deliveries_are_signed_with_each_secret(&svix).await;
    endpoint_headers_are_validated_and_stored(&svix).await;
    endpoint_events_reach_operational_endpoints(&svix).await;
}

async fn endpoint_settings_are_stored(svix: &SvixFixture) {
    let app = svix.app().await;
    let list = format!("{app}/endpoint/");
    svix.pages(&list, true, |n| json!({ "url": format!("https://example.com/{n}") })).await;
    let made = svix.post(&list, json!({ "url": "http://example.com" })).await;
    let defaults = json!({ "url": "http://example.com/", "version": 1, "disabled": false, "rateLimit": null, "uid": null,
        "filterTypes": null, "channels": null, "description": "", "metadata": {} });
    for (name, value) in defaults.as_object().unwrap() {
        assert_eq!(made[name], *value, "{name}");
    }
    svix.call("PUT", "/event-type/test/", json!({ "description": "" }), 201).await;
    let path = format!("{list}{}/", id(&made));
    let changes = [
        json!({ "description": "test" }),
        json!({ "rateLimit": 1 }),
        json!({ "rateLimit": null }),
        json!({ "uid": "some" }),
        json!({ "uid": null }),
        json!({ "url": "http://example.org/" }),
        json!({ "disabled": true }),
        json!({ "filterTypes": ["test"] }),
        json!({ "filterTypes": null }),
        json!({ "channels": ["test"] }),
        json!({ "channels": null }),
        json!({ "metadata": { "foo": "bar" } }),
        json!({ "metadata": {} }),
    ];
    svix.changes(&path, &changes).await;
    let capitals = svix.call("PUT", &path, json!({ "url": "http://Example.COM/Foo" }), 200).await;
    assert_eq!(capitals["url"], "http://example.com/Foo");
    svix.call("PUT", &format!("{list}made-by-its-path/"), json!({ "url": "http://example.com/" }), 201).await;
    let other = svix.app().await;
    svix.call("GET", &format!("{other}/endpoint/{}/", id(&made)), Value::Null, 404).await;
    svix.call("DELETE", &path, Value::Null, 204).await;
    svix.call("GET", &path, Value::Null, 404).await;
}

async fn endpoint_uids_are_unique(svix: &SvixFixture) {
    let (app, other) = (svix.app().await, svix.app().await);
    let list = format!("{app}/endpoint/");
    let named = json!({ "url": "http://example.com/", "uid": "one" });
    let one = svix.post(&list, named.clone()).await;
    let two = svix.post(&list, json!({ "url": "http://example.com/" })).await;
    svix.call("POST", &list, named.clone(), 409).await;
    svix.call("PUT", &format!("{list}{}/", id(&two)), named.clone(), 409).await;
    assert_eq!(id(&svix.call("PUT", &format!("{list}{}/", id(&one)), named.clone(), 200).await), id(&one));
    svix.post(&format!("{other}/endpoint/"), named.clone()).await;
    svix.call("DELETE", &format!("{list}one/"), Value::Null, 204).await;
    svix.post(&list, named).await;
}

async fn endpoint_filters_are_validated_and_applied(svix: &SvixFixture) {
    let app = svix.app().await;
    let list = format!("{app}/endpoint/");
    let with = |name: &str, value: Value| json!({ "url": svix.receiver.url("/filters"), name: value });
    for refused in [with("filterTypes", json!([])), with("filterTypes", json!(["et1"])), with("channels", json!([]))] {
        svix.call("POST", &list, refused, 422).await;
    }
    for name in ["et1", "et2"] {
        svix.post("/event-type/", json!({ "name": name, "description": "" })).await;
    }
    let first = svix.post(&list, with("filterTypes", json!(["et1"]))).await;
    let path = format!("{list}{}/", id(&first));
    let removed = svix.call("PUT", &path, json!({ "url": svix.receiver.url("/filters") }), 200).await;
    assert_eq!(removed["filterTypes"], Value::Null);
    svix.call("PUT", &path, with("filterTypes", json!(["et1"])), 200).await;
    for other in
        [with("filterTypes", json!(["et1", "et2"])), with("channels", json!(["tag1"])), with("uid", Value::Null)]
    {
        svix.post(&list, other).await;
    }
    for (message, expected) in [
        (json!({ "eventType": "et1", "payload": {} }), 3),
        (json!({ "eventType": "et2", "payload": {} }), 2),
        (json!({ "eventType": "et3", "payload": {}, "channels": ["tag1"] }), 2),
    ] {
        let sent = svix.publish(&app, message).await;
        svix.wait(&format!("{app}/attempt/msg/{}/", id(&sent)), expected).await;
        assert_eq!(svix.get(&format!("{app}/msg/{}/", id(&sent))).await["channels"], sent["channels"]);
    }
}

async fn endpoint_secrets_are_validated_and_rotated(svix: &SvixFixture) {
    let app = svix.app().await;
    let list = format!("{app}/endpoint/");
    for wrong in [
        "whsec_C2FVsBQIhrscChlQIM+b5sSYspob",
        "whsec_V09IYXZUaFJoSnFobnpJQkpPMXdpdGFNWnJsRzAxdXZCeTVndVpwRmxSSXFsc0oyYzBTRWRUekJhYnlaZ0JSRGNPQ3BGZG1xYjFVVmRGQ3UK",
        "hwsec_C2FVsBQIhrscChlQIM+b5sSYspob7oDazfgh",
    ] {
        svix.call("POST", &list, json!({ "url": "http://example.com/", "secret": wrong }), 422).await;
    }
    let own = svix.post(&list, json!({ "url": "http://example.com/", "secret": LONG })).await;
    let path = format!("{list}{}/secret/", id(&own));
    assert_eq!(svix.get(&path).await["key"], LONG);
    let rotate = format!("{path}rotate/");
    svix.call("POST", &rotate, json!({ "key": format!("whsk_{ED25519}") }), 200).await;
    assert_eq!(svix.get(&path).await["key"], "whpk_1SiA4o9hyqTCpIqC5V9HUakiiaeACeqfZTInDBbOir4=");
    // Ten former secrets are valid at the same time.
    for _ in 1..10 {
        svix.call("POST", &rotate, json!({ "key": null }), 200).await;
    }
    svix.call("POST", &rotate, json!({ "key": null }), 400).await;
}

async fn deliveries_are_signed_with_each_secret(svix: &SvixFixture) {
    let app = svix.app().await;
    let endpoint = svix.endpoint(&app, "/signed").await;
    let path = format!("{app}/endpoint/{endpoint}/secret/");
    let mut secrets = vec![svix.get(&path).await["key"].as_str().unwrap().to_owned()];
    for key in [Value::Null, json!(format!("whsk_{ED25519}")), json!(LONG)] {
        svix.call("POST", &format!("{path}rotate/"), json!({ "key": key }), 200).await;
        secrets.push(svix.get(&path).await["key"].as_str().unwrap().to_owned());
    }
    svix.publish(&app, json!({ "eventType": "a", "payload": { "test": "data1" } })).await;
    let delivery = svix.receiver.wait("/signed", 1, SOON).await.remove(0);
    for secret in secrets.iter().filter(|secret| secret.starts_with("whsec_")) {
        assert!(delivery.is_signed_with(secret), "{secret}: {delivery:?}");
    }
    let kinds: Vec<&str> = delivery.header("svix-signature").split(' ').map(|one| &one[..3]).collect();
    assert_eq!(kinds, ["v1,", "v1a", "v2a", "v1,", "v1,"]);
}

async fn endpoint_headers_are_validated_and_stored(svix: &SvixFixture) {
    let app = svix.app().await;
    let endpoint = svix.endpoint(&app, "/headers").await;
    let path = format!("{app}/endpoint/{endpoint}/headers/");
    for name in ["content-length", "some:thing", "some\u{0}thing", "svix-foo", "x-svix-foo"] {
        svix.call("PUT", &path, json!({ "headers": { name: "123" } }), 422).await;
    }
    for (method, given, expected) in [
        ("PUT", json!({ "x-test-1": "1", "x-test-2": "2" }), json!({ "x-test-1": "1", "x-test-2": "2" })),
        ("PATCH", json!({ "x-test-3": "4", "x-test-2": null }), json!({ "x-test-1": "1", "x-test-3": "4" })),
        ("PUT", json!({ "X-Api-Test": "5", "authorization": "secret" }), json!({ "X-Api-Test": "5" })),
    ] {
        svix.call(method, &path, json!({ "headers": given }), 204).await;
        assert_eq!(svix.get(&path).await["headers"], expected);
    }
    assert_eq!(svix.get(&path).await["sensitive"], json!(["authorization"]));
    let example = json!({ "eventType": "svix.ping" });
    svix.call("POST", &format!("{app}/endpoint/{endpoint}/send-example/"), example, 200).await;
    let delivery = svix.receiver.wait("/headers", 1, SOON).await.remove(0);
    assert_eq!(delivery.text(), r#"{"success":true}"#);
    assert_eq!((delivery.header("x-api-test"), delivery.header("authorization")), ("5", "secret"));
}

async fn endpoint_events_reach_operational_endpoints(svix: &SvixFixture) {
    let app = svix.app().await;
    svix.post("/operational-webhook/endpoint/", json!({ "url": svix.receiver.url("/ops") })).await;
    svix.receiver.behave("/junk", Behaviour::Answer(500));
    let endpoint = svix.endpoint(&app, "/junk").await;
    let path = format!("{app}/endpoint/{endpoint}/");
    let told = async |count: usize, event_type: &str| {
        let told = svix.receiver.wait("/ops", count, SOON).await;
        let told: Value = serde_json::from_str(told[count - 1].text()).unwrap();
        assert_eq!((&told["type"], &told["data"]["endpointId"]), (&json!(event_type), &json!(endpoint)));
        assert_eq!(format!("/app/{}", told["data"]["appId"].as_str().unwrap()), app);
        told["data"]["msgId"].clone()
    };
    told(1, "endpoint.created").await;
    let changed = json!({ "url": svix.receiver.url("/junk"), "description": "changed" });
    svix.call("PUT", &path, changed, 200).await;
    told(2, "endpoint.updated").await;
    svix.call("POST", &format!("{path}secret/rotate/"), json!({}), 200).await;
    told(3, "endpoint.updated").await;
    let sent = svix.publish(&app, json!({ "eventType": "a", "payload": {} })).await;
    assert_eq!(told(4, "message.attempt.failing").await, sent["id"]);
    assert_eq!(told(5, "message.attempt.exhausted").await, sent["id"]);
    svix.call("DELETE", &path, Value::Null, 204).await;
    told(6, "endpoint.deleted").await;
}
