//! Tests of the web console for operators.

use std::time::Duration;

use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
    receiver::{Behaviour, Receiver},
};
use serde_json::json;
use tokio::{
    process::Command,
    time::{Instant, sleep},
};

use crate::{
    WAIT_MAX,
    certificates::{issue, test_ca},
    fixed,
    scripts::{JAVASCRIPT, PYTHON, assert_script_passes, installed},
    until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_finds_a_limited_key_changes_its_policy_and_can_use_every_page_on_any_screen() {
    require!(JAVASCRIPT, "chromium");
    let mut cluster =
        Cluster::builder().with_gates().set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]).start().await;
    let mut script = Command::new("node");
    script.arg("sdk/console.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_sees_an_inboxs_accepted_and_rejected_events_and_resends_one() {
    require!(JAVASCRIPT, "chromium");
    let mut cluster = Cluster::builder().data_shards(1).with_gates().start().await;
    let mut script = Command::new("node");
    script.arg("sdk/inbox.mjs").arg(installed(JAVASCRIPT));
    script.env("GATES", cluster.gates().into_iter().map(|gate| gate.url).collect::<Vec<_>>().join(" "));
    assert_script_passes(script, &mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overrides_warnings_and_failing_endpoints_are_readable_on_any_screen_size() {
    require!(JAVASCRIPT, "chromium");
    let builder = Cluster::builder().nodes(1).data_shards(1).with_gates();
    let mut cluster = builder.set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]).start().await;
    let mut script = Command::new("node");
    script.arg("sdk/attention.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_creates_policies_of_all_kinds_and_assigns_a_plan_whose_usage_the_customer_sees() {
    require!(JAVASCRIPT, "chromium");
    let builder = Cluster::builder().nodes(1).data_shards(2);
    let mut cluster = builder.set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]).start().await;
    let mut script = Command::new("node");
    script.arg("sdk/customers.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_and_joining_nodes_are_readable_on_any_screen_size() {
    require!(JAVASCRIPT, "chromium");
    let builder = Cluster::builder().nodes(1).data_shards(1).set("node.zone", "west-1");
    let mut cluster = builder.set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]).start().await;
    let mut script = Command::new("node");
    script.arg("sdk/audit.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_dashboard_and_alert_query_finds_data_in_a_real_prometheus() {
    require!(PYTHON, "prometheus");
    let dir = tempfile::tempdir().unwrap();
    issue(dir.path(), 1, &test_ca(), 2_100);
    let file = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let builder =
        Cluster::builder().with_gates().set("webhooks.cert", file("1.cert")).set("webhooks.key", file("1.key"));
    let mut cluster = builder.set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]).start().await;
    let mut script = Command::new(installed(PYTHON));
    script.arg("sdk/monitoring.py").env("GATE", &cluster.gates()[0].url);
    script.env("ONCEWARD_BIN", onceward_tests::node::binary());
    assert_script_passes(script, &mut cluster).await;
}

/// Sends a request as a browser that has this token in its cookie.
async fn browser_request(api: &ApiClient, token: &str, method: &str, path: &str, site: &str) -> ApiResponse {
    let cookie = format!("onceward-console={token}");
    let kind = ("content-type", "application/x-www-form-urlencoded");
    api.send(method, path, &[("cookie", &cookie), ("sec-fetch-site", site), kind], Vec::new()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_tokens_with_permission_open_the_console_and_cross_site_requests_fail() {
    require!(JAVASCRIPT, "chromium");
    let token = |name: &str, rights: &[&str]| {
        let token = json!({ "name": name, "secret": format!("the-secret-of-{name}"), "rights": rights });
        toml::Value::try_from(token).unwrap()
    };
    let tokens =
        vec![token("nodes", &["cluster"]), token("operator", &["cluster", "limits"]), token("service", &["limits"])];
    let cluster = Cluster::builder().nodes(1).data_shards(1).set("auth.tokens", tokens).start().await;
    let api = cluster.api(1);
    let mut script = Command::new("node");
    script.arg("sdk/sign-in.mjs").arg(installed(JAVASCRIPT)).arg(&api.url);
    let output = script.kill_on_drop(true).output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let own = "same-origin";
    let needs_a_right = [
        "/limits",
        "/now",
        "/policies",
        "/policies/new",
        "/policy/api",
        "/customers",
        "/customer?key=ann",
        "/keys",
        "/gates",
        "/applications",
        "/webhooks",
    ];
    for page in ["", "/overview", "/cluster", "/cluster/now", "/audit"].iter().chain(&needs_a_right) {
        let page = format!("/console{page}");
        let stranger = api.get(&page).await.expect_status(401);
        assert!(stranger.body.contains("Sign in") && stranger.header("content-security-policy").is_some(), "{page}");
        browser_request(&api, "wrong", "GET", &page, own).await.expect_status(401);
        browser_request(&api, "the-secret-of-service", "GET", &page, own).await.expect_status(403);
    }
    let status = async |name: &str, page: &str| {
        browser_request(&api, &format!("the-secret-of-{name}"), "GET", &format!("/console{page}"), own).await.status
    };
    assert_eq!(status("operator", "/policies").await, 200);
    for hidden in needs_a_right {
        assert_eq!(status("nodes", hidden).await, 403, "{hidden}");
    }
    let first = browser_request(&api, "the-secret-of-nodes", "GET", "/console", own).await.expect_status(200);
    assert!(first.body.contains("Nodes up"), "{first:?}");
    assert!(["Checks", "Deliver", "Policies"].iter().all(|hidden| !first.body.contains(hidden)), "{first:?}");
    let customer = browser_request(&api, "the-secret-of-operator", "GET", "/console/customer?key=ann", own)
        .await
        .expect_status(200);
    let has_part = |name: &str| customer.body.contains(&format!("<h2>{name}</h2>"));
    assert_eq!(["Usage", "Endpoints", "Idempotency keys"].map(has_part), [true, false, false]);
    for change in ["/console/policies/new", "/console/customer/plan"] {
        browser_request(&api, "the-secret-of-operator", "POST", change, own).await.expect_status(403);
    }
    let fill = "/console/policy/api/fill";
    assert!(browser_request(&api, "the-secret-of-operator", "POST", fill, own).await.body.contains("policies"));
    for site in ["cross-site", "same-site"] {
        let refused = browser_request(&api, "the-secret-of-operator", "POST", fill, site).await.expect_status(403);
        assert!(refused.body.contains("another site"), "{refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_shows_cluster_wide_check_statistics_even_after_a_node_dies() {
    let mut cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("login", fixed(1)).await.expect_status(201);
    let refuse = async |cluster: &Cluster, nodes: &[u16], key: &str| {
        for turn in 0..6 {
            cluster.api(nodes[turn % nodes.len()]).check("login", key).await;
        }
    };
    refuse(&cluster, &[1, 2, 3], "mallory").await;
    for node in 1..=3 {
        let page = cluster.api(node).get("/console/limits").await.expect_status(200);
        assert!(page.body.contains("policy/login?key=mallory"), "{page:?}");
        let hour = cluster.api(node).get("/console/policy/login").await.expect_status(200);
        assert!(hour.body.contains("Denied <strong>5 (83.3%)"), "{hour:?}");
    }
    cluster.kill(2);
    cluster.wait_serving_through(&[1, 3], "login").await;
    refuse(&cluster, &[1, 3], "trudy").await;
    let api = cluster.api(3);
    assert!(api.get("/console/limits").await.expect_status(200).body.contains("policy/login?key=trudy"));
    let began = Instant::now();
    for page in ["/console/cluster", "/console"] {
        while !api.get(page).await.expect_status(200).body.contains("Node 2 can't be reached") {
            assert!(began.elapsed() < Duration::from_secs(20));
            sleep(Duration::from_millis(200)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoint_leaves_the_failing_list_when_deleted_moved_or_recovered_under_a_new_leader() {
    let mut cluster = Cluster::builder()
        .data_shards(1)
        .set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()])
        .set("webhooks.retry_schedule_ms", vec![3_600_000])
        .start()
        .await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    receiver.behave_by_default(Behaviour::Answer(500));
    let until_listed = async |api: &ApiClient, present: &[&str], absent: &[&str]| {
        until(&format!("the list has {present:?} and not {absent:?}"), WAIT_MAX, async || {
            let page = api.get("/console/webhooks").await.body;
            present.iter().all(|text| page.contains(text)) && !absent.iter().any(|text| page.contains(text))
        })
        .await;
    };

    // Create more old failures than the list can hold.
    api.create_app("closed").await;
    for _ in 0..101 {
        let endpoint = json!({ "url": receiver.url("/closed") });
        api.webhooks("POST", "/app/closed/endpoint", &endpoint).await.expect_status(201);
    }
    let message = api.publish("closed", "paid", &json!({})).await.id;
    api.wait_attempts("closed", &message, 101, WAIT_MAX).await;
    api.create_app("shop").await;
    let mut endpoints = Vec::new();
    for path in ["/deleted", "/moved", "/disabled", "/recovers", "/stays"] {
        endpoints.push(api.create_endpoint("shop", &receiver, path, json!({})).await.id);
    }
    let message = api.publish("shop", "paid", &json!({})).await.id;
    api.wait_attempts("shop", &message, 5, WAIT_MAX).await;
    until_listed(&api, &["/closed", "These are the 100 "], &[]).await;
    api.webhooks("DELETE", "/app/closed", &json!({})).await.expect_status(204);
    until_listed(&api, &["/deleted", "/moved", "/recovers", ">shop<"], &["/closed", "These are", "Disabled"]).await;

    let operational = json!({ "url": receiver.url("/operational") });
    let made = api.webhooks("POST", "/operational-webhook/endpoint", &operational).await.expect_status(201).json();
    let operational = format!("/operational-webhook/endpoint/{}", made["id"].as_str().unwrap());
    let path = |at: usize| format!("/app/shop/endpoint/{}", endpoints[at]);
    api.webhooks("DELETE", &path(0), &json!({})).await.expect_status(204);
    api.webhooks("PATCH", &path(1), &json!({ "url": receiver.url("/new") })).await.expect_status(200);
    api.webhooks("PATCH", &path(2), &json!({ "disabled": true })).await.expect_status(200);
    until_listed(&api, &["/stays", "/disabled", "Disabled", "Operational"], &["/deleted", "/moved", "/new"]).await;
    let backup = json!({ "id": "old", "began_ms": 1, "bytes": 1 });
    api.try_json("PUT", "/v1/cluster/backup/last", &backup).await.unwrap().expect_status(204);
    until("the first page names the disabled endpoint and the old backup", WAIT_MAX, async || {
        let page = api.get("/console").await.body;
        page.contains("1 endpoint is disabled after failures") && page.contains("The last good backup is")
    })
    .await;
    api.webhooks("DELETE", &operational, &json!({})).await.expect_status(204);
    until_listed(&api, &["/stays"], &["/operational"]).await;

    // The node that saw the failures doesn't see the success.
    let leader = cluster.leader_of_shard(1).await;
    cluster.node(leader).pause();
    let api = cluster.api(leader % 3 + 1);
    receiver.behave("/recovers", Behaviour::Answer(200));
    let resend = format!("/app/shop/msg/{message}/endpoint/{}/resend", endpoints[3]);
    until("another node leads", WAIT_MAX, async || api.webhooks("POST", &resend, &json!({})).await.status == 202).await;
    receiver.wait("/recovers", 2, WAIT_MAX).await;
    cluster.node(leader).resume();
    until_listed(&api, &["/stays"], &["/recovers"]).await;

    // Neither of these endpoints gets another attempt.
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    until_listed(&api, &["/stays", "/disabled"], &["/recovers", "/moved", "/closed"]).await;
}
