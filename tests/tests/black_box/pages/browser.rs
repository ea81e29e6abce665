//! In Chromium, a live page knows that it is stale, a form keeps its input, and the portal works inside another site.

use std::fs;

use onceward_tests::cluster::{Builder, Cluster};
use serde_json::json;
use tokio::process::Command;

use crate::scripts::{JAVASCRIPT, SCRIPT_MAX, installed};

const ADMIN: &str = "the-secret-of-the-admin";

fn builder() -> Builder {
    let tokens = json!([
        { "name": "admin", "secret": ADMIN, "role": "admin" },
        { "name": "expired", "secret": "the-secret-of-expired", "role": "admin", "expires_at": "2020-01-01T00:00:00Z" },
    ]);
    let builder = Cluster::builder().data_shards(1).set("auth.tokens", toml::Value::try_from(tokens).unwrap());
    builder.set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()])
}

/// Runs a script of `sdk/pages`, which kills the nodes in `killed`.
async fn run(name: &str, mut cluster: Cluster, killed: &[u16], dashboard: &str) {
    let pids = Vec::from_iter(cluster.pids().iter().map(u32::to_string)).join(" ");
    let mut script = Command::new("node");
    script.arg(format!("sdk/pages/{name}.mjs")).arg(installed(JAVASCRIPT));
    script.args(cluster.apis().into_iter().map(|api| api.url));
    script.envs([("ADMIN", ADMIN), ("PIDS", &pids), ("DASHBOARD", dashboard)]).kill_on_drop(true);
    let output = tokio::time::timeout(SCRIPT_MAX, script.output()).await.expect("the script ends").unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    killed.iter().for_each(|id| cluster.kill(*id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_live_page_says_since_when_it_is_stale() {
    require!(JAVASCRIPT, "chromium");
    run("stale", builder().start().await, &[1], "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_form_keeps_its_input_and_its_notice_agrees_with_the_api() {
    require!(JAVASCRIPT, "chromium");
    run("forms", builder().start().await, &[1, 2, 3], "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_portal_works_inside_a_listed_site_and_in_no_other() {
    require!(JAVASCRIPT, "chromium");
    let (dir, port) = (tempfile::tempdir().unwrap(), onceward_tests::ports::free_port());
    let (logo, dashboard) = (dir.path().join("logo.svg"), format!("http://dashboard.localhost:{port}"));
    let svg = r##"<svg xmlns="http://www.w3.org/2000/svg" width="30" height="30"><circle cx="15" cy="15" r="14" fill="#ffd400"/></svg>"##;
    fs::write(&logo, svg).unwrap();
    let builder = builder()
        .set("portal.origins", vec![format!("{}/", dashboard.to_uppercase())])
        .set("portal.name", "Acme <b>&")
        .set("portal.logo", logo.to_str().unwrap())
        .set("portal.color", "#FFD400")
        .set("portal.back_url", format!("{dashboard}/settings"));
    run("embedding", builder.start().await, &[], &dashboard).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_setting_no_site_may_frame_the_portal_or_call_the_api() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    api.create_app("ann").await;
    let link = api.webhooks("POST", "/auth/app-portal-access/ann", &json!({})).await.json();
    let browser = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none()).build().unwrap();
    let form = format!("token={}", link["token"].as_str().unwrap().replace('+', "%2B"));
    let answer = browser.post(format!("{}/portal/session", api.url)).body(form).send().await.unwrap();
    let header = |name| answer.headers()[name].to_str().unwrap();
    assert!(header("set-cookie").ends_with("; Path=/portal; HttpOnly; SameSite=Lax"), "{answer:?}");
    assert!(header("content-security-policy").ends_with("base-uri 'none'; frame-ancestors 'none'"));
    let preflight = [("origin", "https://app.example.com"), ("access-control-request-method", "GET")];
    let answer = api.send("OPTIONS", "/api/v1/app/ann/endpoint", &preflight, Vec::new()).await.unwrap();
    assert_eq!((answer.status, answer.header("access-control-allow-origin")), (405, None));
}
