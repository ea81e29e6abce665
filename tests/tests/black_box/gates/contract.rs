//! Tests that an upstream keeps its contract behind a gate: its own header for idempotency keys, and its own body for a
//! 429.

use std::fs;

use serde_json::json;

use super::{
    cluster,
    site::{ANN, Case, GateCluster, cases, keyed, keyed_with, limited},
    wire::response,
};
use crate::{command, fixed};

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        idempotency_key_is_read_only_from_the_configured_header,
        unsuitable_key_header_name_is_rejected,
        refusal_uses_the_configured_body_template_and_the_usual_headers,
        invalid_refusal_template_is_rejected,
        key_header_and_refusal_template_round_trip_through_apply_and_export,
    ]
}

async fn idempotency_key_is_read_only_from_the_configured_header(site: &GateCluster) {
    let routes = [keyed_with("/strict", json!({"required": true})), keyed("/**")];
    let gate = site.gate("own-header", json!({"key_header": "X-Idempotency-Key", "routes": routes})).await;
    assert_eq!(gate.stored().await["key_header"], "X-Idempotency-Key");
    let own = "x-idempotency-KEY: own-header-1";
    gate.send("POST /pay", &[ANN, own], "1").await.expect_status(200);
    gate.retry("POST /pay", &[ANN, own, &gate.key("other")], "1").await.expect_replay("1");
    assert_eq!(gate.upstream.last("/pay").header("x-idempotency-key"), "own-header-1");
    for _ in 0..2 {
        gate.send("POST /pay", &[ANN, &gate.key("usual"), "x_idempotency_key: 2"], "1").await.expect_status(200);
    }
    assert_eq!((gate.upstream.count("/pay"), gate.upstream.last("/pay").header("x_idempotency_key").len()), (3, 0));

    for (request, headers, status) in [
        ("POST /strict", &[ANN, &gate.key("usual")][..], 400),
        ("POST /pay", &[ANN, own, own], 400),
        ("POST /other", &[ANN, own], 422),
    ] {
        let refusal = gate.send(request, headers, "1").await.expect_status(status).json();
        assert!(refusal["detail"].as_str().unwrap().contains("X-Idempotency-Key"), "{refusal}");
    }
    let headers = json!({"x-api-key": "bob", "X-Idempotency-Key": "new"});
    let explained = gate.explain(json!({"method": "POST", "path": "/pay", "headers": headers})).await;
    assert!(explained.to_string().contains("once for this X-Idempotency-Key"), "{explained}");

    gate.put(json!({"key_header": "X-Request-ID", "routes": routes})).await.expect_status(200);
    gate.retry("POST /pay", &[ANN, "x-request-id: own-header-1"], "1").await.expect_replay("1");
}

async fn unsuitable_key_header_name_is_rejected(site: &GateCluster) {
    let gate = site.draft("wrong-header").await;
    for (name, words) in [
        ("", "letters, digits and hyphens"),
        ("X-Key:", "letters, digits and hyphens"),
        ("X-Api-Key", "who calls"),
        ("Authorization", "who calls"),
        ("Onceward-Key", "removes or writes"),
        ("Host", "removes or writes"),
    ] {
        gate.refuses(json!({"key_header": name, "routes": [keyed("/**")]}), &["key_header", words]).await;
    }
    let idle = gate.put(json!({"refusal": {}})).await.expect_status(201).json();
    assert!(idle["warnings"].to_string().contains("refusal has no effect"), "{idle}");
}

async fn refusal_uses_the_configured_body_template_and_the_usual_headers(site: &GateCluster) {
    site.policy("templated", json!({"rate": "1/h", "overrides": {"eve": "deny"}, "timeout_ms": 2000})).await;
    let refusal = json!({
        "errors": [{"code": 88, "limit": "{refusal.limit}", "text": "{refusal.policy}: wait {refusal.retry_after} s"}],
        "why": "{refusal.reason}", "ms": "{refusal.retry_after_ms}", "detail": "> {refusal.detail}",
    });
    let routes = [limited("/eve", "templated", "eve"), limited("/**", "templated", "{account}")];
    let gate = site.gate("own-refusal", json!({"refusal": refusal, "routes": routes})).await;
    assert_eq!(gate.stored().await["refusal"], refusal);
    gate.upstream.answer("/a", response(429, &[], "its own"));
    assert_eq!(gate.send("GET /a", &[ANN], "").await.expect_status(429).text(), "its own");

    let (passed, asked) =
        (gate.send_to(3, "GET /a", &[ANN], "").await, gate.forward_auth("caddy", "GET /a", &[ANN]).await);
    for refused in [passed, asked] {
        let refused = refused.expect_status(429).expect_header("content-type", "application/json");
        let refused = refused.expect_header("ratelimit-limit", "1").expect_header("x-should-retry", "false");
        let (body, wait) = (refused.json(), refused.header("retry-after"));
        assert_eq!(body["errors"], json!([{"code": 88, "limit": 1, "text": format!("templated: wait {wait} s")}]));
        assert_eq!((&body["why"], body["ms"].as_u64().unwrap().div_ceil(1_000).to_string()), (&json!("rate"), wait));
        assert!(body["detail"].as_str().unwrap().starts_with("> the rate limit \"templated\""), "{body}");
    }
    let blocked = gate.send("GET /eve", &[ANN], "").await.expect_status(429).json();
    assert_eq!((&blocked["why"], &blocked["ms"]), (&json!("no_plan"), &json!(null)));
    gate.send("GET /a", &[], "").await.expect_problem(401, "unauthorized");
}

async fn invalid_refusal_template_is_rejected(site: &GateCluster) {
    let gate = site.draft("wrong-refusal").await;
    for (refusal, words) in [
        (json!({"wait": "{retry_after}"}), "{refusal.retry_after}"),
        (json!({"wait": "{payload.id}"}), "unknown placeholder"),
        (json!({"wait": "{{refusal.limit}}"}), "single braces"),
        (json!("{\"error\": 1}"), "an object or a list"),
        (json!(["a".repeat(20_000)]), "at most 16384 bytes"),
    ] {
        gate.refuses(json!({"refusal": refusal}), &["refusal", words]).await;
    }
}

async fn key_header_and_refusal_template_round_trip_through_apply_and_export(site: &GateCluster) {
    site.policy("filed", fixed(1)).await;
    let gate = site.draft("filed").await;
    let text = format!(
        "gates:
  filed:
    upstream: {}
    hosts: [filed.test]
    account: '{{header.x-api-key|hash}}'
    key_header: Request-Key
    refusal:
      limit: '60'
      description: 429
      wait: {{refusal.retry_after_ms}}
      cause: null
    routes:
      - {{path: /**, limits: [{{policy: filed, key: all}}], idempotency: {{on_lease_expiry: hold}}}}
",
        gate.upstream.url
    );
    let file = site.cluster.dir().join("filed.yaml");
    fs::write(&file, text).unwrap();
    let applied = command(&site.cluster, 1, &["apply", "-f", file.to_str().unwrap()]);
    assert_eq!(applied.0, 0, "{applied:?}");
    let refusal = json!({"limit": "60", "description": 429, "wait": "{refusal.retry_after_ms}", "cause": null});
    assert_eq!(gate.api.get("/v1/gates/filed").await.json()["refusal"], refusal);
    let shown = command(&site.cluster, 1, &["gate", "get", "filed"]).1;
    assert!(shown.contains("Request-Key") && shown.contains("{refusal.retry_after_ms}"), "{shown}");
    let exported = command(&site.cluster, 1, &["export", "gates", "--json"]).1;
    let exported = &serde_json::from_str::<serde_json::Value>(&exported).unwrap()["gates"]["filed"];
    assert_eq!((&exported["refusal"], &exported["key_header"]), (&refusal, &json!("Request-Key")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_header_and_refusal_template_survive_a_kill_of_all_nodes() {
    let mut site = GateCluster::start(cluster().data_shards(1)).await;
    site.policy("none", json!({"rate": "1/h", "overrides": {"all": "deny"}, "timeout_ms": 2000})).await;
    let routes = [keyed("/pay"), limited("/**", "none", "all")];
    let gate =
        site.gate("kept", json!({"key_header": "X-Key", "refusal": ["{refusal.policy}"], "routes": routes})).await;
    gate.send("POST /pay", &[ANN, "x-key: 1"], "1").await.expect_status(200);
    site.cluster.kill_all();
    site.cluster.start_all();
    site.cluster.wait_all_ready().await;
    site.cluster.wait_serving("many").await;
    gate.retry("POST /pay", &[ANN, "x-key: 1"], "1").await.expect_replay("1");
    assert_eq!(gate.send_to(3, "GET /a", &[ANN], "").await.expect_status(429).json(), json!(["none"]));
}
