//! Tests of subscribers that the randomized tests leave out: order, and splits that also change secrets.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use super::*;

const OTHER: &str = "whsec_the-secret-of-another-subscriber";
const NEW: &str = "whsec_the-successor";

fn accepted(app: &Receiver, path: &str) -> Vec<Delivery> {
    app.deliveries(path).into_iter().filter(|got| got.status == 200).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_subscriber_blocks_no_other_and_keeps_its_order_through_a_secret_rotation() {
    let (cluster, app) = (builder().start().await, Receiver::start().await);
    let gate = &cluster.gates()[1];
    let with = async |mut more: Value| {
        more["ordering_key"] = "{body.customer}".into();
        assert!(put_routes(&cluster, &app, json!([route("/hooks", more)])).await.status < 300);
    };
    let send = async |secret, id: &str| {
        send(gate, "/hooks", secret, json!({ "id": id, "customer": 7 }).to_string().into()).await.expect_status(200);
    };
    let accepted_with = |secret| {
        let own = accepted(&app, "/hooks").into_iter().filter(|got| signed_at(got, secret).is_some());
        let mut ids = Vec::from_iter(own.map(|got| id_of(&got)));
        ids.dedup();
        ids
    };
    let is_fixed = Arc::new(AtomicBool::new(false));
    let fixed = is_fixed.clone();
    app.set_status_fn(move |got| {
        let is_fine = signed_at(got, NEW).is_some() && (fixed.load(Relaxed) || id_of(got) != "1");
        if is_fine || signed_at(got, OTHER).is_some() { 200 } else { 400 }
    });
    with(json!({ "secrets": [SECRET, OTHER] })).await;
    for (secret, id) in [(SECRET, "1"), (OTHER, "1"), (OTHER, "2")] {
        send(secret, id).await;
    }
    until("the other subscriber has its events", WAIT_MAX, async || accepted_with(OTHER) == ["1", "2"]).await;
    with(json!({ "secrets": [SECRET, OTHER, NEW], "successors": [{ "secret": SECRET, "successor": NEW }] })).await;
    send(NEW, "2").await;
    with(json!({ "secrets": [OTHER, NEW] })).await;
    send(NEW, "3").await;
    is_fixed.store(true, Relaxed);
    until("the events flow", WAIT_MAX, async || accepted_with(NEW).len() == 3).await;
    assert_eq!(accepted_with(NEW), ["1", "2", "3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacing_a_routes_only_secret_keeps_event_order_and_deduplication() {
    let (mut cluster, app) = (builder().start().await, Receiver::start().await);
    let gate = cluster.gates().remove(1);
    let warns = async |cluster: &Cluster, mut more: Value| {
        more["ordering_key"] = "{body.customer}".into();
        let answer = put_routes(cluster, &app, json!([route("/hooks", more)])).await;
        assert!(answer.status < 300, "{answer:?}");
        answer.json()["warnings"].to_string().contains("successors")
    };
    let send = async |secret, id: &str| {
        let body = json!({ "id": id, "customer": 7 }).to_string().into();
        send(&gate, "/hooks", secret, body).await.expect_status(200).header("onceward-duplicate") == Some("true")
    };
    let handled = || Vec::from_iter(accepted(&app, "/hooks").iter().map(id_of));
    assert!(!warns(&cluster, json!({})).await);
    send(SECRET, "paid").await;
    until("the first event arrives", WAIT_MAX, async || handled() == ["paid"]).await;
    let is_fixed = Arc::new(AtomicBool::new(false));
    let fixed = is_fixed.clone();
    app.set_status_fn(move |got| {
        if signed_at(got, NEW).is_some() && (fixed.load(Relaxed) || id_of(got) != "created") { 200 } else { 500 }
    });
    wait_until_no_event_waits(&cluster).await;
    assert!(!warns(&cluster, json!({ "secrets": [OTHER] })).await);
    send(OTHER, "created").await;
    let named = json!({ "secrets": [OTHER, NEW], "successors": [{ "secret": OTHER, "successor": NEW }] });
    for receive in [named, json!({ "secrets": [NEW] })] {
        assert!(!warns(&cluster, receive).await);
    }
    cluster.kill(3);
    assert_eq!([send(NEW, "deleted").await, send(NEW, "paid").await], [false, true]);
    is_fixed.store(true, Relaxed);
    until("all events arrive", WAIT_MAX, async || handled().contains(&"deleted".to_owned())).await;
    let mut order = handled();
    // The crash may have cut an attempt off.
    order.dedup();
    assert_eq!(order, ["paid", "created", "deleted"]);

    wait_until_no_event_waits(&cluster).await;
    let rotating = json!({ "secrets": [NEW, SECRET], "successors": [{ "secret": NEW, "successor": SECRET }] });
    for (receive, is_unclear) in [
        (rotating, false),
        (json!({ "secrets": [SECRET] }), false),
        (json!({ "secrets": [SECRET, "whsec_a-fourth"] }), true),
        (json!({ "secrets": ["whsec_a-fourth", SECRET] }), false),
        (json!({ "secrets": ["whsec_a-fourth"] }), true),
    ] {
        assert_eq!(warns(&cluster, receive.clone()).await, is_unclear, "{receive}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn event_id_query_parameter_does_not_split_the_ordering_queue() {
    let (cluster, app) = (builder().nodes(1).start().await, Receiver::start().await);
    let in_host = json!({ "scheme": { "token": { "header": "Host" } }, "secrets": ["a"] });
    let refusal = put_routes(&cluster, &app, json!([{ "path": "/bot", "receive": in_host }])).await;
    assert!(refusal.expect_status(400).body.contains("the gate removes or changes"));
    let scheme = json!({ "token": { "header": "x-proof" }, "event_id": "{query.id}" });
    let receive = json!({ "scheme": scheme, "secrets": ["a"], "ordering_key": "{body.message.chat.id}" });
    put_routes(&cluster, &app, json!([{ "path": "/bot", "receive": receive }])).await.expect_status(201);
    app.script("/bot?id=1", [Behaviour::Answer(500), Behaviour::Answer(200)]);
    for target in ["/bot?id=1", "/bot?id=2"] {
        let body = json!({ "message": { "chat": { "id": -1_001 } } }).to_string();
        cluster.gates()[0].send("POST", target, &[("x-proof", "a")], body.into()).await.unwrap().expect_status(200);
    }
    app.wait("/bot?id=2", 1, WAIT_MAX).await;
    assert_eq!(accepted(&app, "/bot?id=1").len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_route_split_an_event_is_signed_only_with_its_secret_or_a_successor() {
    let (cluster, app) = (builder().start().await, Receiver::start().await);
    let (api, gate) = (cluster.api(1), &cluster.gates()[1]);
    app.behave_by_default(Behaviour::Answer(500));
    let open = route("/hooks/{name}", json!({ "secrets": [SECRET, OTHER] }));
    put_routes(&cluster, &app, json!([open])).await.expect_status(201);
    // The secret of `deploy` is OTHER, so the second is a copy of another handler's request.
    for (path, id) in [("/hooks/test", "rotated"), ("/hooks/deploy", "copied"), ("/hooks/gone", "unrouted")] {
        send(gate, path, SECRET, event(id)).await.expect_status(200);
    }
    let routes = json!([
        route("/hooks/deploy", json!({ "secrets": [OTHER, "whsec_added"], "inbox": "hooks-name" })),
        route(
            "/hooks/test",
            json!({ "secrets": [SECRET, NEW], "successors": [{ "secret": SECRET, "successor": NEW }] })
        ),
        route("/hooks/build", json!({})),
    ]);
    force_routes(&cluster, &app, routes).await;
    let id = inbox(&api, "hooks-name").await["app_id"].take();
    for event in ["copied", "unrouted"] {
        wait_for_output(
            &cluster,
            &["message", "attempts", id.as_str().unwrap(), event],
            "both the event's path and its",
        )
        .await;
    }
    let is_signed = |got: &Delivery| signed_at(got, NEW).is_some();
    until("it has the new secret", WAIT_MAX, async || app.deliveries("/hooks/test").iter().any(is_signed)).await;
    let is_foreign = |got: &Delivery| signed_at(got, OTHER).or(signed_at(got, "whsec_added")).is_some();
    assert!(!app.new_deliveries(&mut Default::default()).iter().any(is_foreign));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_secret_applies_only_to_the_route_that_names_it() {
    let (cluster, app) = (builder().nodes(1).start().await, Receiver::start().await);
    let gate = cluster.gates().remove(0);
    let named = json!({ "secrets": [SECRET, NEW], "successors": [{ "secret": SECRET, "successor": NEW }] });
    let with = |of_a: Value, of_b: Value| json!([route("/a", of_a), route("/b", json!({ "secrets": of_b }))]);
    put_routes(&cluster, &app, with(named, json!([SECRET, NEW]))).await.expect_status(201);
    for path in ["/a", "/b"] {
        send(&gate, path, SECRET, event("1")).await.expect_status(200);
    }
    wait_until_no_event_waits(&cluster).await;
    put_routes(&cluster, &app, with(json!({ "secrets": [NEW] }), json!([NEW]))).await.expect_status(200);
    for (path, is_duplicate) in [("/a", "true"), ("/b", "false")] {
        assert_eq!(send(&gate, path, NEW, event("1")).await.header("onceward-duplicate"), Some(is_duplicate));
    }
}
