//! Tests that a policy with `shadow` counts, but changes no response. A slow shadow verdict is left out of the
//! response, so these tests read it from the metrics, which wait for it.

use axum::{Router, body::Bytes, extract::DefaultBodyLimit};
use onceward_tests::{
    client::{ApiClient, metric},
    cluster::Cluster,
};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::{WAIT_MAX, command, fixed, item, until};

fn shadow(burst: u64) -> Value {
    let mut policy = fixed(burst);
    policy["shadow"] = true.into();
    policy
}

async fn wait_verdicts(api: &ApiClient, allowed: f64, would_refuse: f64) {
    until("the shadow's verdicts are counted", WAIT_MAX, async || {
        let text = api.get("/metrics").await.body;
        let count = |outcome: &str| {
            let lines = Vec::from_iter(text.lines().filter(|line| line.contains(&format!("outcome=\"{outcome}\""))));
            metric(&lines.join("\n"), "onceward_shadow_checks_total")
        };
        (count("allowed"), count("would_refuse")) == (allowed, would_refuse)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shadow_policy_refuses_nothing_sets_no_header_and_keeps_its_counts_when_enforced() {
    let cluster = Cluster::builder().data_shards(2).start().await;
    let api = cluster.api(2);
    api.put_policy_until_in_force("new", shadow(2)).await;
    api.put_policy_until_in_force("old", fixed(100)).await;
    let checks = [item("new", "ann", 1), item("old", "ann", 1)];
    for (allowed, would_refuse) in [(1, 0), (2, 0), (2, 1)] {
        let answer = api.check_items(&checks, "enforce").await.expect_status(200);
        let results = &answer.json()["results"];
        assert_eq!((&results[0]["allowed"], results[1].get("would_refuse")), (&json!(true), None));
        assert_eq!((&results[0]["shadow"], results[1].get("shadow")), (&json!(true), None));
        assert!(results[0].get("would_refuse").is_none_or(|it| *it == (would_refuse > 0)), "{answer:?}");
        assert!(
            answer.header("ratelimit").unwrap().starts_with("\"old\"")
                && !answer.headers.values().any(|it| it.to_str().unwrap().contains("new"))
        );
        wait_verdicts(&api, allowed.into(), would_refuse.into()).await;
    }
    let mut refusals = 1.0;
    until("a verdict comes in time", WAIT_MAX, async || {
        refusals += 1.0;
        let alone = api.check("new", "ann").await.expect_status(200);
        assert_eq!((alone.header("ratelimit-limit"), alone.header("retry-after")), (None, None));
        alone.json()["results"][0]["would_refuse"] == true
    })
    .await;

    // A batch, a cost above the burst, a reservation that the shadow has not made, and a refund.
    let leased = json!({ "checks": checks, "request_id": "r", "lease_ms": 60_000 });
    let batch = json!({ "requests": [leased, { "checks": [item("new", "ann", 3)] }] });
    let lines = api.try_json("POST", "/v1/limits/batch", &batch).await.unwrap().body;
    assert_eq!(lines.matches("\"status\":200").count(), 2, "{lines}");
    wait_verdicts(&api, 2.0, refusals + 2.0).await;
    let settlement = json!({ "checks": checks, "request_id": "r" });
    api.try_json("POST", "/v1/limits/settle", &settlement).await.unwrap().expect_status(200);
    let refund = json!({ "policy": "new", "key": "ann", "cost": 1, "request_id": "r" });
    api.try_json("POST", "/v1/limits/refund", &refund).await.unwrap().expect_status(200);
    assert_eq!(api.remaining("old", "ann").await, 96);
    let listed = cluster.api(3).get("/v1/refusals?q=ann").await.json();
    assert_eq!(
        (&listed["data"][0]["shadow"], listed["data"][0]["count"].as_f64()),
        (&json!(true), Some(refusals + 2.0))
    );

    assert_eq!(command(&cluster, 2, &["policy", "set", "new", "--no-shadow"]).0, 0);
    until("the node knows of the edit", WAIT_MAX, async || api.check("new", "ann").await.status == 429).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shadow_that_fails_closed_refuses_nothing_while_its_shard_is_down() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force("new", shadow(2)).await;
    api.put_policy_until_in_force("old", json!({ "rate": "1000/s" })).await;
    until("the node knows the policy", WAIT_MAX, async || api.check("new", "a").await.header("ratelimit").is_none())
        .await;
    cluster.kill_together(&[2, 3]);
    for checks in [&[item("new", "ann", 1)][..], &[item("new", "ann", 1), item("old", "ann", 1)]] {
        assert_eq!(api.check_items(checks, "enforce").await.expect_status(200).json()["results"][0]["allowed"], true);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gate_forwards_what_a_shadow_would_refuse() {
    let cluster = Cluster::builder().nodes(1).data_shards(2).with_gates().start().await;
    let (api, gate) = (cluster.api(1), cluster.gates().remove(0));
    api.put_policy_until_in_force("new", shadow(1)).await;
    api.put_policy_until_in_force("old", fixed(6)).await;
    api.put_policy_until_in_force("wide", fixed(100)).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let upstream = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(
        axum::serve(listener, Router::new().fallback(async |_: Bytes| "done").layer(DefaultBodyLimit::disable()))
            .into_future(),
    );
    let limits = |counts: Value| ["new", "old"].map(|it| json!({ "policy": it, "key": "{client}", "counts": counts }));
    let by = |key: &str| json!([{ "policy": "new", "key": key }, { "policy": "wide", "key": "{client}" }]);
    let routes = json!([
        { "path": "/a", "limits": limits(Value::Null) },
        { "path": "/b", "limits": limits(json!([200])) },
        { "path": "/body", "limits": by("{body.email}") },
        { "path": "/query", "limits": by("{query.u}") },
        { "path": "/account", "limits": by("{account}") },
        { "path": "/counted", "limits": [{ "policy": "new", "key": "{client}", "counts": [401] }] },
        { "path": "/mixed", "limits": [by("{body.email}")[0], by("")[1], { "policy": "wide", "key": "{query.u}" }] },
        { "path": "/secret", "limits": by("{header.x-api-key}") },
    ]);
    let spec = json!({ "upstream": upstream, "account": "{header.x-user|hash}", "routes": routes });
    let stored = api.try_json("PUT", "/v1/gates/shop?force=true", &spec).await.unwrap().expect_status(201);
    assert_eq!(stored.body.matches("shown to support").count(), 1, "{stored:?}");
    until("the node knows the gate", WAIT_MAX, async || gate.get("/a").await.status == 200).await;
    for path in ["/b", "/a", "/b", "/a", "/b"] {
        let answer = gate.get(path).await.expect_status(200);
        assert_eq!((answer.body.as_str(), answer.header("ratelimit-limit")), ("done", Some("6")));
    }
    wait_verdicts(&api, 1.0, 5.0).await;
    assert!(gate.get("/a").await.expect_status(429).body.contains("old"));

    // The shadow limit's key can't be read from any of these requests.
    let (json, large) = ([("content-type", "application/json")], json!({ "email": "x".repeat(5 << 20) }).to_string());
    for (path, body) in [("/body", "{bad"), ("/body", &large), ("/query?u=a&u=b", "")] {
        gate.send("POST", path, &json, body.into()).await.unwrap().expect_status(200);
    }
    let form = [("content-type", "application/x-www-form-urlencoded")];
    gate.send("POST", "/mixed", &form, format!("u=a&file={}", "x".repeat(2 << 20)).into())
        .await
        .unwrap()
        .expect_status(200);
    gate.send("POST", "/body", &json, r#"{"email": "ann"}"#.into()).await.unwrap().expect_status(200);
    wait_verdicts(&api, 2.0, 6.0).await;

    // A proxy's auth request has no body and no upstream response. The shadow limit that needs neither still counts.
    for path in ["/body", "/counted"] {
        let asked = [("x-forwarded-method", "GET"), ("x-forwarded-uri", path)];
        api.send("GET", "/v1/gates/shop/auth/caddy", &asked, Vec::new()).await.unwrap().expect_status(200);
    }
    wait_verdicts(&api, 2.0, 7.0).await;
    // Making a limit a shadow doesn't remove the route's need for an account.
    gate.get("/account").await.expect_status(401);
}
