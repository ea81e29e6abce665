//! Tests of webhooks in a cluster that still has format 2, and after the format upgrade.

use onceward_tests::receiver::Receiver;
use serde_json::json;

use super::{
    SOON,
    accounts::{complete, pay, put_gate, with_gates},
    credentials::assert_both_credentials_are_refused,
    resends::FailingMessage,
};
use crate::{WAIT_MAX, command, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_features_unknown_to_older_nodes_wait_for_format_3() {
    let mut cluster = with_gates().nodes(1).data_shards(1).set("node.max_format", 2).prepare();
    let (receiver, api, gate) = (Receiver::start().await, cluster.api(1), cluster.gates().remove(0));
    // A node that doesn't serve yet can't tell whether the application exists.
    cluster.start(1);
    until("the node answers", WAIT_MAX, async || api.try_get("/livez").await.is_ok()).await;
    api.webhooks_get("/app/auth0%7C123").await.expect_status(503);
    cluster.kill(1);
    cluster.node(1).init();
    cluster.start(1);
    cluster.wait_all_ready().await;
    put_gate(&api, &receiver).await;
    let failing = FailingMessage::new(&api, &receiver, "shop", json!({"retryScheduleSeconds": [3_600, 7_200]})).await;
    let planned = failing.delivery().await;
    let by_class = json!({"since": planned["createdAt"], "statusCodeClass": 500});
    let novelties = [
        ("POST", "/app", json!({"name": "x", "uid": "auth0|123"}), 409, 201),
        ("POST", "/app", json!({"name": "x", "uid": "ep_0000000000000000000000000Ab"}), 409, 201),
        ("PUT", "/app/msg_0000000000000000000000000Ab", json!({"name": "x"}), 409, 201),
        ("PATCH", "/app/shop", json!({"uid": "a b"}), 409, 422),
        ("POST", "/app/auth0%7C123/msg", json!({"eventType": "t", "payload": {}}), 404, 202),
        ("POST", "/app/shop/endpoint/ep/bulk-replay", by_class, 409, 202),
    ];
    for (method, path, body, status, _) in &novelties {
        let answer = api.webhooks(method, path, body).await.expect_status(*status);
        assert!(answer.body.contains("onceward upgrade finish"), "{answer:?}");
    }
    pay(&gate, "ann@example.com", "k").await;
    complete(&api, "ann@example.com", &json!({})).await.expect_status(404);
    assert_eq!(api.webhooks_get("/app").await.json()["data"].as_array().unwrap().len(), 1);
    // A resend still takes the place of the next retry, as it does on older nodes.
    failing.resend().await;
    let moved = failing.delivery().await;
    assert!(moved["nextAttempt"].as_str() > planned["nextAttempt"].as_str(), "{moved}");
    assert_both_credentials_are_refused(&api).await;

    cluster.stop_all().await;
    cluster.set(1, "node.max_format", 3);
    cluster.start_all();
    cluster.wait_all_ready().await;
    until("the upgrade is finished", WAIT_MAX, async || command(&cluster, 1, &["upgrade", "finish"]).0 == 0).await;
    for (method, path, body, _, status) in &novelties {
        until(path, SOON, async || api.webhooks(method, path, body).await.status == *status).await;
    }
    failing.resend().await;
    assert_eq!(failing.delivery().await, moved);
}
