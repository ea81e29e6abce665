//! A receiver's 429 delays no other message, and loses none.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use onceward_tests::receiver::{Behaviour, Receiver};
use serde_json::{Value, json};

use super::{SOON, cluster, until};

fn too_many_requests(headers: &[(&str, &str)]) -> Behaviour {
    let headers = headers.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    Behaviour::AnswerWith { status: 429, headers, body: Vec::new() }
}

fn statuses(attempts: &[Value]) -> Vec<u64> {
    let mut all = Vec::from_iter(attempts.iter().map(|attempt| attempt["responseStatusCode"].as_u64().unwrap()));
    all.sort_unstable();
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_messages_hold_up_no_others_and_outlive_their_schedule_and_a_crash() {
    let mut cluster = cluster().data_shards(1).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    api.create_endpoint("shop", &receiver, "/", json!({ "uid": "ep", "retryScheduleSeconds": [] })).await;
    static REFUSES: AtomicBool = AtomicBool::new(true);
    receiver.set_status_fn(|it| if it.text().contains("refused") && REFUSES.load(Relaxed) { 429 } else { 200 });
    let accepted = || receiver.deliveries("/").iter().filter(|delivery| delivery.status == 200).count();
    let mut refused = Vec::new();
    for _ in 0..50 {
        refused.push(api.publish("shop", "t", &json!({ "refused": true })).await.id);
    }
    for _ in 0..20 {
        api.publish("shop", "t", &json!({})).await;
    }
    let stats = async || api.webhooks_get("/app/shop/endpoint/ep/stats").await.json();
    until("the others are delivered", SOON, async || stats().await["success"] == 20).await;
    for message in &refused {
        until("it was refused", SOON, async || !api.attempts("shop", message).await.is_empty()).await;
    }
    cluster.kill_all();
    REFUSES.store(false, Relaxed);
    cluster.start_all();
    cluster.wait_all_ready().await;
    assert_eq!(stats().await["fail"], 0);
    api.webhooks("POST", "/app/shop/endpoint/ep/wake", &Value::Null).await.expect_status(202);
    until("all are delivered", SOON, async || stats().await["success"] == 70).await;
    assert_eq!(accepted(), 70);
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_comes_again_after_the_wait_of_its_429_and_not_by_the_schedule() {
    let cluster = cluster().data_shards(1).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let discords = [("retry-after", "1500000"), ("x-ratelimit-reset-after", "0.25")];
    for (app, headers) in [("none", &[][..]), ("usual", &[("retry-after", "1")]), ("discord", &discords)] {
        let path = format!("/{app}");
        api.create_app(app).await;
        let options = json!({ "retryScheduleSeconds": [3_600], "preset": (app == "discord").then_some(app) });
        api.create_endpoint(app, &receiver, &path, options).await;
        receiver.script(&path, [too_many_requests(headers), too_many_requests(headers), Behaviour::Answer(200)]);
        let message = api.publish(app, "t", &json!({})).await.id;
        assert_eq!(statuses(&api.wait_attempts(app, &message, 3, SOON).await), [200, 429, 429], "{app}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_messages_come_again_after_a_kill_but_not_before_their_retry_after() {
    let mut cluster = cluster().data_shards(1).with_memory_limit().start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    for (app, wait_s, ordering) in [("patient", "3000", None), ("busy", "2", None), ("ordered", "2", Some("fifo"))] {
        api.create_app(app).await;
        let (path, options) = (format!("/{app}"), json!({ "retryScheduleSeconds": [3_600], "ordering": ordering }));
        api.create_endpoint(app, &receiver, &path, options).await;
        receiver.behave(&path, too_many_requests(&[("retry-after", wait_s)]));
        for number in 0..40 {
            let message = api.publish(app, "t", &json!({})).await.id;
            if ordering.is_none() || number == 0 {
                until("it was refused", SOON, async || !api.attempts(app, &message).await.is_empty()).await;
            }
        }
    }
    cluster.kill_all();
    let before = receiver.count("/patient");
    ["/patient", "/busy", "/ordered"].into_iter().for_each(|path| receiver.behave(path, Behaviour::Answer(200)));
    cluster.start_all();
    let accepted = |path| receiver.deliveries(path).iter().filter(|delivery| delivery.status == 200).count();
    until("all have come", crate::WAIT_MAX, async || accepted("/busy") >= 40 && accepted("/ordered") >= 40).await;
    assert_eq!(receiver.count("/patient"), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resend_waits_for_the_running_attempt_whose_success_stands() {
    let cluster = cluster().data_shards(1).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    api.create_endpoint("shop", &receiver, "/", json!({ "uid": "ep", "retryScheduleSeconds": [] })).await;
    let slow = Duration::from_secs(2);
    receiver.script("/", [Behaviour::Slow(slow, 200), Behaviour::Answer(409)]);
    let message = api.publish("shop", "t", &json!({})).await.id;
    receiver.wait("/", 1, SOON).await;
    api.webhooks("POST", &format!("/app/shop/msg/{message}/endpoint/ep/resend"), &Value::Null).await.expect_status(202);
    assert_eq!(statuses(&api.wait_attempts("shop", &message, 2, SOON).await), [200, 409]);
    let came = receiver.deliveries("/");
    assert!(came[1].at - came[0].at >= slow);
    let deliveries = api.webhooks_get(&format!("/app/shop/msg/{message}/endpoint")).await.json();
    assert_eq!(deliveries["data"][0]["statusText"], "success");
}
