//! Tests of limits, idempotency keys and events at gates, while clients disconnect and nodes die. The upstream is a
//! scripted receiver that counts its requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use futures::future::join_all;
use onceward_tests::{
    client::{ApiClient, ApiResponse, NoResponse},
    cluster::Cluster,
    receiver::{Behaviour, Receiver},
    webhooks::Endpoint,
};
use serde_json::{Value, json};
use tokio::{task::JoinSet, time::sleep};

use super::{WAIT_MAX, cluster, upstream::Upstream, wire::response};
use crate::{fixed, until};

const USER: (&str, &str) = ("x-api-key", "key of ann");

/// Returns a response whose body differs for each `number`.
fn paid(number: usize) -> Behaviour {
    let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
    Behaviour::AnswerWith { status: 201, headers, body: format!("{{\"payment\": {number}}}").into_bytes() }
}

async fn put_gate(cluster: &Cluster, api: &Receiver, routes: Value) {
    let gate = json!({ "upstream": api.url(""), "account": "{header.x-api-key|hash}", "routes": routes });
    let stored = cluster.api(1).try_json("PUT", "/v1/gates/shop", &gate).await.expect("an answer");
    stored.expect_status(201);
}

fn payments() -> Value {
    json!([
        {"path": "/payments", "idempotency": {"required": true, "events": ["payment.created"]}},
        {"path": "/health", "exempt": true},
    ])
}

async fn post(gate: &ApiClient, path: &str, key: &str, body: &str) -> Result<ApiResponse, NoResponse> {
    gate.send("POST", path, &[USER, ("idempotency-key", key)], body.as_bytes().to_vec()).await
}

#[tokio::test]
async fn limit_is_shared_by_all_gates_and_refused_requests_never_reach_the_upstream() {
    let (cluster, api) = (cluster().start().await, Receiver::start().await);
    cluster.api(1).put_policy("login", fixed(5)).await.expect_status(201);
    put_gate(
        &cluster,
        &api,
        json!([{"path": "/login", "anonymous": true, "limits": [{"policy": "login", "key": "{client}"}]}]),
    )
    .await;
    let mut statuses = BTreeMap::new();
    for gate in cluster.gates().iter().cycle().take(12) {
        let answer = gate.send("POST", "/login", &[], Vec::new()).await.unwrap();
        assert_eq!(answer.status == 429, answer.header("retry-after").is_some(), "{answer:?}");
        assert!(answer.header("ratelimit").is_some(), "{answer:?}");
        *statuses.entry(answer.status).or_insert(0) += 1;
    }
    assert_eq!(statuses, BTreeMap::from([(200, 5), (429, 7)]));
    assert_eq!(api.count("/login"), 5);
}

#[tokio::test]
async fn a_client_hangs_up_and_its_retry_gets_the_response_of_the_only_upstream_call() {
    let (cluster, api) = (cluster().start().await, Receiver::start().await);
    put_gate(&cluster, &api, payments()).await;
    api.script("/payments", [Behaviour::Slow(Duration::from_secs(1), 201), paid(2)]);
    let [gate, other, ..] = &cluster.gates()[..] else { panic!("three nodes") };
    let hurried = tokio::time::timeout(Duration::from_millis(300), post(gate, "/payments", "k", "1")).await;
    assert!(hurried.is_err());
    api.wait("/payments", 1, WAIT_MAX).await;
    let retry = post(other, "/payments", "k", "1").await.unwrap().expect_status(201);
    assert_eq!(retry.header("idempotent-replayed"), Some("true"));
    assert_eq!(api.count("/payments"), 1);
    post(other, "/payments", "k", "2").await.unwrap().expect_status(422);
    let fresh = post(other, "/payments", "k2", "1").await.unwrap().expect_status(201);
    assert_eq!((fresh.body.as_str(), fresh.header("idempotent-replayed")), ("{\"payment\": 2}", None));
    assert_eq!(api.count("/payments"), 2);
}

/// Sends retries of one request through all gates, until each has an outcome that isn't "try again".
async fn retries(gates: &[ApiClient], number: usize, key: &str) -> Vec<(u16, String)> {
    let mut all = JoinSet::new();
    for (place, gate) in gates.iter().cycle().take(number).enumerate() {
        let (gates, gate, key) = (gates.to_vec(), gate.clone(), key.to_owned());
        all.spawn(async move {
            let deadline = Instant::now() + WAIT_MAX;
            let mut answer = post(&gate, "/payments", &key, "1").await;
            let mut next = place;
            // A client that knows all nodes goes on with the next one.
            while Instant::now() < deadline {
                match &answer {
                    Ok(answer) if answer.status != 503 && answer.header("retry-after").is_none() => break,
                    _ => sleep(Duration::from_millis(100)).await,
                }
                next += 1;
                answer = post(&gates[next % gates.len()], "/payments", &key, "1").await;
            }
            let answer = answer.expect("an answer from a node that lives");
            (answer.status, answer.body)
        });
    }
    all.join_all().await
}

#[tokio::test]
async fn a_thousand_retries_through_three_gates_make_one_upstream_call_while_a_node_is_killed() {
    let (mut cluster, api) = (cluster().start().await, Receiver::start().await);
    put_gate(&cluster, &api, payments()).await;
    let gates = cluster.gates();
    // The node that dies isn't calling the upstream, because its gate has had no requests yet.
    api.behave("/payments", Behaviour::Slow(Duration::from_secs(2), 201));
    let first = tokio::spawn({
        let gate = gates[0].clone();
        async move { post(&gate, "/payments", "k", "1").await }
    });
    api.wait("/payments", 1, WAIT_MAX).await;
    let all = retries(&gates, 1_000, "k");
    let (answers, ()) = tokio::join!(all, async {
        sleep(Duration::from_millis(300)).await;
        cluster.kill(3);
    });
    assert_eq!(first.await.unwrap().unwrap().status, 201);
    assert_eq!(api.count("/payments"), 1);
    let different: BTreeSet<(u16, String)> = answers.into_iter().collect();
    assert_eq!(different.len(), 1, "{different:?}");
    assert_eq!(different.first().unwrap().0, 201);
}

#[tokio::test]
async fn node_killed_during_an_upstream_call_leaves_the_key_indeterminate_and_never_calls_twice() {
    let (mut cluster, api) = (cluster().start().await, Receiver::start().await);
    put_gate(&cluster, &api, payments()).await;
    api.behave("/payments", Behaviour::Hang);
    let gates = cluster.gates();
    let first = tokio::spawn({
        let gate = gates[0].clone();
        async move { post(&gate, "/payments", "k", "1").await }
    });
    api.wait("/payments", 1, WAIT_MAX).await;
    cluster.kill(1);
    assert!(first.await.unwrap().is_err());
    let answers = retries(&gates[1..], 8, "k").await;
    assert!(answers.iter().all(|(status, body)| *status == 409 && body.contains("indeterminate")), "{answers:?}");
    assert_eq!(api.count("/payments"), 1);
    // Requests without keys, and those with others, go on.
    api.behave("/payments", paid(1));
    post(&gates[1], "/payments", "k2", "1").await.unwrap().expect_status(201);
    post(&gates[2], "/health", "", "").await.unwrap().expect_status(200);
}

#[tokio::test]
async fn upstream_event_arrives_signed_at_the_accounts_endpoint() {
    let (cluster, api) = (cluster().start().await, Receiver::start().await);
    put_gate(&cluster, &api, payments()).await;
    let request = json!({"method": "POST", "path": "/payments", "headers": {USER.0: USER.1}});
    let explained =
        cluster.api(2).try_json("POST", "/v1/gates/shop/explain", &request).await.unwrap().expect_status(200);
    let account = explained.json()["account"].as_str().unwrap().to_owned();
    cluster.api(1).create_app(&account).await;
    let Endpoint { secret, .. } = cluster.api(1).create_endpoint(&account, &api, "/hook", json!({})).await;
    let headers = vec![("onceward-event".to_owned(), "payment.created".to_owned())];
    api.behave("/payments", Behaviour::AnswerWith { status: 201, headers, body: b"{\"id\": 7}".to_vec() });
    for gate in cluster.gates() {
        let answer = post(&gate, "/payments", "k", "1").await.unwrap().expect_status(201);
        assert_eq!((answer.body.as_str(), answer.header("onceward-event")), ("{\"id\": 7}", None));
    }
    let delivered = api.wait("/hook", 1, WAIT_MAX).await;
    assert!(delivered.len() == 1 && delivered[0].is_signed_with(&secret), "{delivered:?}");
    assert_eq!(delivered[0].text(), "{\"id\": 7}");
    assert_eq!(api.count("/payments"), 1);
}

#[tokio::test]
async fn a_route_publishes_any_type_unless_it_lists_some_and_a_refused_event_is_reported_whole() {
    let (cluster, api) = (cluster().nodes(1).start().await, Receiver::start().await);
    let route = |path, idempotency| json!({"path": path, "idempotency": idempotency});
    let routes = [
        route("/any", json!({"required": true})),
        route("/listed", json!({"required": true, "events": ["other"]})),
        route("/optional", json!({})),
    ];
    put_gate(&cluster, &api, json!(routes)).await;
    let (node, gate) = (cluster.api(1), cluster.gates().remove(0));
    let reports = json!({"url": api.url("/reports"), "eventTypes": ["gate.event.refused"]});
    node.webhooks("POST", "/operational-webhook/endpoint", &reports).await.expect_status(201);
    let schema = json!({"1": {"type": "object", "required": ["amount"]}});
    let checked = json!({"name": "checked", "description": "", "schemas": schema, "validatePayloads": true});
    node.webhooks("POST", "/event-type", &checked).await.expect_status(201);
    let calls =
        [("/any", "paid"), ("/any", "checked"), ("/any", "no type"), ("/listed", "paid"), ("/optional", "paid")];
    for (number, (path, event)) in calls.into_iter().enumerate() {
        let (headers, body) =
            (vec![("onceward-event".to_owned(), event.to_owned())], json!({"id": number}).to_string());
        api.behave(path, Behaviour::AnswerWith { status: 201, headers, body: body.into() });
        post(&gate, path, &format!("k{number}"), "1").await.unwrap().expect_status(201);
    }
    let reports = api.wait("/reports", 4, WAIT_MAX).await;
    let reports = reports.iter().map(|report| serde_json::from_slice::<Value>(&report.body).unwrap()["data"].take());
    let reported = BTreeSet::from_iter(reports.map(|data| format!("{} {}", data["key"], data["payload"])));
    assert_eq!(reported, (1..=4).map(|number| format!(r#""k{number}" {{"id":{number}}}"#)).collect());
    let account = api.deliveries("/any")[0].header("onceward-account").to_owned();
    assert_eq!(node.webhooks_get(&format!("/app/{account}/msg")).await.json()["data"][0]["payload"], json!({"id": 0}));
}

#[tokio::test]
async fn responses_outlast_75_seconds_without_a_majority_and_a_stopping_node_logs_what_it_drops() {
    let (mut cluster, upstream) = (cluster().set("gates.stop_timeout_ms", 100).start().await, Upstream::start().await);
    let spec = json!({ "upstream": upstream.url, "account": "{header.x-api-key|hash}", "routes": payments() });
    cluster.api(1).put_until_in_force("/v1/gates/shop", &spec).await;
    upstream.hold("/payments");
    let gate = cluster.gates().remove(0);
    let pay_in_outage = async |cluster: &mut Cluster, keys: &[String]| {
        let paying = join_all(keys.iter().map(|key| post(&gate, "/payments", key, "1")));
        let (responses, ()) = tokio::join!(paying, async {
            let calls = join_all(keys.iter().map(|_| upstream.held())).await;
            cluster.kill_together(&[2, 3]);
            for mut call in calls {
                call.write(&response(201, &["onceward-event: payment.created"], "{}")).await;
            }
        });
        responses.into_iter().for_each(|response| drop(response.unwrap().expect_status(504)));
    };
    let keys = Vec::from_iter((0..10).map(|number| number.to_string()));
    pay_in_outage(&mut cluster, &keys).await;
    sleep(Duration::from_secs(75)).await;
    [2, 3].into_iter().for_each(|node| cluster.start(node));
    // The gate may just be closing the connections that have been idle since the outage began.
    for key in &keys {
        until(key, WAIT_MAX, async || post(&gate, "/payments", key, "1").await.is_ok_and(|it| it.status == 201)).await;
    }
    let account = upstream.last("/payments").header("onceward-account");
    let events = cluster.api(1).webhooks_get(&format!("/app/{account}/msg")).await.json();
    assert_eq!((events["data"].as_array().unwrap().len(), upstream.count("/payments")), (10, 10));

    pay_in_outage(&mut cluster, &["dropped".to_owned()]).await;
    cluster.node(1).stop().await;
    cluster.mark_exited(1);
    let log = cluster.node(1).log();
    assert!(log.lines().any(|line| ["ERROR", "dropped", "201", "payment.created"].iter().all(|it| line.contains(it))));
}

#[tokio::test]
async fn without_a_quorum_plain_requests_pass_limits_use_on_unavailable_and_keys_fail_closed() {
    // If node 1 has proposed the key to its log, it tries to free it on shutdown until this timeout.
    let (mut cluster, api) = (cluster().set("gates.stop_timeout_ms", 1_000).start().await, Receiver::start().await);
    cluster.api(1).put_policy("all", json!({"rate": "1000/s", "on_unavailable": "allow"})).await.expect_status(201);
    let routes = json!([
        {"path": "/payments", "idempotency": {"on_lease_expiry": "hold"}},
        {"path": "/**", "limits": [{"policy": "all", "key": "{client}"}]},
    ]);
    put_gate(&cluster, &api, routes).await;
    cluster.kill_together(&[2, 3]);
    let gate = &cluster.gates()[0];
    post(gate, "/orders", "", "").await.unwrap().expect_status(200);
    let refused = post(gate, "/payments", "k", "1").await.unwrap().expect_status(503);
    assert!(refused.header("retry-after").is_some());
    assert_eq!(api.count("/payments"), 0);
    cluster.api(1).get("/readyz?for=gates").await.expect_status(200);
    // A node starts with the gates on its disk, even if it can't reach any other node.
    cluster.node(1).stop().await;
    cluster.start(1);
    let deadline = Instant::now() + WAIT_MAX;
    while !matches!(post(gate, "/orders", "", "").await, Ok(ApiResponse { status: 200, .. })) {
        assert!(Instant::now() < deadline, "the gate of the restarted node doesn't pass requests on");
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn stopping_node_waits_for_its_upstream_calls() {
    let (mut cluster, api) = (cluster().start().await, Receiver::start().await);
    put_gate(&cluster, &api, payments()).await;
    api.behave("/payments", Behaviour::Slow(Duration::from_secs(6), 201));
    let gates = cluster.gates();
    let first = tokio::spawn({
        let gate = gates[0].clone();
        async move { post(&gate, "/payments", "k", "1").await }
    });
    api.wait("/payments", 1, WAIT_MAX).await;
    cluster.node(1).terminate();
    assert_eq!(first.await.unwrap().unwrap().status, 201);
    let retry = post(&gates[1], "/payments", "k", "1").await.unwrap().expect_status(201);
    assert_eq!(retry.header("idempotent-replayed"), Some("true"));
    assert_eq!(api.count("/payments"), 1);
}

#[tokio::test]
async fn idempotent_request_is_refused_before_the_upstream_call_if_the_buffer_is_full() {
    let cluster = cluster().nodes(1).set("gates.max_buffered_bytes", 256 << 10).start().await;
    let (upstream, gate) = (Upstream::start().await, cluster.gates().remove(0));
    let spec = json!({ "upstream": upstream.url, "account": "{header.x-api-key|hash}", "routes": payments() });
    cluster.api(1).try_json("PUT", "/v1/gates/shop", &spec).await.unwrap().expect_status(201);
    upstream.hold("/payments");
    let (first, ()) = tokio::join!(post(&gate, "/payments", "first", "1"), async {
        let mut call = upstream.held().await;
        assert!(
            post(&gate, "/payments", "second", "1")
                .await
                .unwrap()
                .expect_status(503)
                .body
                .contains("max_buffered_bytes")
        );
        call.write(&response(201, &[], &"x".repeat(250_000))).await;
    });
    assert_eq!((first.unwrap().body.len(), upstream.count("/payments")), (250_000, 1));
    let is_replayed = async || post(&gate, "/payments", "first", "1").await.unwrap().status == 201;
    until("there is room again", WAIT_MAX, is_replayed).await;
}

#[tokio::test]
async fn a_keyed_call_never_meets_an_idle_connection_that_the_upstream_is_closing() {
    let (cluster, upstream) = (cluster().nodes(1).start().await, Upstream::start().await);
    let route = |rule| json!({"path": format!("/{rule}"), "idempotency": {"on_lease_expiry": rule}});
    let spec = json!({"upstream": upstream.url, "account": "{header.x-api-key|hash}", "routes": [route("hold"), route("takeover")]});
    cluster.api(1).try_json("PUT", "/v1/gates/shop", &spec).await.unwrap().expect_status(201);
    let gate = cluster.gates().remove(0);
    for path in ["/hold", "/takeover"] {
        upstream.hold(path);
        let (first, mut idle) = tokio::join!(post(&gate, path, path, "1"), async {
            let mut call = upstream.held().await;
            call.write(&response(200, &[], "")).await;
            call
        });
        first.unwrap().expect_status(200);
        upstream.answer(path, response(200, &[], ""));
        let (key, close_at_next_request) = (format!("{path}2"), async move { idle.has_more().await });
        tokio::join!(post(&gate, path, &key, "1"), close_at_next_request).0.unwrap().expect_status(200);
    }
}

#[tokio::test]
async fn keyed_calls_leave_no_port_taken() {
    let (cluster, api) = (cluster().nodes(1).start().await, Receiver::start().await);
    let route = |rule| json!({"path": format!("/{rule}"), "idempotency": {"on_lease_expiry": rule}});
    put_gate(&cluster, &api, json!([route("hold"), route("takeover")])).await;
    let port: u16 = api.url("").rsplit(':').next().unwrap().parse().unwrap();
    // The sockets in any state, also TIME_WAIT, whose peer is the upstream.
    let taken_ports = || {
        let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let peers = sockets.lines().filter_map(|line| line.split_whitespace().nth(2));
        peers.filter(|peer| peer.ends_with(&format!(":{port:04X}"))).count()
    };
    for path in ["/hold", "/takeover"] {
        for number in 0..100 {
            post(&cluster.gates()[0], path, &format!("{path}{number}"), "1").await.unwrap().expect_status(200);
        }
        assert!(taken_ports() < 50, "{path}: {}", taken_ports());
        // After `Connection: close`, some servers end a response by closing, so a broken one would look whole.
        assert!(api.deliveries(path).iter().all(|call| !call.headers.contains_key("connection")));
    }
}

#[tokio::test]
async fn keys_that_were_begun_without_a_majority_need_no_person_after_their_lease() {
    let (mut cluster, api) = (cluster().data_shards(1).start().await, Receiver::start().await);
    put_gate(&cluster, &api, payments()).await;
    let leader = cluster.api(1).cluster().await.shards.iter().find(|shard| shard.id == 1).unwrap().leader.unwrap();
    let (gate, followers) = (cluster.gates().remove(usize::from(leader) - 1), (1..=3).filter(|node| *node != leader));
    post(&gate, "/payments", "before", "1").await.unwrap().expect_status(200);
    // The leader puts these keys into its log, and commits them when the others are back.
    followers.clone().for_each(|node| cluster.node(node).pause());
    let keys: Vec<String> = (0..20).map(|number| number.to_string()).collect();
    for refused in join_all(keys.iter().map(|key| post(&gate, "/payments", key, "1"))).await {
        refused.unwrap().expect_status(503);
    }
    // A gate's lease lasts 9 s.
    sleep(Duration::from_secs(10)).await;
    followers.for_each(|node| cluster.node(node).resume());
    for key in &keys {
        until(key, WAIT_MAX, async || post(&gate, "/payments", key, "1").await.unwrap().status == 200).await;
    }
    assert_eq!(api.count("/payments"), 1 + keys.len());
}
