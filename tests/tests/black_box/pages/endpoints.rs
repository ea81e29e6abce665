//! Both sites show a blocked endpoint and the outcome of a resend, and an example stays with its endpoint.

use std::time::Duration;

use onceward_tests::{
    client::ApiClient,
    receiver::{Behaviour, Receiver},
};
use serde_json::json;

use super::{
    deliveries::{after, cluster, portal},
    figures::{console_html, console_text, wait_for_words, words},
    post_form,
};
use crate::{WAIT_MAX, until};

fn slowly(status: u16) -> Behaviour {
    Behaviour::Slow(Duration::from_millis(200), status)
}

/// Creates the application `shop`, and returns its id and a token of its portal.
async fn shop(api: &ApiClient) -> (String, String) {
    let id = api.create_app("shop").await;
    let link = api.webhooks("POST", "/auth/app-portal-access/shop", &json!({})).await.expect_status(200).json();
    (id, link["token"].as_str().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_example_is_marked_as_a_test_and_no_other_endpoint_gets_it_under_a_new_leader() {
    let mut cluster = cluster().start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let (_, token) = shop(&api).await;
    let schemas = json!({ "1": { "examples": [{ "madeUp": true }] } });
    let paid = json!({ "name": "order.paid", "description": "", "schemas": schemas });
    api.webhooks("POST", "/event-type", &paid).await.expect_status(201);
    let staging = api.create_endpoint("shop", &receiver, "/staging", json!({})).await.id;
    let page = format!("/portal/endpoint/{staging}");
    assert!(
        words(&portal(&api, &token, &format!("{page}/example"), Some("eventType=order.paid")).await)
            .contains("order.paid Test")
    );
    let example = receiver.wait("/staging", 1, WAIT_MAX).await.remove(0);
    assert_eq!(example.header("onceward-test"), "true");
    assert!(portal(&api, &token, "/portal/new/preview", Some("filter=")).await.contains("no messages of these"));
    let real = api.publish("shop", "order.paid", &json!({})).await.id;
    let tests = api.webhooks_get("/app/shop/msg?tag=onceward:test").await.expect_status(200).json();
    assert!(tests["data"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap()).eq([example.id()]));
    let production = api.create_endpoint("shop", &receiver, "/production", json!({})).await.id;

    let leader = cluster.leader_of_shard(cluster.shard_of_account("shop")).await;
    cluster.kill(leader);
    let (api, mut job) = (cluster.api(leader % 3 + 1), String::new());
    let (replay, since) =
        (format!("/app/shop/endpoint/{production}/replay-missing"), jiff::Timestamp::now() - Duration::from_hours(1));
    until("a job starts", WAIT_MAX, async || {
        let started = api.webhooks("POST", &replay, &json!({ "since": since.to_string() })).await;
        job = started.json()["id"].as_str().unwrap_or_default().to_owned();
        started.status == 202
    })
    .await;
    let has_ended = async || api.webhooks_get(&format!("/background-task/{job}")).await.json()["status"] == "finished";
    until("the job ends", WAIT_MAX, has_ended).await;
    let resend = async |to: &str| {
        api.webhooks("POST", &format!("/app/shop/msg/{}/endpoint/{to}/resend", example.id()), &json!({})).await.status
    };
    assert_eq!([resend(&production).await, resend(&staging).await], [404, 202]);
    let listed = api.webhooks_get(&format!("/app/shop/endpoint/{production}/msg")).await.json();
    assert!(listed["data"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap()).eq([&real]), "{listed}");
    assert!(!receiver.wait("/production", 1, WAIT_MAX).await[0].headers.contains_key("onceward-test"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_endpoint_says_so_on_both_sites_after_its_url_is_fixed_and_its_leader_dies() {
    let mut cluster = cluster().start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let (app, token) = shop(&api).await;
    receiver.behave("/wrong", slowly(404));
    receiver.behave("/fixed", slowly(200));
    let fields = json!({ "ordering": "fifo", "retryScheduleSeconds": [1] });
    let id = api.create_endpoint("shop", &receiver, "/wrong", fields).await.id;
    let first = api.publish("shop", "a", &json!({})).await.id;
    let second = api.publish("shop", "a", &json!({})).await.id;
    api.wait_attempts("shop", &first, 2, WAIT_MAX).await;
    let fixed = json!({ "url": receiver.url("/fixed") });
    api.webhooks("PATCH", &format!("/app/shop/endpoint/{id}"), &fixed).await.expect_status(200);

    let leader = cluster.leader_of_shard(cluster.shard_of_account("shop")).await;
    cluster.kill(leader);
    let api = cluster.api(leader % 3 + 1);
    wait_for_words(&api, "webhooks", "Blocked shop 404").await;
    wait_for_words(&api, "overview", "1 endpoint is blocked.").await;
    let own = format!("endpoint?app={app}&endpoint={id}");
    assert!(console_html(&api, "webhooks").await.contains(&format!("href=\"/console/{}\"", own.replace('&', "&amp;"))));
    let page = format!("/portal/endpoint/{id}");
    for text in [console_text(&api, &own).await, words(&portal(&api, &token, &page, None).await)] {
        let said = ["Blocked", &format!("the message {first} has failed"), "Recover message Skip message"];
        assert!(said.iter().all(|it| text.contains(it)) && !text.contains("Enabled"), "{text}");
    }
    for text in [console_text(&api, "customer?key=shop").await, words(&portal(&api, &token, "/portal", None).await)] {
        assert!(text.contains("Blocked"), "{text}");
    }
    let after_press = portal(&api, &token, &format!("{page}/message/{first}/resend"), Some("back=endpoint")).await;
    assert!(after_press.contains("Signing secret"), "{after_press}");
    let arrived = receiver.wait("/fixed", 2, WAIT_MAX).await;
    assert!(arrived.iter().map(|it| it.id()).eq([&first, &second]));
    wait_for_words(&api, "webhooks", "No failing endpoints").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_blocked_ordering_key_shows_beside_others_that_are_delivered_until_it_is_skipped() {
    let mut cluster = cluster().nodes(1).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let (app, _) = shop(&api).await;
    receiver.script("/", [slowly(500), slowly(500), slowly(200)]);
    let fields = json!({ "ordering": "fifo_by_key", "retryScheduleSeconds": [1] });
    let id = api.create_endpoint("shop", &receiver, "/", fields).await.id;
    let publish = async |key: &str| {
        let message = json!({ "eventType": "a", "payload": {}, "orderingKey": key });
        api.webhooks("POST", "/app/shop/msg", &message).await.json()["id"].as_str().unwrap().to_owned()
    };
    let (first, waiting) = (publish("ann").await, publish("ann").await);
    api.wait_attempts("shop", &first, 2, WAIT_MAX).await;
    let receivers = async |outcome: &str| {
        api.get("/metrics").await.body.contains(&format!("onceward_webhook_receivers{{outcome=\"{outcome}\"}} 1\n"))
    };
    assert!(receivers("failed").await && !receivers("reached").await);
    api.wait_attempts("shop", &publish("bob").await, 1, WAIT_MAX).await;
    assert!(!receivers("failed").await && receivers("reached").await);
    wait_for_words(&api, "overview", "1 endpoint is blocked.").await;
    cluster.kill(1);
    cluster.start(1);
    until("the node is back", WAIT_MAX, async || api.is_ready().await).await;
    wait_for_words(&api, "webhooks", "Blocked shop 500").await;
    let own = format!("endpoint?app={app}&endpoint={id}");
    assert!(console_text(&api, &own).await.contains(&format!("blocked: the message {first}")));
    let page = post_form(&api, "endpoint/skip", &format!("app={app}&endpoint={id}&message={first}")).await;
    assert!(page.contains("The message is skipped") && !page.contains("Blocked"), "{page}");
    api.wait_attempts("shop", &waiting, 1, WAIT_MAX).await;
    wait_for_words(&api, "webhooks", "No failing endpoints").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_resend_the_console_keeps_its_search_and_shows_the_outcome() {
    let cluster = cluster().nodes(1).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let (app, token) = shop(&api).await;
    receiver.script("/", [slowly(200), slowly(500), slowly(200), Behaviour::Hang]);
    let id = api.create_endpoint("shop", &receiver, "/", json!({})).await.id;
    let message = api.publish("shop", "order.paid", &json!({})).await.id;
    api.wait_attempts("shop", &message, 1, WAIT_MAX).await;
    for outcome in ["but its last attempt failed", "The message is delivered"] {
        let form = format!("app={app}&endpoint={id}&message={message}&q=order.paid");
        let page = post_form(&api, "endpoint/resend", &form).await;
        assert!(page.contains("type=\"search\" value=\"order.paid\""), "{page}");
        let live = after(&page, "hx-get=\"");
        let part = async || api.send("GET", &live, &[("hx-request", "true")], Vec::new()).await.unwrap().body;
        until(outcome, WAIT_MAX, async || part().await.contains(outcome)).await;
        assert!(!part().await.contains("<html"));
    }

    api.publish("shop", "order.paid", &json!({})).await;
    let page = portal(&api, &token, &format!("/portal/endpoint/{id}/recover"), Some("which=missing")).await;
    let (state, said) = (after(&page, "hx-get=\""), "still pending need no recovery");
    until(said, WAIT_MAX, async || portal(&api, &token, &state, None).await.contains(said)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_portal_takes_a_group_that_nobody_has_described() {
    let cluster = cluster().nodes(1).start().await;
    let api = cluster.api(1);
    let (_, token) = shop(&api).await;
    assert!(portal(&api, &token, "/portal/new", None).await.contains("name=\"otherEventTypes\""));
    let form = "url=http://127.0.0.1:9/&otherEventTypes=user.*,+order.paid&throttleRate=1,000";
    portal(&api, &token, "/portal/new", Some(form)).await;
    let stored = api.webhooks_get("/app/shop/endpoint").await.json()["data"][0].clone();
    assert_eq!(
        [&stored["eventTypes"], &stored["throttleRate"]],
        [&json!(["order.paid", "user.*"]), &json!(1_000)],
        "{stored}"
    );
}
