//! Tests that large values are compressed, and that callers can't tell them from those that older formats stored as
//! they came.

use onceward_tests::{damage::files, receiver::Receiver, rng::SeededRng};
use serde_json::json;

use super::fixture::ReleaseFixture;
use crate::{WAIT_MAX, old_copies::post, plans::restart, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_4_response_and_a_compressed_one_are_both_replayed_after_a_kill() {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack("cases/format-4-large-response");
    stored.start().await;
    let cluster = &mut stored.cluster;
    cluster.assert_equal_state().await;
    let body = r#"{"name": "Zoë", "paid": true}"#.repeat(8_000);
    let begin = |key| json!({ "account": "shop", "key": key, "fingerprint": "f" });
    let completion = |key, token: u64| json!({ "account": "shop", "key": key, "token": token, "response": { "status": 201, "body": body } });

    let leader = cluster.leader_of_shard(1).await;
    let api = cluster.api(leader);
    let before = api.metric("onceward_log_bytes_total").await;
    let token = post(&api, "/v1/idempotency/begin", begin("compressed")).await.json()["token"].as_u64().unwrap();
    post(&api, "/v1/idempotency/complete", completion("compressed", token)).await.expect_status(200);
    let logged = (api.metric("onceward_log_bytes_total").await - before) as usize;
    assert!(logged < body.len() / 10, "{logged}");

    restart(cluster).await;
    for api in cluster.apis() {
        for (key, token) in [("plain", stored.expected.token), ("compressed", token)] {
            post(&api, "/v1/idempotency/complete", completion(key, token)).await.expect_status(200);
            let replay = post(&api, "/v1/idempotency/begin", begin(key)).await.expect_status(200);
            assert!(replay.json()["response"]["body"] == body.as_str(), "{key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_5_payload_and_a_compressed_one_are_both_read_deduplicated_and_delivered() {
    require!("faketime");
    let (mut stored, receiver) = (ReleaseFixture::unpack("cases/format-5-large-payload"), Receiver::start().await);
    assert!(stored.cluster.ids().all(|id| files(&stored.cluster.node(id).data_dir, "blob").is_empty()));
    stored.start().await;
    let (api, cluster) = (stored.cluster.api(1), &mut stored.cluster);
    let publish = async |id: &str, payload| {
        post(&api, "/api/v1/app/shop/msg", json!({ "eventType": "t", "eventId": id, "payload": payload })).await
    };
    let old_payload = json!({ "text": "älter".repeat(100_000) });
    let new_payload = json!({ "noise": SeededRng::new(1, "noise").letters(2_000), "text": "jünger".repeat(100_000) });
    let old = api.webhooks_get("/app/shop/msg/old").await.expect_status(200).json()["id"].take();
    api.webhooks("PATCH", "/app/shop/endpoint/main", &json!({ "url": receiver.url("/") })).await.expect_status(200);
    cluster.assert_equal_state().await;

    let logged = api.metric("onceward_log_bytes_total").await;
    let new = publish("new", new_payload.clone()).await.json()["id"].take();
    cluster.assert_equal_state().await;
    assert!(api.metric("onceward_log_bytes_total").await < logged + 100_000.0);
    restart(cluster).await;
    assert!(cluster.ids().all(|id| !files(&cluster.node(id).data_dir, "blob").is_empty()));
    // Its next retry is an hour away.
    post(&api, "/api/v1/app/shop/msg/old/endpoint/main/resend", json!({})).await.expect_status(202);
    until("both are delivered", WAIT_MAX, async || receiver.distinct("/") == 2).await;
    for (id, event_id, payload) in [(old, "old", old_payload), (new, "new", new_payload)] {
        assert_eq!(publish(event_id, payload.clone()).await.json()["id"], id);
        publish(event_id, json!({ "text": "anders".repeat(100_000) })).await.expect_status(409);
        assert!(api.webhooks_get(&format!("/app/shop/msg/{event_id}")).await.json()["payload"] == payload);
        let delivery = receiver.deliveries("/").into_iter().find(|delivery| delivery.id() == id).unwrap();
        assert!(delivery.body == payload.to_string().as_bytes());
        assert!(delivery.is_signed_at_any_time_with(&stored.expected.former_secret));
    }
}
