//! The gate's own errors, in the form that the SDKs of Stripe and OpenAI read.

use serde_json::json;

use super::{
    site::{ANN, Case, GateCluster, cases, exempt, keyed, limited, merged},
    upstream::dead,
    wire::{HttpMessage, response},
};
use crate::fixed;

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        idempotency_errors_say_whether_a_retry_can_help,
        errors_of_the_gate_and_of_forward_auth_have_an_error_object,
    ]
}

#[track_caller]
fn expect_error(answer: HttpMessage, status: u16, code: &str, kind: &str) -> HttpMessage {
    let problem = answer.json();
    assert!(problem["detail"].is_string(), "{answer:?}");
    assert_eq!(problem["error"], json!({"message": problem["detail"], "type": kind, "code": code}), "{answer:?}");
    answer.expect_problem(status, code)
}

async fn idempotency_errors_say_whether_a_retry_can_help(site: &GateCluster) {
    const KIND: &str = "idempotency_error";
    let gate = site.gate("hints", json!({"routes": [keyed("/**")]})).await;
    let headers = [ANN, &gate.key("k")];
    gate.upstream.hold("/pay");
    let mut first = gate.open(1, "POST /pay", &headers, "1").await;
    let call = gate.upstream.held().await;
    expect_error(gate.send("POST /pay", &headers, "2").await, 422, "fingerprint_mismatch", KIND);
    let outstanding = expect_error(gate.send("POST /pay", &headers, "1").await, 409, "in_progress", KIND);
    assert!(!outstanding.lists("stripe-should-retry", "false") && !outstanding.lists("x-should-retry", "false"));
    drop(call);
    expect_error(first.message().await.unwrap(), 504, "outcome_unknown", "api_error");
    let lost = expect_error(gate.retry("POST /pay", &headers, "1").await, 409, "indeterminate", KIND);

    let headers = [ANN, &gate.key("l")];
    gate.upstream.answer("/large", response(200, &[], &"x".repeat(300_000)));
    gate.send("POST /large", &headers, "").await.expect_status(200);
    let large = expect_error(gate.retry("POST /large", &headers, "").await, 409, "answer_not_kept", KIND);
    for answer in [lost, large] {
        answer.expect_header("stripe-should-retry", "false").expect_header("x-should-retry", "false");
    }
}

async fn errors_of_the_gate_and_of_forward_auth_have_an_error_object(site: &GateCluster) {
    site.policy("minute", merged(fixed(1), json!({"rate": "1/min"}))).await;
    site.policy("hour", fixed(1)).await;
    let routes = [limited("/minute", "minute", "{client}"), limited("/hour", "hour", "{account}"), exempt("/own")];
    let gate = site.gate("errors", json!({"routes": routes})).await;
    gate.send("GET /hour", &[ANN], "").await.expect_status(200);
    gate.send("GET /minute", &[], "").await.expect_status(200);
    for (request, headers, status, code, kind) in [
        ("GET /minute", &[][..], 429, "rate_limited", "rate_limit_error"),
        ("GET /hour", &[ANN], 429, "rate_limited", "rate_limit_error"),
        ("GET /hour", &[], 401, "unauthorized", "authentication_error"),
        ("GET /none", &[], 404, "not_found", "invalid_request_error"),
        ("GET /a%2Fb", &[], 400, "invalid_request", "invalid_request_error"),
    ] {
        for answer in [gate.send(request, headers, "").await, gate.forward_auth("caddy", request, headers).await] {
            let hint = if status == 429 { (request == "GET /minute").to_string() } else { String::new() };
            let answer = expect_error(answer, status, code, kind);
            answer.expect_header("stripe-should-retry", &hint).expect_header("x-should-retry", &hint);
        }
    }
    expect_error(gate.forward_auth("nginx", "GET /hour", &[ANN]).await, 403, "rate_limited", "rate_limit_error");

    gate.upstream.answer("/own", response(429, &[], "{}"));
    let own = gate.send("GET /own", &[], "").await.expect_header("stripe-should-retry", "");
    assert_eq!(own.text(), "{}", "the upstream's errors stay as they are");
    gate.put(json!({"upstream": dead()})).await.expect_status(200);
    expect_error(gate.send("GET /", &[], "").await, 503, "unavailable", "api_error");
}
