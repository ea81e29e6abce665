//! The buttons for endpoints and messages act once, and their notices agree with the API.

use onceward_tests::{
    client::ApiClient,
    cluster::{Builder, Cluster},
    receiver::{Behaviour, Receiver},
};
use serde_json::json;
use tokio::process::Command;

use crate::{
    WAIT_MAX,
    scripts::{JAVASCRIPT, assert_script_passes, installed},
    until,
};

pub(super) fn cluster() -> Builder {
    let builder = Cluster::builder().data_shards(1).set("webhooks.timeout_ms", 120_000);
    builder.set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_button_acts_once_and_tells_the_truth_on_a_stale_page() {
    require!(JAVASCRIPT, "chromium");
    let mut cluster = cluster().nodes(1).with_gates().start().await;
    let mut script = Command::new("node");
    script.arg("sdk/deliveries.mjs").arg(installed(JAVASCRIPT)).env("GATE", &cluster.gates()[0].url);
    assert_script_passes(script, &mut cluster).await;
}

/// Sends a request to the portal, and returns the page that follows. It is empty after an error.
pub(super) async fn portal(api: &ApiClient, token: &str, path: &str, form: Option<&str>) -> String {
    let cookie = format!("onceward-portal={token}");
    let headers = [("cookie", cookie.as_str()), ("content-type", "application/x-www-form-urlencoded")];
    let (method, body) = form.map_or(("GET", Vec::new()), |form| ("POST", form.into()));
    let page = api.send(method, path, &headers, body).await.unwrap();
    if page.status == 200 { page.body } else { String::new() }
}

/// Returns the text that follows `before` in a page, up to a quotation mark.
pub(super) fn after(page: &str, before: &str) -> String {
    let (_, rest) = page.split_once(before).unwrap_or_else(|| panic!("no {before} in {page}"));
    rest.split('"').next().unwrap().replace("&amp;", "&")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_acts_once_and_a_skip_is_kept_if_the_leader_dies() {
    let mut cluster = cluster().start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    let link = api.webhooks("POST", "/auth/app-portal-access/shop", &json!({})).await.expect_status(200).json();
    let token = link["token"].as_str().unwrap();
    receiver.behave("/", Behaviour::Answer(503));
    let id = api.create_endpoint("shop", &receiver, "/", json!({ "retryScheduleSeconds": [3_600] })).await.id;
    let (path, mut messages) = (format!("/portal/endpoint/{id}"), Vec::new());
    for _ in 0..3 {
        let message = api.publish("shop", "paid", &json!({})).await.id;
        api.wait_attempts("shop", &message, 1, WAIT_MAX).await;
        messages.push(message);
    }
    let skipped = format!("{path}/message/{}", messages[0]);
    let page = portal(&api, token, &format!("{skipped}/skip"), Some("")).await;
    assert!(page.contains("The message is skipped"), "{page}");

    let key = after(&portal(&api, token, &path, None).await, "name=\"once\" value=\"");
    let (recover, form) = (format!("{path}/recover"), format!("once={key}&which=failed&hours="));
    let state = after(&portal(&api, token, &recover, Some(&form)).await, "hx-get=\"");
    let said = "Resending 2 messages.";
    until(said, WAIT_MAX, async || portal(&api, token, &state, None).await.contains(said)).await;
    for message in &messages[1..] {
        api.wait_attempts("shop", message, 2, WAIT_MAX).await;
    }

    let leader = cluster.leader_of_shard(cluster.shard_of_account("shop")).await;
    cluster.kill(leader);
    let (api, mut page) = (cluster.api(leader % 3 + 1), String::new());
    until("another node takes the form", WAIT_MAX, async || {
        page = portal(&api, token, &recover, Some(&form)).await;
        !page.is_empty()
    })
    .await;
    assert_eq!(after(&page, "hx-get=\""), state, "the same job");
    assert!(portal(&api, token, &skipped, None).await.contains("Skipped"));
    assert_eq!(receiver.count("/"), 5);
}
