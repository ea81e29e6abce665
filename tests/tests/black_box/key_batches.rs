//! Tests of `POST /v1/idempotency-batch`: each request gets the response that it would get alone, and none waits for
//! another.

use std::time::Duration;

use onceward_tests::{client::ApiClient, cluster::Cluster};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{
    WAIT_MAX,
    batches::{in_order, parse, statuses},
    until,
};

const PATH: &str = "/v1/idempotency-batch";

async fn batch(api: &ApiClient, requests: &[Value]) -> Vec<Value> {
    in_order(api.try_json("POST", PATH, &json!({ "requests": requests })).await.unwrap(), requests.len())
}

fn begin(account: &str, key: &str) -> Value {
    json!({ "begin": { "account": account, "key": key, "fingerprint": "f", "lease_ms": 600_000 } })
}

fn complete(account: &str, key: &str, token: &Value, body: &str) -> Value {
    json!({ "complete": { "account": account, "key": key, "token": token, "response": { "status": 201, "body": body } } })
}

fn with(mut request: Value, field: &str, value: Value) -> Value {
    request.as_object_mut().unwrap().values_mut().for_each(|body| body[field] = value.clone());
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotency_batch_line_equals_the_response_to_the_same_request_sent_alone() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let api = cluster.api(1);
    api.create_app("ann").await;
    let begun = batch(&api, &["held", "done", "large"].map(|key| begin("ann", key))).await;
    assert_eq!(statuses(&begun), [201; 3]);
    let message = json!([{ "event_type": "paid", "event_id": "e1", "payload": {} }]);
    let done = with(complete("ann", "done", &begun[1]["token"], "a\n\"€"), "messages", message);
    let large = complete("ann", "large", &begun[2]["token"], &"x".repeat(20_000));
    assert_eq!(statuses(&batch(&api, &[done.clone(), large]).await), [200; 2]);
    api.webhooks_get("/app/ann/msg/e1").await.expect_status(200);

    let requests = [
        done,
        begin("ann", "done"),
        begin("ann", "held"),
        with(begin("ann", "done"), "fingerprint", json!("other")),
        with(begin("ann", ""), "ttl", json!(1)),
        complete("ann", "held", &json!(1_000_000), ""),
    ];
    let lines = batch(&api, &requests).await;
    assert_eq!(statuses(&lines), [200, 200, 409, 422, 400, 409]);
    for (request, line) in requests.iter().zip(lines) {
        let (operation, body) = request.as_object().unwrap().iter().next().unwrap();
        let alone = api.try_json("POST", &format!("/v1/idempotency/{operation}"), body).await.unwrap();
        let mut expected = alone.json();
        (expected["index"], expected["status"]) = (line["index"].clone(), json!(alone.status));
        for name in ["retry-after", "idempotent-replayed"] {
            alone.header(name).into_iter().for_each(|value| expected["headers"][name] = json!(value));
        }
        assert_eq!(line, expected);
    }

    let both = json!({ "begin": {}, "complete": {} });
    let requests = [begin("ann", "large"), json!(7), json!({}), both, json!({ "abandon": {} }), begin("ann", "new")];
    assert_eq!(statuses(&batch(&api, &requests).await), [413, 400, 400, 400, 400, 201]);
    let surrogate = format!(r#"{{"requests":[{{"begin":{{"key":"\ud800"}}}},{}]}}"#, begin("ann", "beside"));
    let lines = api.send("POST", PATH, &[("content-type", "application/json")], surrogate.into()).await.unwrap().body;
    assert!(lines.contains(r#""status":400"#) && lines.contains(r#"{"index":1,"status":201"#), "{lines}");
    for requests in [vec![], vec![begin("ann", "untouched"); 1_001]] {
        api.try_json("POST", PATH, &json!({ "requests": requests })).await.unwrap().expect_status(400);
    }
    api.get("/v1/idempotency/ann/untouched").await.expect_status(404);
    api.get("/v1/idempotency/batch").await.expect_status(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_begin_does_not_delay_other_batch_lines() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let api = cluster.api(1);
    let token = batch(&api, &[begin("ann", "k")]).await[0]["token"].clone();
    let requests = [with(begin("ann", "k"), "wait_ms", json!(30_000)), begin("ann", "other")];
    let call = reqwest::Client::builder().no_proxy().build().unwrap().post(format!("{}{PATH}", api.url));
    let mut response = call.json(&json!({ "requests": requests })).send().await.unwrap();
    let mut next = async || parse(str::from_utf8(&response.chunk().await.unwrap().unwrap()).unwrap());
    assert_eq!(statuses(&next().await), [201]);
    batch(&api, &[complete("ann", "k", &token, "paid")]).await;
    assert_eq!(next().await[0]["response"]["body"], "paid");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_batch_line_reports_its_real_outcome_when_a_node_is_killed() {
    let mut cluster = Cluster::builder().start().await;
    let victim = cluster.leader_of_shard(cluster.shard_of_account("0")).await;
    let api = cluster.api(victim % 3 + 1);
    let requests = Vec::from_iter((0..200).map(|account| begin(&account.to_string(), "k")));
    cluster.node(victim).pause();
    let (lines, ()) = tokio::join!(batch(&api, &requests), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.kill(victim);
    });
    cluster.start(victim);
    cluster.wait_all_ready().await;
    for (account, status) in statuses(&lines).into_iter().enumerate() {
        let found = api.get(&format!("/v1/idempotency/{account}/k")).await.status;
        assert!(matches!((status, found), (201, 200) | (503, 404) | (504, 200 | 404)), "{status}, then {found}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_gives_a_token_no_more_permissions_than_single_calls() {
    const SECRET: &str = "secret-of-ann-0123456789";
    let tokens = json!([
        { "name": "ann", "secret": SECRET, "rights": ["keys"], "account": "ann" },
        { "name": "admin", "secret": onceward_tests::config::TOKEN, "role": "admin" },
    ]);
    let cluster = Cluster::builder().nodes(1).set("auth.tokens", toml::Value::try_from(tokens).unwrap()).start().await;
    let ann = ApiClient::with_token(cluster.api(1).url, SECRET, [127, 0, 0, 1].into());
    let message = json!([{ "eventType": "paid", "payload": {} }]);
    let requests =
        [begin("bob", "k"), begin("ann", "k"), with(complete("ann", "k", &json!(1), ""), "messages", message)];
    assert_eq!(statuses(&batch(&ann, &requests).await), [403, 201, 403]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_batch_lines_do_not_block_checks_and_finished_lines_free_their_permits() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let api = cluster.api(1);
    batch(&api, &[begin("ann", "k")]).await;
    let (http, mut open) = (reqwest::Client::builder().no_proxy().build().unwrap(), Vec::new());
    // Twice as many requests as one caller may have in flight. In each batch, all but one are decided at once.
    for _ in 0..8 {
        let mut requests = vec![json!({}); 999];
        requests.push(with(begin("ann", "k"), "wait_ms", json!(30_000)));
        let call = http.post(format!("{}{PATH}", api.url)).json(&json!({ "requests": requests }));
        let (mut response, mut lines) = (call.send().await.unwrap().error_for_status().unwrap(), 0);
        while lines < 999 {
            lines += response.chunk().await.unwrap().unwrap().iter().filter(|byte| **byte == b'\n').count();
        }
        open.push(response);
    }
    let waiting = json!({ "requests": vec![with(begin("ann", "k"), "wait_ms", json!(30_000)); 998] });
    for _ in 0..4 {
        let call = http.post(format!("{}{PATH}", api.url)).json(&waiting);
        open.push(call.send().await.unwrap().error_for_status().unwrap());
    }
    let checks = json!({ "requests": vec![json!({ "checks": [{ "rate": "1/hour", "key": "ann" }] }); 2] });
    api.try_json("POST", "/v1/limits/batch", &checks).await.unwrap().expect_status(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_batch_lines_count_in_the_error_metrics_of_their_single_calls() {
    let mut cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    let policy = json!({ "rate": "1/hour", "on_unavailable": "deny", "escrow": "off" });
    api.put_until_in_force("/v1/policies/strict", &policy).await;
    cluster.kill_together(&[2, 3]);
    batch(&api, &[begin("ann", "a"), begin("ann", "b"), complete("ann", "c", &json!(1), "")]).await;
    let checks = json!({ "requests": vec![json!({ "checks": [{ "policy": "strict", "key": "ann" }] }); 3] });
    api.try_json("POST", "/v1/limits/batch", &checks).await.unwrap().expect_status(200);
    for (path, count) in [("idempotency/begin", 2.0), ("idempotency/complete", 1.0), ("limits/check", 3.0)] {
        let name = format!(r#"onceward_http_requests_total{{method="POST",path="/v1/{path}",class="5xx"}}"#);
        assert_eq!(api.metric(&name).await, count, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_begin_that_waits_in_a_batch_ends_when_its_caller_hangs_up() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let api = cluster.api(1);
    let token = batch(&api, &[begin("ann", "k")]).await[0]["token"].clone();
    let requests = json!({ "requests": [with(begin("ann", "k"), "wait_ms", json!(30_000))] });
    let mut stream = TcpStream::connect(api.url.trim_start_matches("http://")).await.unwrap();
    let head = format!("POST {PATH} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n");
    let request = format!("{head}content-length: {}\r\n\r\n{requests}", requests.to_string().len());
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_u8().await.unwrap();
    stream.shutdown().await.unwrap();
    drop(stream.read_to_end(&mut Vec::new()).await);
    let abandon = json!({ "account": "ann", "key": "k", "token": token });
    api.try_json("POST", "/v1/idempotency/abandon", &abandon).await.unwrap().expect_status(200);
    // A waiter would be woken before the second of these is logged.
    for other in ["a", "b"] {
        batch(&api, &[begin("ann", other)]).await;
    }
    api.get("/v1/idempotency/ann/k").await.expect_status(404);
}

/// Completes 1000 keys of Ann with this body, and returns the requests that replay them.
async fn completed_keys(api: &ApiClient, body: &str) -> Vec<Value> {
    let replays: Vec<Value> = (0..1_000).map(|key| begin("ann", &key.to_string())).collect();
    let begun = batch(api, &replays).await.into_iter().enumerate();
    let completions: Vec<Value> =
        begun.map(|(key, line)| complete("ann", &key.to_string(), &line["token"], body)).collect();
    for some in completions.chunks(1_000_000 / (body.len() + 200)) {
        assert!(statuses(&batch(api, some).await).iter().all(|status| *status == 200));
    }
    replays
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_large_replay_of_a_batch_gets_413_from_a_node_with_or_without_a_replica() {
    let cluster = Cluster::builder().nodes(5).data_shards(1).start().await;
    let replays = completed_keys(&cluster.api(1), &"x".repeat(40_000)).await;
    for api in cluster.apis() {
        assert_eq!(statuses(&batch(&api, &replays).await), [413; 1_000]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_reads_no_replays_keeps_their_permits_until_it_hangs_up() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let api = cluster.api(1);
    let body = json!({ "requests": completed_keys(&api, &"x".repeat(14_000)).await });
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let send = async || http.post(format!("{}{PATH}", api.url)).json(&body).send().await.unwrap();
    let lines = async || {
        let metrics = api.get("/metrics").await.body;
        let of_begin = Vec::from_iter(metrics.lines().filter(|line| line.contains("\"/v1/idempotency/begin\"")));
        onceward_tests::client::metric(&of_begin.join("\n"), "onceward_http_requests_total")
    };
    // One caller's share is four such batches. The buffers of a connection take at most half of one.
    let mut unread = Vec::new();
    while let response = send().await
        && response.status() == 200
    {
        unread.push(response);
        let decided = async || lines().await >= 1_000.0 * (1 + unread.len()) as f64;
        until("all lines are written", WAIT_MAX, decided).await;
        // A line that has passed its deadline is no replay.
        let replays = api.metric("onceward_idempotency_begins_total").await - 1_000.0;
        assert!(replays <= 16_000.0, "the node holds 14 kB for each of these");
    }
    drop(unread);
    until("the permits are back", WAIT_MAX, async || send().await.status() == 200).await;
}
