//! Events that wait follow their route, are counted, and are woken.

use futures::{StreamExt, stream};

use super::*;

/// Returns a response after which a message waits for hours, as it does after a long outage.
fn down_for_hours() -> Behaviour {
    Behaviour::AnswerWith { status: 500, headers: vec![("retry-after".into(), "72000".into())], body: Vec::new() }
}

async fn gauge(cluster: &mut Cluster, name: &str) -> u64 {
    let leader = cluster.leader_of_shard(cluster.shard_of_account("api/hooks")).await;
    let (text, name) =
        (cluster.api(leader).get("/metrics").await.body, format!("onceward_inbox_{name}{{inbox=\"api/hooks\"}} "));
    text.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_waiting_events_drains_automatically_after_an_outage_and_survives_a_kill() {
    const EVENTS: usize = 10_000;
    let (mut cluster, app) = (builder().data_shards(1).start().await, Receiver::start().await);
    let routes = |more| json!([route("/hooks", more), route("/other", json!({}))]);
    put_routes(&cluster, &app, routes(json!({ "rate_limit": 1_000 }))).await.expect_status(201);
    app.behave("/hooks", down_for_hours());
    let gates = cluster.gates();
    let sending = (0..EVENTS).map(|number| send(&gates[number % 3], "/hooks", SECRET, event(&number.to_string())));
    assert!(stream::iter(sending).buffer_unordered(32).all(async |answer| answer.status == 200).await);
    until("all have failed", WAIT_MAX, async || app.count("/hooks") >= EVENTS).await;
    until("all are counted", WAIT_MAX, async || gauge(&mut cluster, "waiting_events").await == EVENTS as u64).await;
    assert!(gauge(&mut cluster, "oldest_waiting_seconds").await > 0);

    let failed = app.count("/hooks");
    app.behave("/hooks", Behaviour::Answer(200));
    until("they flow", WAIT_MAX, async || app.count("/hooks") > failed + 1_000).await;
    send(&gates[0], "/other", SECRET, event("1")).await.expect_status(200);
    app.wait("/other", 1, WAIT_MAX).await;
    let leader = cluster.leader_of_shard(1).await;
    cluster.kill(leader);
    cluster.start(leader);
    put_routes(&cluster, &app, routes(json!({}))).await;
    until("no event waits", WAIT_MAX, async || inbox(&cluster.api(1), "hooks").await["waiting"] == 0).await;
    let accepted =
        app.deliveries("/hooks").into_iter().filter(|got| got.status == 200 && signed_at(got, SECRET).is_some());
    assert_eq!(accepted.map(|got| id_of(&got)).collect::<BTreeSet<_>>().len(), EVENTS);
    assert_eq!(read(&cluster.api(1), "/api/v1/background-task").await["data"], json!([]));
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_events_follow_a_path_edit_and_deleting_the_gate_reports_their_number() {
    let (cluster, app) = (builder().start().await, Receiver::start().await);
    let gate = &cluster.gates()[1];
    app.behave("/hook?a", down_for_hours());
    put_routes(&cluster, &app, json!([route("/hook", json!({}))])).await.expect_status(201);
    for id in ["1", "2"] {
        send(gate, "/hook?a", SECRET, event(id)).await.expect_status(200);
    }
    app.wait("/hook?a", 2, WAIT_MAX).await;
    wait_for_output(&cluster, &["gate", "delete", "api", "--force"], "the inbox hook has 2 events waiting").await;

    put_routes(&cluster, &app, json!([route("/hook/", json!({}))])).await.expect_status(201);
    wait_for_output(&cluster, &["inbox", "wake", "api", "hook"], "queued").await;
    app.wait("/hook/?a", 2, WAIT_MAX).await;
    assert_eq!(send(gate, "/hook/?a", SECRET, event("1")).await.header("onceward-duplicate"), Some("true"));
    wait_for_output(&cluster, &["inbox", "resend", "api", "hook", "1"], "queued 1 again").await;
    app.wait("/hook/?a", 3, WAIT_MAX).await;
    // The provider still has the former URL.
    app.behave("/hook?b", Behaviour::Answer(301));
    send(gate, "/hook?b", SECRET, event("3")).await.expect_status(200);
    app.wait("/hook/?b", 1, WAIT_MAX).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wake_command_retries_an_ordinary_endpoint_without_using_up_its_attempts() {
    let builder = builder().set("webhooks.allow_private", vec!["127.0.0.0/8"]);
    let (cluster, receiver) = (builder.start().await, Receiver::start().await);
    let api = cluster.api(1);
    receiver.behave("/shop", down_for_hours());
    api.webhooks("POST", "/app", &json!({ "name": "Shop", "uid": "shop" })).await.expect_status(201);
    let headers = json!({ "Accept-Encoding": "identity", "Date": "Sun, 15 Mar 2026 08:00:00 GMT" });
    let endpoint = json!({ "url": receiver.url("/shop"), "uid": "main", "ordering": "fifo", "headers": headers });
    api.webhooks("POST", "/app/shop/endpoint", &endpoint).await.expect_status(201);
    for number in 0..3 {
        api.webhooks("POST", "/app/shop/msg", &json!({ "eventType": "a.b", "data": { "n": number } }))
            .await
            .expect_status(202);
    }
    // The schedule has ten attempts.
    for wakes in 0..12 {
        receiver.wait("/shop", wakes + 1, WAIT_MAX).await;
        if wakes == 11 {
            receiver.behave("/shop", Behaviour::Answer(200));
        }
        wait_for_output(&cluster, &["endpoint", "wake", "shop", "main"], "queued 1 message again").await;
    }
    until("all arrive", WAIT_MAX, async || receiver.distinct("/shop") == 3).await;
    let last = receiver.deliveries("/shop").pop().unwrap();
    assert_eq!(last.text(), r#"{"n":2}"#);
    assert_eq!([&headers["Accept-Encoding"], &headers["Date"]], [last.header("accept-encoding"), last.header("date")]);
}
