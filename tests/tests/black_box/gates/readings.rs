//! Tests of a gate's alternative interpretations of an ambiguous request. They add limits, but the request is billed
//! once, to the key that it names.

use serde_json::{Value, json};

use super::site::{ANN, Case, GateCluster, cases, exempt, keyed, limited, limited_by_part, merged};
use crate::fixed;

const JSON: &str = "content-type: application/json";
const GUESSED: &str = "the gate guessed";

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        alternative_reading_of_a_key_is_subject_to_rates_and_denials_but_not_quotas,
        path_parameter_with_a_dot_keeps_its_own_limit,
        only_a_format_suffix_changes_which_route_is_billed,
        method_override_passes_if_both_methods_match_the_same_route,
        an_upload_with_bare_line_feeds_passes_unless_it_names_a_method,
        body_is_not_searched_for_a_method_override_that_would_change_nothing,
        refusal_explains_the_gates_guess_and_guessing_can_be_disabled,
    ]
}

fn quota(more: Value) -> Value {
    merged(json!({"algorithm": "calendar", "rate": "1000/month", "timeout_ms": 2000}), more)
}

async fn used<const N: usize>(site: &GateCluster, policy: &str, keys: [&str; N]) -> Vec<u64> {
    let read = async |key| site.cluster.api(2).get(&format!("/v1/limits/{policy}/{key}")).await.json()["used"].as_u64();
    futures::future::join_all(keys.map(read)).await.into_iter().map(Option::unwrap).collect()
}

async fn alternative_reading_of_a_key_is_subject_to_rates_and_denials_but_not_quotas(site: &GateCluster) {
    site.policy("billed", quota(json!({"overrides": {"eve": "deny"}, "plans": {"unpaid": "deny"}}))).await;
    let unpaid = json!({"plan": "unpaid"});
    site.cluster.api(1).try_json("PUT", "/v1/limits/billed/max", &unpaid).await.unwrap().expect_status(200);
    site.policy("once", fixed(1)).await;
    let routes = [
        limited_by_part("/models/{id}", "billed", "{path.id}"),
        limited_by_part("/rails/{id}", "billed", "{path.id|stem}"),
        limited_by_part("/run", "billed", "{query.project}"),
        limited_by_part("/rate/{id}", "once", "{path.id}"),
        limited("/by-method", "once", "{method}"),
    ];
    let gate = site.gate("billed", json!({"routes": routes})).await;
    for request in ["GET /models/gpt-4.1", "GET /models/ann.lee", "GET /models/ann.json", "GET /models/eve.lee"] {
        gate.send(request, &[], "").await.expect_status(200);
    }
    gate.send("GET /rails/cat.csv", &[], "").await.expect_status(200);
    gate.send("POST /run?project=dan", &[JSON], r#"{"project": "bob"}"#).await.expect_status(200);
    let keys = ["gpt-4.1", "ann.lee", "ann.json", "cat", "dan", "gpt-4", "ann", "cat.csv", "bob"];
    assert_eq!(used(site, "billed", keys).await, [1, 1, 1, 1, 1, 0, 0, 0, 0]);

    gate.send("GET /rate/ann", &[], "").await.expect_status(200);
    gate.send("DELETE /by-method", &[], "").await.expect_status(200);
    gate.send("GET /rate/ann.lee", &[], "").await.expect_status(200);
    for (request, body) in [
        ("GET /models/eve.xml", ""),
        ("GET /models/max.json", ""),
        ("POST /by-method?_method=delete", ""),
        ("GET /rate/ann.json", ""),
        ("POST /run?project=dan", r#"{"project": "eve"}"#),
    ] {
        assert!(gate.send(request, &[JSON], body).await.expect_status(429).text().contains(GUESSED), "{request}");
    }
    assert!(!gate.send("GET /rails/eve.csv", &[], "").await.expect_status(429).text().contains(GUESSED));
    assert_eq!(used(site, "billed", ["dan"]).await, [1]);

    // The key is unblocked and blocked again while requests name it.
    let switch = async {
        for plan in [Value::Null, json!("unpaid")].into_iter().cycle().take(60) {
            let api = site.cluster.api(1);
            api.try_json("PUT", "/v1/limits/billed/max", &json!({"plan": plan})).await.unwrap().expect_status(200);
        }
    };
    let call = async || {
        let mut passed = 0;
        for _ in 0..60 {
            passed +=
                u64::from(gate.send("POST /run?project=fay", &[JSON], r#"{"project": "max"}"#).await.status() == 200);
        }
        passed
    };
    let ((), one, two, three) = tokio::join!(switch, call(), call(), call());
    assert_eq!(used(site, "billed", ["fay", "max"]).await, [one + two + three, 0]);
}

async fn path_parameter_with_a_dot_keeps_its_own_limit(site: &GateCluster) {
    let own = |rate: &str| json!({"overrides": {"acme.com": {"rate": rate}}});
    site.policy("small-quota", quota(merged(json!({"rate": "2/month"}), own("1000/month")))).await;
    site.policy("small-rate", merged(fixed(2), own("1000/h"))).await;
    let routes = ["small-quota", "small-rate"].map(|it| limited_by_part(&format!("/{it}/{{id}}"), it, "{path.id}"));
    let gate = site.gate("dotted", json!({"routes": routes})).await;
    for request in ["GET /small-quota/acme.com", "GET /small-rate/acme.com"].repeat(3) {
        gate.send(request, &[], "").await.expect_status(200);
    }
}

async fn only_a_format_suffix_changes_which_route_is_billed(site: &GateCluster) {
    site.policy("units", quota(json!({}))).await;
    site.policy("exports", quota(json!({}))).await;
    let costs =
        |path: &str, cost: u64| json!({"path": path, "limits": [{"policy": "units", "key": "a", "cost": cost}]});
    let routes = [
        costs("/orders.csv", 100),
        limited("/users.csv", "exports", "a"),
        costs("/payments", 10),
        costs("/models/gpt-4", 30),
        costs("/models/{id}", 2),
        costs("/files/gpt-4", 30),
        costs("/**", 1),
    ];
    let gate = site.gate("formats", json!({"routes": routes})).await;
    let mut total = 0;
    for (path, cost) in [
        ("/orders", 1),
        ("/users", 1),
        ("/orders.csv", 100),
        ("/payments.json", 10),
        ("/payments.csv", 10),
        ("/models/gpt-4.1", 2),
        ("/files/gpt-4.1", 1),
        ("/models/gpt-4.json", 30),
        ("/models/gpt-4.js", 2),
        ("/payments.api", 10),
    ] {
        gate.send(&format!("GET {path}"), &[], "").await.expect_status(200);
        total += cost;
        assert_eq!(used(site, "units", ["a"]).await, [total], "{path}");
    }
    assert_eq!(used(site, "exports", ["a"]).await, [0]);
    gate.put(json!({"routes": routes, "paths": "rails"})).await.expect_status(200);
    assert_eq!(gate.stored().await["paths"], "rails");
    gate.send("GET /payments.1", &[], "").await.expect_status(200);
    gate.send("GET /models/gpt-4.js", &[], "").await.expect_status(200);
    assert_eq!(used(site, "units", ["a"]).await, [total + 40]);
    gate.refuses(json!({"paths": "rails", "guesses": false}), &["guesses", "rails"]).await;
}

async fn method_override_passes_if_both_methods_match_the_same_route(site: &GateCluster) {
    let only = |method: &str, path| merged(limited(path, "many", "{account}"), json!({"methods": [method]}));
    let (patch, put) = ("x-http-method-override: PATCH", "x-http-method-override: PUT");
    for paths in ["any", "exact"] {
        let pay = merged(keyed("/pay"), json!({"methods": ["POST", "PATCH"]}));
        let routes = [pay, only("PATCH", "/admin"), exempt("/**")];
        let gate = site.gate(&format!("override-{paths}"), json!({"paths": paths, "routes": routes})).await;
        gate.send("POST /free", &[patch], "").await.expect_status(200);
        gate.upstream.last("/free").expect_header("x-http-method-override", "PATCH");
        let key = gate.key("k");
        gate.send("POST /pay", &[ANN, &key, patch], "1").await.expect_status(200);
        gate.upstream.last("/pay").expect_header("x-http-method-override", "PATCH");
        gate.retry("POST /pay", &[ANN, &key, patch], "1").await.expect_replay("1");
        gate.retry("POST /pay", &[ANN, &key], "1").await.expect_problem(422, "fingerprint_mismatch");
        for (request, header) in [("POST /admin", patch), ("POST /pay", put), ("POST /free", "x-http-method: GET, PUT")]
        {
            gate.send(request, &[ANN, header], "").await.expect_status(400);
        }
        gate.send("POST /admin.json", &[ANN, patch], "").await.expect_status(if paths == "any" { 400 } else { 200 });
    }
}

/// Google's client for Python writes such bodies.
async fn an_upload_with_bare_line_feeds_passes_unless_it_names_a_method(site: &GateCluster) {
    let routes = [merged(limited("/upload", "many", "a"), json!({"methods": ["POST"]})), limited("/**", "many", "b")];
    let gate = site.gate("uploads", json!({"routes": routes})).await;
    let kind = "content-type: multipart/related; boundary=\"==b==\"";
    for lines in [1, 200_000] {
        let body = |head: &str| {
            let (name, text) = (r#"{"name": "caf\u00e9"}"#, "1. Method\r\n".repeat(lines));
            format!("--==b==\nContent-Type: application/json\n\n{name}\n--==b==\n{head}\n\n{text}\n--==b==--\n")
        };
        let upload = body("Content-Type: text/plain");
        gate.send("POST /upload", &[kind], &upload).await.expect_status(200);
        assert!(gate.upstream.last("/upload").text() == upload);
    }
    for disposition in ["name=\"_method\"", "name=\n _method"] {
        let field = format!("--==b==\nContent-Disposition: form-data; {disposition}\n\nPUT\n--==b==--\n");
        assert!(gate.send("POST /upload", &[kind], &field).await.expect_status(400).text().contains(GUESSED));
    }
}

/// A search for `_method` would refuse this body, as it does in the case above.
async fn body_is_not_searched_for_a_method_override_that_would_change_nothing(site: &GateCluster) {
    let post = merged(limited("/upload", "many", "a"), json!({"methods": ["POST"]}));
    let body = "--b\nContent-Disposition: form-data; name=\"_method\"\n\nPUT\n--b--\n";
    for (name, routes) in [("alone", json!([post])), ("alike", json!([post, limited("/**", "many", "a")]))] {
        let gate = site.gate(name, json!({"routes": routes})).await;
        gate.send("POST /upload", &["content-type: multipart/form-data; boundary=b"], body).await.expect_status(200);
    }
}

async fn refusal_explains_the_gates_guess_and_guessing_can_be_disabled(site: &GateCluster) {
    site.policy("kept", fixed(2)).await;
    let routes = [
        limited("/app/**", "many", "{account}"),
        limited_by_part("/users/{id}", "kept", "{path.id}"),
        limited_by_part("/find", "kept", "{query.id}"),
        exempt("/**"),
    ];
    let gate = site.gate("switch", json!({"routes": routes})).await;
    assert!(gate.send("GET /app.js", &[], "").await.expect_status(401).text().contains(GUESSED));
    assert!(!gate.send("GET /app/", &[], "").await.expect_status(401).text().contains(GUESSED));
    gate.send("GET /users/Ann", &[], "").await.expect_status(200);
    let explained = gate.explain(json!({"path": "/users/ann.json"})).await;
    let guessed = explained["limits"].as_array().unwrap().iter().filter(|limit| limit["guessed"] == true);
    assert_eq!(Vec::from_iter(guessed.map(|limit| &limit["key"])), ["ann"]);

    gate.put(json!({"routes": routes, "guesses": false})).await.expect_status(200);
    assert_eq!(gate.stored().await["guesses"], false);
    for (request, body, status) in [
        ("GET /app.js", "", 200),
        ("GET /APP//", "", 401),
        ("GET /a/../app", "", 400),
        ("GET /Users/%41nn/", "", 200),
        ("GET /users/ann", "", 429),
        ("GET /users/ann.json", "", 200),
        ("POST /find?id=bob", r#"{"id": "ann"}"#, 200),
    ] {
        assert_eq!(gate.send(request, &[JSON], body).await.status(), status, "{request}");
    }
    gate.refuses(json!({"guesses": "no"}), &["guesses", "true or false"]).await;
}
