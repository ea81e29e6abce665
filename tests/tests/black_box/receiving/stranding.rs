//! No edit strands an event for which the provider had its 200: the inbox follows its secret, or the edit is refused.

use std::fs;

use super::*;

const LIVE: &str = "whsec_of-live-mode";

/// Runs `apply --prune` on a file with one gate, and returns its status and output.
fn apply(cluster: &Cluster, app: &Receiver, gate: &str, routes: &Value) -> (i32, String) {
    let file = cluster.dir().join("gates.json");
    fs::write(&file, json!({ "gates": { gate: { "upstream": app.url(""), "routes": routes } } }).to_string()).unwrap();
    command(cluster, 1, &["apply", "-f", file.to_str().unwrap(), "--prune"])
}

async fn is_duplicate(cluster: &Cluster, path: &str, id: &str) -> bool {
    let answer = send(&cluster.gates()[0], path, SECRET, event(id)).await.expect_status(200);
    answer.header("onceward-duplicate") == Some("true")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_route_takes_its_waiting_events_and_their_ids_to_a_new_path() {
    let (mut cluster, app) = (builder().start().await, Receiver::start().await);
    app.behave("/old", Behaviour::Answer(404));
    put_routes(&cluster, &app, json!([route("/old", json!({}))])).await.expect_status(201);
    assert!(!is_duplicate(&cluster, "/old", "1").await);
    let moved = json!([route("/new", json!({}))]);
    for _ in 0..2 {
        let (status, said) = apply(&cluster, &app, "api", &moved);
        assert!(status == 0 && !said.contains("warning"), "{said}");
    }
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    assert!(signed_at(&app.wait("/new", 1, WAIT_MAX).await[0], SECRET).is_some());
    assert!(is_duplicate(&cluster, "/new", "1").await);

    let both = json!([route("/old", json!({})), route("/new", json!({}))]);
    for _ in 0..2 {
        let stored = put_routes(&cluster, &app, both.clone()).await.json();
        assert_eq!([0, 1].map(|at| &stored["routes"][at]["receive"]["inbox"]), ["old-2", "old"], "{stored}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gate_is_renamed_or_deleted_only_once_its_events_are_delivered_or_discarded() {
    let (cluster, app) = (builder().start().await, Receiver::start().await);
    let (api, routes) = (cluster.api(1), json!([route("/hooks", json!({}))]));
    app.behave_by_default(Behaviour::Answer(500));
    put_routes(&cluster, &app, routes.clone()).await.expect_status(201);
    assert!(!is_duplicate(&cluster, "/hooks", "1").await);
    for (status, said) in [apply(&cluster, &app, "shop", &routes), command(&cluster, 1, &["gate", "delete", "api"])] {
        assert!(status != 0 && said.contains("events wait in the inbox hooks"), "{said}");
    }
    let refusal = api.send("DELETE", "/v1/gates/api", &[], Vec::new()).await.unwrap().expect_status(409).body;
    api.get("/v1/gates/api").await.expect_status(200);

    let discard = refusal.split_once("send DELETE ").unwrap().1.split('.').next().unwrap();
    api.send("DELETE", discard, &[], Vec::new()).await.unwrap().expect_status(204);
    let (status, said) = apply(&cluster, &app, "shop", &routes);
    assert_eq!(status, 0, "{said}");
    api.get("/v1/gates/api").await.expect_status(404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_live_secret_never_signs_the_waiting_events_of_a_removed_test_secret() {
    let (mut cluster, app) = (builder().start().await, Receiver::start().await);
    let with = |secrets: &[&str]| json!([route("/hooks", json!({ "secrets": secrets }))]);
    app.behave_by_default(Behaviour::Answer(500));
    put_routes(&cluster, &app, with(&[SECRET])).await.expect_status(201);
    send(&cluster.gates()[0], "/hooks", SECRET, event("early-test")).await.expect_status(200);
    put_routes(&cluster, &app, with(&[SECRET, LIVE])).await.expect_status(200);
    for (secret, id) in [(SECRET, "test"), (LIVE, "live")] {
        send(&cluster.gates()[0], "/hooks", secret, event(id)).await.expect_status(200);
    }
    force_routes(&cluster, &app, with(&[LIVE])).await;
    cluster.kill_all();
    app.behave_by_default(Behaviour::Answer(200));
    cluster.start_all();
    cluster.wait_all_ready().await;
    let id = inbox(&cluster.api(1), "hooks").await["app_id"].take();
    for event in ["early-test", "test"] {
        let attempts = ["message", "attempts", id.as_str().unwrap(), event];
        wait_for_output(&cluster, &attempts, "both the event's path and its").await;
    }

    assert!(put_routes(&cluster, &app, with(&[SECRET, LIVE])).await.status < 300);
    wait_for_output(&cluster, &["inbox", "wake", "api", "hooks"], "queued").await;
    wait_until_no_event_waits(&cluster).await;
    for got in app.deliveries("/hooks") {
        assert_eq!(signed_at(&got, LIVE).is_some(), id_of(&got) == "live");
    }
    assert!(put_routes(&cluster, &app, with(&[LIVE])).await.status < 300);
}
