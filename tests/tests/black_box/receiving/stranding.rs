//! No edit strands an event for which the provider had its 200: the inbox follows its secret, or the edit is refused.

use futures::{StreamExt, stream};

use super::*;

const NEW: &str = "whsec_the-successor";
const LIVE: &str = "whsec_of-live-mode";

fn rotating(old: &str, new: &str) -> Value {
    json!([route("/hooks", json!({ "secrets": [old, new], "successors": [{ "secret": old, "successor": new }] }))])
}

fn with(secrets: &[&str]) -> Value {
    json!([route("/hooks", json!({ "secrets": secrets }))])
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

    let both = json!([route("/old", json!({ "secrets": [LIVE] })), route("/new", json!({}))]);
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
    assert!(refusal.contains("the gate was not deleted") && !refusal.contains("write"), "{refusal}");
    api.get("/v1/gates/api").await.expect_status(200);

    let discard = refusal.split_once("send DELETE ").unwrap().1.split('.').next().unwrap();
    api.send("DELETE", discard, &[], Vec::new()).await.unwrap().expect_status(204);
    let (status, said) = apply(&cluster, &app, "shop", &routes);
    assert!(status == 0 && !said.contains("This loses"), "{said}");
    api.get("/v1/gates/api").await.expect_status(404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_live_secret_never_signs_the_waiting_events_of_a_removed_test_secret() {
    let (mut cluster, app) = (builder().start().await, Receiver::start().await);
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_that_replaces_another_signs_its_waiting_events_only_once_it_is_named_as_successor() {
    let (mut cluster, app) = (builder().start().await, Receiver::start().await);
    app.set_status_fn(|got| if signed_at(got, SECRET).is_some() { 500 } else { 200 });
    put_routes(&cluster, &app, with(&[SECRET])).await.expect_status(201);
    assert!(!is_duplicate(&cluster, "/hooks", "evt_1").await);
    let (status, said) = apply(&cluster, &app, "api", &with(&[LIVE]));
    assert!(status != 0 && said.contains("such as evt_1") && said.contains("The successor then signs"), "{said}");
    force_routes(&cluster, &app, with(&[LIVE])).await;
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    let id = inbox(&cluster.api(1), "hooks").await["app_id"].take();
    wait_for_output(&cluster, &["message", "attempts", id.as_str().unwrap(), "evt_1", "--json"], "with a successor")
        .await;

    for routes in [rotating(SECRET, NEW), with(&[NEW])] {
        assert!(put_routes(&cluster, &app, routes).await.status < 300);
    }
    wait_for_output(&cluster, &["inbox", "wake", "api", "hooks"], "queued").await;
    wait_until_no_event_waits(&cluster).await;
    let all = app.deliveries("/hooks");
    assert!(
        all.iter().any(|got| signed_at(got, NEW).is_some()) && all.iter().all(|got| signed_at(got, LIVE).is_none())
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_event_stops_only_the_edits_that_affect_it() {
    let (cluster, mut app) = (builder().start().await, Receiver::start().await);
    app.stop().await;
    put_routes(&cluster, &app, with(&[SECRET, LIVE])).await.expect_status(201);
    send(&cluster.gates()[0], "/hooks", LIVE, event("1")).await.expect_status(200);
    let at = |path: &str| route(path, json!({ "secrets": [LIVE] }));
    for (routes, status) in [
        (with(&[SECRET]), 409),
        (with(&[LIVE]), 200),
        // A mistyped successor is corrected, and then the rotation is aborted.
        (rotating(LIVE, "whsec_typo"), 200),
        (rotating(LIVE, NEW), 200),
        (with(&[LIVE]), 200),
        // After a move, only its inbox leads the event to its route.
        (json!([at("/h/x"), route("/h/y", json!({}))]), 200),
        (json!([route("/h/x", json!({ "secrets": [LIVE], "inbox": "x" }))]), 409),
        (json!([route("/h/{name}", json!({ "secrets": [LIVE, SECRET] }))]), 409),
    ] {
        let answer = put_routes(&cluster, &app, routes.clone()).await;
        assert!(answer.status == status && !answer.body.contains("DELETE"), "{routes}: {answer:?}");
    }
    app.listen().await;
    assert!(signed_at(&app.wait("/h/x", 1, WAIT_MAX).await[0], LIVE).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_event_is_found_behind_many_and_a_named_rotation_succeeds_however_many_wait() {
    let (cluster, mut app) = (builder().nodes(1).start().await, Receiver::start().await);
    let gate = &cluster.gates()[0];
    let send_all = async |numbers: std::ops::Range<u32>| {
        let send =
            async |number: u32| drop(send(gate, "/hooks", LIVE, event(&number.to_string())).await.expect_status(200));
        stream::iter(numbers).for_each_concurrent(32, send).await;
    };
    app.stop().await;
    put_routes(&cluster, &app, with(&[SECRET, LIVE, "whsec_unused", "whsec_idle"])).await.expect_status(201);
    assert!(!is_duplicate(&cluster, "/hooks", "old").await);
    send_all(0..300).await;
    assert!(put_routes(&cluster, &app, with(&[LIVE])).await.expect_status(409).body.contains("events wait"));
    until("an unused secret is removed", WAIT_MAX, async || {
        put_routes(&cluster, &app, with(&[SECRET, LIVE, "whsec_idle"])).await.status == 200
    })
    .await;

    send_all(300..1_300).await;
    assert!(put_routes(&cluster, &app, with(&[LIVE])).await.expect_status(409).body.contains("too many"));
    let named = json!([{ "secret": LIVE, "successor": NEW }]);
    let both = route("/hooks", json!({ "secrets": [SECRET, LIVE, NEW, "whsec_idle"], "successors": named }));
    for routes in [json!([{ "path": "/health", "exempt": true }, both]), with(&[SECRET, NEW, "whsec_idle"])] {
        put_routes(&cluster, &app, routes).await.expect_status(200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_inbox_follows_its_secret_although_another_route_takes_its_path() {
    let (cluster, app) = (builder().start().await, Receiver::start().await);
    put_routes(&cluster, &app, with(&[SECRET])).await.expect_status(201);
    assert!(!is_duplicate(&cluster, "/hooks", "1").await);
    let routes = json!([route("/test", json!({})), route("/hooks", json!({ "secrets": [LIVE] }))]);
    for _ in 0..2 {
        put_routes(&cluster, &app, routes.clone()).await.expect_status(200);
        assert!(is_duplicate(&cluster, "/test", "1").await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_that_replaces_another_shares_its_ids_but_never_signs_a_resent_event() {
    let (mut cluster, app) = (builder().start().await, Receiver::start().await);
    put_routes(&cluster, &app, with(&[SECRET])).await.expect_status(201);
    assert!(!is_duplicate(&cluster, "/hooks", "evt_1").await);
    app.wait("/hooks", 1, WAIT_MAX).await;
    wait_until_no_event_waits(&cluster).await;
    // A named rotation after the replacement doesn't make up for it.
    for routes in [with(&[LIVE]), rotating(LIVE, NEW), with(&[NEW])] {
        assert!(put_routes(&cluster, &app, routes).await.status < 300);
    }
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    let again = send(&cluster.gates()[0], "/hooks", NEW, event("evt_1")).await.expect_status(200);
    assert_eq!(again.header("onceward-duplicate"), Some("true"));
    wait_for_output(&cluster, &["inbox", "resend", "api", "hooks", "evt_1"], "queued").await;
    let id = inbox(&cluster.api(1), "hooks").await["app_id"].take();
    wait_for_output(&cluster, &["message", "attempts", id.as_str().unwrap(), "evt_1", "--json"], "with a successor")
        .await;
    assert_eq!(app.count("/hooks"), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_forced_replacement_the_providers_resend_of_a_stranded_event_arrives() {
    let (cluster, app) = (builder().start().await, Receiver::start().await);
    let ordered = |secret| json!([route("/hooks", json!({ "secrets": [secret], "ordering_key": "all" }))]);
    app.set_status_fn(|got| if signed_at(got, SECRET).is_some() { 500 } else { 200 });
    put_routes(&cluster, &app, ordered(SECRET)).await.expect_status(201);
    assert!(!is_duplicate(&cluster, "/hooks", "evt_1").await);
    put_routes(&cluster, &app, ordered(NEW)).await.expect_status(409);
    force_routes(&cluster, &app, ordered(NEW)).await;
    let again = send(&cluster.gates()[0], "/hooks", NEW, event("evt_1")).await.expect_status(200);
    assert_ne!(again.header("onceward-duplicate"), Some("true"));
    let has_arrived = async || app.deliveries("/hooks").iter().any(|got| signed_at(got, NEW).is_some());
    until("the resend arrives", WAIT_MAX, has_arrived).await;
}
