//! Tests of gates that receive webhooks: they verify them, store each once, and forward them to the app until it
//! accepts them.

mod abandoned_ids;
mod crashes;
mod edit_model;
pub mod edits;
mod limits;
mod model;
mod secrets;
mod stranding;
mod subscribers;
mod waiting;
mod writing;

use std::{collections::BTreeSet, fs, time::SystemTime};

use onceward_tests::{
    client::{ApiClient, ApiResponse, NoResponse, applied_indexes, indexes_when_idle},
    cluster::{Builder, Cluster},
    providers::stripe,
    receiver::{Behaviour, Delivery, Receiver},
};
use serde_json::{Value, json};

use crate::{
    WAIT_MAX,
    attempts::{attempt, same},
    command, until,
};

const SECRET: &str = "whsec_the-first-secret-of-the-route";

fn builder() -> Builder {
    Cluster::builder().data_shards(2).with_gates()
}

fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Returns a route that receives Stripe's webhooks. `more` has further members of its `receive`.
fn route(path: &str, more: Value) -> Value {
    let mut receive = json!({ "provider": "stripe", "secrets": [SECRET] });
    receive.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    json!({ "path": path, "receive": receive })
}

/// Writes the gate `api` through node 1, until the outcome is known.
async fn put_routes(cluster: &Cluster, app: &Receiver, routes: Value) -> ApiResponse {
    let (gate, mut known) = (json!({ "upstream": app.url(""), "routes": routes }), None);
    until("the gate is written", WAIT_MAX, async || {
        known = cluster.api(1).try_json("PUT", "/v1/gates/api", &gate).await.ok().filter(|it| it.status < 500);
        known.is_some()
    })
    .await;
    known.unwrap()
}

/// Writes a gate despite its hazards. Returns whether one of them was that waiting events lose their route or secret.
pub async fn put_on_all_nodes(cluster: &Cluster, name: &str, gate: &Value) -> bool {
    let (mut is_forced, mut strands) = (false, false);
    until("all nodes have the gate", WAIT_MAX, async || {
        let answer = cluster.api(1).try_json("PUT", &format!("/v1/gates/{name}?force={is_forced}"), gate).await;
        answer.is_ok_and(|answer| {
            let is_refused_for = |words| !is_forced && answer.status == 409 && answer.body.contains(words);
            let is_hazard = is_refused_for("events wait") || is_refused_for("not recognize duplicates");
            assert!(is_hazard || !(400..500).contains(&answer.status), "{answer:?}");
            strands |= is_refused_for("events wait");
            is_forced |= is_hazard;
            matches!(answer.status, 200 | 201)
        })
    })
    .await;
    strands
}

/// Writes the gate `api` with routes that are refused unless they are forced.
async fn force_routes(cluster: &Cluster, app: &Receiver, routes: Value) -> ApiResponse {
    let gate = json!({ "upstream": app.url(""), "routes": routes });
    assert!(put_routes(cluster, app, routes).await.expect_status(409).body.contains("events wait"));
    cluster.api(1).try_json("PUT", "/v1/gates/api?force=true", &gate).await.unwrap().expect_status(200)
}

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

async fn wait_until_no_event_waits(cluster: &Cluster) {
    until("no event waits", WAIT_MAX, async || {
        let all = read(&cluster.api(1), "/v1/gates/api/inboxes").await;
        all["inboxes"].as_array().unwrap().iter().all(|inbox| inbox["waiting"] == 0)
    })
    .await;
}

fn event(id: &str) -> Vec<u8> {
    json!({ "id": id, "type": "invoice.paid" }).to_string().into_bytes()
}

async fn try_send(gate: &ApiClient, path: &str, secret: &str, body: Vec<u8>) -> Result<ApiResponse, NoResponse> {
    gate.send("POST", path, &[("stripe-signature", &stripe(secret, now_s(), &body))], body).await
}

/// Sends an event until its response has a status below 500, as a provider does.
async fn send(gate: &ApiClient, path: &str, secret: &str, body: Vec<u8>) -> ApiResponse {
    let mut known = None;
    until("the event is answered", WAIT_MAX, async || {
        known = try_send(gate, path, secret, body.clone()).await.ok().filter(|it| it.status < 500);
        known.is_some()
    })
    .await;
    known.unwrap()
}

/// Returns the timestamp of a delivery's signature, if it is signed with this secret.
fn signed_at(got: &Delivery, secret: &str) -> Option<u64> {
    let entries: BTreeSet<&str> = got.header("stripe-signature").split(',').collect();
    let at_s = entries.first()?.strip_prefix("t=")?.parse().ok()?;
    stripe(secret, at_s, &got.body).split(',').all(|entry| entries.contains(entry)).then_some(at_s)
}

fn id_of(got: &Delivery) -> String {
    serde_json::from_slice::<Value>(&got.body).unwrap()["id"].as_str().unwrap().to_owned()
}

async fn read(api: &ApiClient, path: &str) -> Value {
    let mut found = None;
    until(path, WAIT_MAX, async || {
        found = api.try_get(path).await.ok().filter(|it| it.status < 500);
        found.is_some()
    })
    .await;
    found.unwrap().expect_status(200).json()
}

async fn inbox(api: &ApiClient, name: &str) -> Value {
    let all = read(api, "/v1/gates/api/inboxes").await;
    all["inboxes"].as_array().unwrap().iter().find(|inbox| inbox["name"] == name).unwrap().clone()
}

/// Waits until a command prints these words.
async fn wait_for_output(cluster: &Cluster, arguments: &[&str], words: &str) -> String {
    let mut said = String::new();
    until(words, WAIT_MAX, async || {
        said = tokio::task::block_in_place(|| command(cluster, 1, arguments).1);
        said.contains(words)
    })
    .await;
    said
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_is_stored_once_and_forwarded_unchanged_with_a_new_signature() {
    let (cluster, app) = (builder().start().await, Receiver::start().await);
    let (api, gates, target) = (cluster.api(2), cluster.gates(), "/hooks/stripe?site=eu%20west");
    put_routes(&cluster, &app, json!([route("/hooks/stripe", json!({}))])).await.expect_status(201);
    app.behave_by_default(Behaviour::Answer(410));

    let (body, old_s) = (b"{ \"id\":\"evt_1\", \"type\":\"invoice.paid\", \"n\":1.10 }\r\n".to_vec(), now_s() - 200);
    let signature = stripe(SECRET, old_s, &body);
    let headers = [("stripe-signature", &*signature), ("x-own", "a"), ("x-own", "b"), ("authorization", "Basic YTpi")];
    let first = gates[0].send("POST", target, &headers, body.clone()).await.unwrap().expect_status(200);
    assert_eq!((first.header("onceward-duplicate"), first.body.as_str()), (Some("false"), ""));
    for gate in &gates[1..] {
        let again = send(gate, "/Hooks/Stripe/?site=eu%20west", SECRET, event("evt_1")).await.expect_status(200);
        assert_eq!(again.header("onceward-duplicate"), Some("true"));
        assert_eq!(again.header("onceward-message-id"), first.header("onceward-message-id"));
    }

    // A customer's endpoint would be disabled by 410.
    until("the app is tried twice", WAIT_MAX, async || app.received() >= 2).await;
    wait_for_output(&cluster, &["inbox", "events", "api", "hooks-stripe"], "waits until").await;
    app.behave_by_default(Behaviour::Answer(200));
    let listed = wait_for_output(&cluster, &["inbox", "events", "api", "hooks-stripe"], "delivered").await;
    let row: Vec<&str> = listed.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!([row[0], row[1], row[3]], ["evt_1", "invoice.paid", "2"], "{listed}");
    let tried = app.received();
    wait_for_output(&cluster, &["inbox", "resend", "api", "hooks-stripe", "evt_1"], "queued evt_1 again").await;
    until("the event is resent", WAIT_MAX, async || app.received() > tried).await;
    for got in app.new_deliveries(&mut Default::default()) {
        assert_eq!((got.path.as_str(), &got.body, got.header("authorization")), (target, &body, "Basic YTpi"));
        assert_eq!(got.headers.get_all("x-own").iter().collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(Some(got.header("onceward-message-id")), first.header("onceward-message-id"));
        assert!(signed_at(&got, SECRET).unwrap() >= old_s + 200);
    }

    let found = inbox(&api, "hooks-stripe").await;
    let id = found["app_id"].as_str().unwrap();
    assert_eq!((&found["stored"], &found["path"]), (&json!(1), &json!("/hooks/stripe")));
    wait_for_output(&cluster, &["inbox", "list", "api"], id).await;
    wait_for_output(&cluster, &["message", "attempts", id, "evt_1"], "(410)").await;
    let payload = &read(&api, &format!("/api/v1/app/{id}/msg/evt_1")).await["payload"];
    assert_eq!(
        [&payload["path"], &payload["headers"]["authorization"], &payload["json"]["id"]],
        [target, "****", "evt_1"]
    );
    assert_eq!(read(&api, "/api/v1/app").await["data"], json!([]));
    api.webhooks("POST", &format!("/auth/app-portal-access/{id}"), &json!({})).await.expect_status(403);

    // A proxy that uses forward-auth would pass the event on without storing it.
    let forwarded = [("x-forwarded-method", "POST"), ("x-forwarded-uri", "/hooks/stripe")];
    api.send("GET", "/v1/gates/api/auth/caddy", &forwarded, Vec::new()).await.unwrap().expect_status(400);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unverified_webhook_writes_no_log_entry_and_does_not_claim_its_event_id() {
    let (cluster, app) = (builder().start().await, Receiver::start().await);
    let (api, gate, body) = (cluster.api(1), &cluster.gates()[0], event("evt_1"));
    put_routes(&cluster, &app, json!([route("/hooks", json!({}))])).await.expect_status(201);
    let wrong = [
        (stripe("a guess", now_s(), &body), "wrong_secret", "fits none of the route's secrets"),
        (stripe(SECRET, now_s() - 3_600, &body), "wrong_time", "s behind this node's clock"),
        ("t=1,v0=ab".to_owned(), "wrong_header", "stripe-signature has no signature"),
    ];
    attempt("forgeries without an entry", &cluster.apis(), async |_| {
        let before = indexes_when_idle(&cluster.apis()).await;
        for (signature, _, words) in wrong.iter().cycle().take(30) {
            let answer = gate.send("POST", "/hooks", &[("stripe-signature", signature)], body.clone()).await.unwrap();
            assert!(answer.status == 401 && answer.body.contains(words), "{answer:?}");
        }
        same(applied_indexes(&cluster.apis()).await, before)
    })
    .await;
    for (_, outcome, _) in wrong {
        let name = format!("onceward_received_requests_total{{inbox=\"api/hooks\",outcome=\"{outcome}\"}}");
        assert!(api.metric(&name).await >= 10.0, "{name}");
    }
    assert_eq!(send(gate, "/hooks", SECRET, body).await.header("onceward-duplicate"), Some("false"));
    assert_eq!(app.wait("/hooks", 1, WAIT_MAX).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_of_a_deleted_route_fail_visibly_and_resume_when_a_route_has_their_inbox_again() {
    let (cluster, mut app) = (builder().start().await, Receiver::start().await);
    let gate = &cluster.gates()[1];
    put_routes(&cluster, &app, json!([route("/old", json!({}))])).await.expect_status(201);
    app.stop().await;
    send(gate, "/old", SECRET, event("evt_1")).await.expect_status(200);
    force_routes(&cluster, &app, json!([{ "path": "/**", "exempt": true }])).await;
    app.listen().await;
    let left = inbox(&cluster.api(1), "old").await;
    assert_eq!((&left["path"], &left["waiting"]), (&Value::Null, &json!(1)));
    wait_for_output(
        &cluster,
        &["message", "attempts", left["app_id"].as_str().unwrap(), "evt_1"],
        "no route of the gate has",
    )
    .await;

    put_routes(&cluster, &app, json!([route("/new", json!({ "inbox": "old" }))])).await.expect_status(200);
    app.wait("/new", 1, WAIT_MAX).await;
    assert_eq!(send(gate, "/new", SECRET, event("evt_1")).await.header("onceward-duplicate"), Some("true"));
}
