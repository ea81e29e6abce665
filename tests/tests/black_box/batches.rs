//! Tests of `POST /v1/limits/batch`: each request gets the response that it would get alone, and none waits for
//! another.

use std::collections::BTreeMap;

use futures::future::join_all;
use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
};
use serde_json::{Value, json};

use crate::{
    attempts::{attempt, same, until_undisturbed},
    disturbances::Watch,
    fixed, plenty,
};

const PATH: &str = "/v1/limits/batch";

pub fn one(policy: &str, key: &str) -> Value {
    json!({ "checks": [{ "policy": policy, "key": key }] })
}

pub fn parse(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the lines in the order of the requests, each of which must have exactly one.
pub fn in_order(answer: ApiResponse, count: usize) -> Vec<Value> {
    let answer = answer.expect_status(200);
    assert_eq!(answer.header("content-type"), Some("application/x-ndjson"));
    let mut lines = parse(&answer.body);
    lines.sort_by_key(|line| line["index"].as_u64());
    assert!(lines.iter().map(|line| line["index"].as_u64().unwrap()).eq(0..count as u64), "{answer:?}");
    lines
}

pub async fn batch(api: &ApiClient, requests: &[Value]) -> Vec<Value> {
    in_order(api.try_json("POST", PATH, &json!({ "requests": requests })).await.unwrap(), requests.len())
}

pub fn statuses(lines: &[Value]) -> Vec<u64> {
    lines.iter().map(|line| line["status"].as_u64().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_line_equals_the_response_to_the_same_request_sent_alone() {
    let cluster = Cluster::builder().set("http.reset_format", "delta").start().await;
    let api = cluster.api(1);
    let slots = json!({ "algorithm": "concurrency", "limit": 1, "timeout_ms": 2000 });
    for (name, policy) in [("one", fixed(1)), ("many", plenty()), ("slots", slots)] {
        api.put_policy(name, policy).await.expect_status(201);
    }
    let requests = |key: &str| {
        let item = |policy: &str, suffix: &str| json!({ "policy": policy, "key": format!("{key}{suffix}") });
        let everywhere: Vec<Value> = (0..16).map(|n| item("one", &format!("-{n}"))).collect();
        [
            (200, one("one", key)),
            (429, one("one", &format!("{key}-spent"))),
            (200, json!({ "checks": [item("one", "-spent")], "mode": "shadow" })),
            (200, json!({ "checks": [item("one", "-peeked")], "mode": "peek" })),
            (200, json!({ "checks": everywhere })),
            (200, json!({ "checks": [item("slots", "")], "request_id": "r", "lease_ms": 60_000 })),
            (400, json!({ "checks": [item("slots", "-bare")] })),
            (429, json!({ "checks": [{ "policy": "one", "key": "k", "cost": 2 }] })),
            (400, json!({ "checks": [{ "policy": "one", "key": "", "cots": 1 }], "mode": "maybe" })),
            (404, one("none", key)),
        ]
    };
    // Times differ between two calls, and so do the keys.
    let comparable = |text: String| {
        let text = text.replace("alone", "KEY").replace("batch", "KEY");
        text.split(|it: char| it.is_ascii_digit()).filter(|part| !part.is_empty()).collect::<Vec<_>>().join("N")
    };
    for key in ["alone-spent", "batch-spent"] {
        api.check("one", key).await.expect_status(200);
    }
    let bodies = requests("batch").map(|(_, body)| body);
    let answer = api.try_json("POST", PATH, &json!({ "requests": bodies, "headers": true })).await.unwrap();
    for ((status, body), mut line) in requests("alone").into_iter().zip(in_order(answer, bodies.len())) {
        let alone = api.try_check(&body).await.unwrap().expect_status(status);
        assert_eq!(line["status"], status, "{line}");
        let named = |name: &str| name.starts_with("ratelimit") || name == "retry-after";
        let headers = alone.headers.iter().filter(|(name, _)| named(name.as_str()));
        let headers: BTreeMap<_, _> = headers.map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect();
        let mut expected = alone.json();
        (expected["index"], expected["status"], expected["headers"]) = (json!(0), json!(status), json!(headers));
        line.sort_all_objects();
        expected.sort_all_objects();
        assert_eq!(comparable(line.to_string()), comparable(expected.to_string()));
    }

    let lines = batch(&api, &[json!(7), one("many", "k"), Value::Null]).await;
    assert_eq!(statuses(&lines), [400, 200, 400]);
    assert_eq!(lines[0]["detail"], "requests[0] must be an object, not 7");
    assert!(lines[1].get("headers").is_none(), "{lines:?}");
    let body = json!({ "requests": [one("many", "HALF"), one("many", "k")] }).to_string().replace("HALF", r"\ud800");
    let answer = api.send("POST", PATH, &[("content-type", "application/json")], body.into()).await.unwrap();
    assert_eq!(statuses(&in_order(answer, 2)), [400, 200]);
    for (body, says) in [
        (json!({}), "requests is missing"),
        (json!({ "requests": [] }), "a list of 1 to 1000 bodies of checks, not of 0"),
        (json!({ "requests": vec![one("one", "untouched"); 1_001] }), "not of 1001"),
        (json!({ "requests": [one("one", "untouched")], "headers": "yes" }), "headers must be true or false"),
        (json!({ "requests": [one("one", "untouched")], "mode": "peek" }), "mode is unknown"),
    ] {
        let refused = api.try_json("POST", PATH, &body).await.unwrap().expect_status(400);
        assert!(refused.body.contains(says), "{refused:?}");
    }
    assert_eq!(api.remaining("one", "untouched").await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_through_all_nodes_admit_exactly_the_limit_and_are_answered_from_memory() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("logged", fixed(100)).await.expect_status(201);
    cluster.api(1).put_policy("many", plenty()).await.expect_status(201);
    let keys = cluster.key_on_every_shard("logged");
    let requests: Vec<Value> = keys.iter().cycle().take(1_000).map(|key| one("logged", key)).collect();
    let apis = cluster.apis();
    let lines = join_all(apis.iter().map(|api| batch(api, &requests))).await.concat();
    for key in &keys {
        let of_key = lines.iter().zip(requests.iter().cycle()).filter(|(_, body)| body["checks"][0]["key"] == **key);
        let count = |status: u16| of_key.clone().filter(|(line, _)| line["status"] == status).count();
        assert!(count(200) <= 100 && count(200) + count(504) >= 100, "{key}: {} admitted", count(200));
        assert!(
            of_key.clone().all(|(line, _)| line["status"].as_u64() > Some(500) || line["results"][0]["key"] == **key)
        );
    }

    let requests: Vec<Value> = (0..1_000).map(|n| one("many", &n.to_string())).collect();
    let from_memory = async || {
        join_all(apis.iter().map(|api| api.metric("onceward_checks_answered_ahead_total"))).await.iter().sum::<f64>()
    };
    attempt("a batch is answered from the memory of all leaders", &apis, async |_| {
        let before = from_memory().await;
        same(statuses(&batch(&apis[0], &requests).await), vec![200; 1_000])?;
        same(from_memory().await - before, 1_000.0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_leader_delays_only_its_own_batch_lines_and_a_killed_one_drops_none() {
    let mut cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("strict", fixed(1_000)).await.expect_status(201);
    cluster.api(1).put_policy("usual", json!({ "rate": "1000/min", "timeout_ms": 250 })).await.expect_status(201);
    let keys = cluster.key_on_every_shard("strict");
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    until_undisturbed("the other lines arrive first", async |_| {
        cluster.wait_serving("strict").await;
        let mut leaders = Vec::new();
        for key in &keys {
            leaders.push(cluster.leader_of("strict", key).await);
        }
        let frozen = leaders[0];
        let well = &keys[leaders.iter().position(|leader| *leader != frozen).expect("no node leads all shards")];
        let watch = Watch::despite_loss_of(frozen, &cluster.apis()).await;
        let requests = [one("strict", &keys[0]), one("usual", &keys[0]), one("strict", well), one("usual", well)];
        let url = format!("{}{PATH}", cluster.api(frozen % 3 + 1).url);
        cluster.node(frozen).pause();
        let mut response = http.post(url).json(&json!({ "requests": requests })).send().await.unwrap();
        let mut chunks = Vec::new();
        while let Some(chunk) = response.chunk().await.unwrap() {
            let lines = parse(str::from_utf8(&chunk).unwrap());
            chunks.push(lines.iter().map(|line| (line["index"].clone(), line["status"].clone())).collect::<Vec<_>>());
        }
        cluster.node(frozen).resume();
        // Each of the frozen leader's checks waits as long as its own policy says.
        let late = chunks.split_off(chunks.len().saturating_sub(2));
        watch.judge(same(json!(late), json!([[[1, 200]], [[0, 504]]]))).await?;
        watch.judge(same(chunks.concat().iter().filter(|(_, status)| status == 200).count(), 2)).await
    })
    .await;

    cluster.wait_serving("strict").await;
    let victim = cluster.leader_of("strict", &keys[0]).await;
    let api = cluster.api(victim % 3 + 1);
    let key = cluster.key_on(cluster.shard_of("strict", &keys[0]), "strict", 1);
    let requests = vec![one("strict", &key); 500];
    cluster.node(victim).pause();
    let (lines, ()) = tokio::join!(batch(&api, &requests), async {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        cluster.kill(victim);
    });
    cluster.wait_serving_through(&[victim % 3 + 1], "strict").await;
    let count = |status| statuses(&lines).iter().filter(|it| **it == status).count() as u64;
    assert_eq!(count(200) + count(503) + count(504), 500, "{lines:?}");
    assert!((count(200)..=count(200) + count(504)).contains(&(1_000 - api.remaining("strict", &key).await)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn account_bound_token_is_refused_only_the_batch_requests_of_other_accounts() {
    const SECRET: &str = "secret-of-ann-0123456789";
    let tokens = json!([
        { "name": "ann", "secret": SECRET, "rights": ["limits"], "account": "ann" },
        { "name": "admin", "secret": onceward_tests::config::TOKEN, "role": "admin" },
    ]);
    let cluster = Cluster::builder().nodes(1).set("auth.tokens", toml::Value::try_from(tokens).unwrap()).start().await;
    let client = |token| ApiClient::with_token(cluster.api(1).url, token, [127, 0, 0, 1].into());
    let (ann, admin) = (client(SECRET), client(onceward_tests::config::TOKEN));
    admin.put_policy("one", fixed(1)).await.expect_status(201);
    let rate = json!({ "checks": [{ "rate": "9/s", "key": "ann" }] });
    let plan = json!({ "checks": [{ "policy": "one", "key": "ann:a", "plan": "pro" }] });
    assert_eq!(statuses(&batch(&ann, &[one("one", "bob"), one("one", "ann"), rate, plan]).await), [403, 200, 403, 403]);
    assert_eq!(admin.remaining("one", "bob").await, 1);
}
