//! The contract of the HTTP API, tested with a scripted service: statuses, bodies, headers.

use std::{
    net::IpAddr,
    time::{SystemTime, UNIX_EPOCH},
};

use axum::http::Request;
use onceward_core::{
    cluster::ShardId,
    limits::{ItemResult, LimitRefusal, RefundReply, ResetReply},
};
use onceward_http::{Operation, audit::AuditMode, auth::AccessRequirement};
use onceward_settings::{ResetFormat, Settings};
use onceward_shard::{CheckError, Degraded, ServiceError};
use serde_json::{Value, json};

use crate::support::{allowed, answer, api, api_with, call_as, denied, with_tokens};

const ONE: &str = r#"{"checks": [{"policy": "api", "key": "key_123"}]}"#;
const TWO: &str = r#"{"checks": [{"policy": "api", "key": "k"}, {"policy": "ip", "key": "192.0.2.1"}]}"#;

fn unavailable() -> ServiceError {
    ServiceError::Unavailable { reason: "no quorum".to_owned(), retry_after_ms: 1_001 }
}

#[tokio::test]
async fn an_allowed_check_is_200_with_results_and_headers() {
    let api = api();
    let answer = api.check(ONE).await;
    assert_eq!(answer.status, 200);
    assert_eq!(answer.header("content-type"), Some("application/json"));
    let expected = json!({"allowed": true, "results": [{"policy": "api", "key": "key_123", "allowed": true, "limit": 20,
        "remaining": 19, "retry_after_ms": 0, "reset_after_ms": 500, "degraded": null}]});
    assert_eq!(answer.json(), expected);
    assert_eq!(answer.header("ratelimit-limit"), Some("20"));
    assert_eq!(answer.header("ratelimit-remaining"), Some("19"));
    assert_eq!(answer.header("ratelimit-policy"), Some(r#""api";q=20;w=10"#));
    assert_eq!(answer.header("ratelimit"), Some(r#""api";r=19;t=1;a=19;w=1"#));
    assert_eq!(answer.header("retry-after"), None);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let reset: u64 = answer.header("ratelimit-reset").unwrap().parse().unwrap();
    assert!((now..=now + 2).contains(&reset), "{reset} at {now}");
    assert_eq!(
        api.fake.calls(),
        [format!("check Enforce {:?} None", [onceward_core::limits::CheckItem::new("api", "key_123", 1)])]
    );
    assert!((1_900..=2_000).contains(&api.fake.time_left_ms()));
}

#[tokio::test]
async fn denied_check_is_429_with_results_and_problem_details() {
    let api = api();
    api.fake.set(|script| script.check = Ok(answer(vec![denied()])));
    let answer = api.check(ONE).await;
    answer.assert_problem(429, "rate_limited");
    // Delays are rounded up: to milliseconds in the body, and to seconds in the header.
    assert_eq!(answer.json()["results"][0]["retry_after_ms"], 1_235);
    assert_eq!(answer.json()["results"][0]["reset_after_ms"], 9_001);
    assert_eq!(answer.json()["allowed"], false);
    assert_eq!(answer.json()["retry_after_ms"], 1_235);
    assert_eq!(answer.header("retry-after"), Some("2"));
    assert_eq!(answer.header("ratelimit"), Some(r#""api";r=0;t=2;a=0;w=2"#));
}

#[tokio::test]
async fn retry_after_is_at_least_one_second_and_absent_when_no_wait_helps() {
    let api = api();
    api.fake.set(|script| script.check = Ok(answer(vec![ItemResult { retry_after_us: Some(1), ..denied() }])));
    assert_eq!(api.check(ONE).await.header("retry-after"), Some("1"));
    let blocked = ItemResult { retry_after_us: None, limit: 0, window_us: 0, reset_after_us: 0, ..denied() };
    api.fake.set(|script| script.check = Ok(answer(vec![denied(), blocked])));
    let answer = api.check(TWO).await;
    answer.assert_problem(429, "rate_limited");
    assert_eq!(answer.header("retry-after"), None);
    assert_eq!(answer.json()["results"][1]["retry_after_ms"], Value::Null);
    assert_eq!(answer.header("ratelimit-limit"), Some("0"));
    assert_eq!(answer.header("ratelimit-reset"), None, "a key that is denied by name is never full again");
    assert_eq!(answer.header("ratelimit"), Some(r#""api";r=0;t=2;a=0;w=2, "ip";r=0;a=0"#));
}

#[tokio::test]
async fn huge_retry_delays_are_clamped_for_common_clients() {
    let api = api();
    let wait = |us| ItemResult { retry_after_us: Some(us), reset_after_us: us, ..denied() };
    let year_us = 365 * 86_400 * 1_000_000;
    for (us, retry_after_ms, retry_after) in [
        (year_us, 31_536_000_000_u64, "31536000"),
        (year_us + 1, 31_536_000_001, "31536000"),
        (u64::MAX, 999_999_999_999_999, "31536000"),
    ] {
        api.fake.set(|script| script.check = Ok(answer(vec![wait(us)])));
        let answer = api.check(ONE).await;
        assert_eq!(answer.header("retry-after"), Some(retry_after));
        let body = answer.json();
        assert_eq!(
            (&body["retry_after_ms"], &body["results"][0]["reset_after_ms"]),
            (&json!(retry_after_ms), &json!(retry_after_ms))
        );
        let reset: u64 = answer.header("ratelimit-reset").unwrap().parse().unwrap();
        assert!(reset <= 253_402_300_799, "the year 9999 has passed at {reset}");
    }
}

#[tokio::test]
async fn headers_of_a_429_describe_the_limit_with_the_longest_wait() {
    let api = api();
    let refuses = |us| ItemResult { limit: us, retry_after_us: Some(us), ..denied() };
    let nearer = ItemResult { limit: 100, remaining: 0, reset_after_us: 3_600_000_000, ..allowed() };
    let body = r#"{"checks": [{"policy": "a", "key": "1"}, {"policy": "b", "key": "2"}, {"policy": "b", "key": "3"}, {"policy": "c", "key": "4"}]}"#;
    api.fake.set(|script| script.check = Ok(answer(vec![refuses(5), refuses(7), refuses(6), nearer])));
    let answer = api.check(body).await;
    assert_eq!((answer.status, answer.header("ratelimit-limit")), (429, Some("7")));
    assert_eq!(answer.header("ratelimit-policy"), Some(r#""a";q=5;w=10, "b";q=7;w=10, "c";q=100;w=10"#));
}

#[tokio::test]
async fn shadow_mode_returns_200_with_the_real_decision_in_the_body() {
    let api = api();
    let body = r#"{"checks": [{"policy": "api", "key": "k"}], "mode": "shadow"}"#;
    for check in [Ok(answer(vec![denied()])), Err(CheckError::DeniedUnavailable(answer(vec![denied()])))] {
        api.fake.set(|script| script.check = check);
        let answer = api.check(body).await;
        assert_eq!((answer.status, &answer.json()["allowed"]), (200, &json!(false)));
        assert_eq!(answer.header("content-type"), Some("application/json"));
        assert_eq!(answer.json()["code"], Value::Null);
    }
}

#[tokio::test]
async fn headers_describe_the_policy_nearest_to_its_limit_and_list_each_policy_once() {
    let api = api();
    let nearer = ItemResult { limit: 1_000, remaining: 100, ..allowed() };
    let nearest =
        ItemResult { limit: 1_000_000_000_000, remaining: 1_000, window_us: 1, reset_after_us: u64::MAX, ..allowed() };
    api.fake.set(|script| script.check = Ok(answer(vec![allowed(), nearer, nearest])));
    let body = r#"{"checks": [{"policy": "a", "key": "1"}, {"policy": "a", "key": "2"}, {"policy": "b", "key": "3"}]}"#;
    let answer = api.check(body).await;
    assert_eq!(answer.header("ratelimit-limit"), Some("1000000000000"));
    assert_eq!(answer.header("ratelimit-policy"), Some(r#""a";q=1000;w=10, "b";q=1000000000000;w=1"#));
    // A time that overflows microseconds, and a number of more than 15 digits, are clamped to what a structured field
    // can hold.
    assert_eq!(
        answer.header("ratelimit"),
        Some(r#""a";r=100;t=1;a=100;w=1, "b";r=1000;t=999999999999999;a=1000;w=999999999999999"#)
    );
}

#[tokio::test]
async fn reset_in_delta_format_is_seconds_from_now() {
    let mut settings = Settings::default();
    settings.http.reset_format = ResetFormat::Delta;
    assert_eq!(api_with(&settings).check(ONE).await.header("ratelimit-reset"), Some("1"));
}

#[tokio::test]
async fn degraded_results_name_the_fallback_that_decided() {
    let api = api();
    let mut local = answer(vec![allowed(), allowed()]);
    local.degraded = vec![Some(Degraded::Local), Some(Degraded::Allowed)];
    api.fake.set(|script| script.check = Ok(local));
    let body = api.check(TWO).await.json();
    assert_eq!(
        (&body["results"][0]["degraded"], &body["results"][1]["degraded"]),
        (&json!("local"), &json!("allowed"))
    );

    let mut refused = answer(vec![denied()]);
    refused.degraded = vec![Some(Degraded::Denied)];
    api.fake.set(|script| script.check = Err(CheckError::DeniedUnavailable(refused)));
    let answer = api.check(ONE).await;
    answer.assert_problem(503, "unavailable");
    assert_eq!(answer.json()["results"][0]["degraded"], "denied");
    assert_eq!(answer.header("retry-after"), Some("1"));

    let metrics = api.call("GET", "/metrics", "").await;
    let text = String::from_utf8(metrics.body.to_vec()).unwrap();
    for line in [
        r#"onceward_checks_degraded_total{degraded="local"} 1"#,
        r#"onceward_checks_degraded_total{degraded="denied"} 1"#,
        r#"onceward_checks_total{outcome="allowed"} 1"#,
        r#"onceward_http_requests_total{method="POST",path="/v1/limits/check",class="5xx"} 1"#,
        "onceward_log_fsyncs_total 0",
    ] {
        assert!(text.contains(line), "{line} is missing in\n{text}");
    }
    assert!(text.ends_with("# EOF\n") && text.matches("# EOF").count() == 1);
}

#[tokio::test]
async fn each_check_error_has_its_status_and_code() {
    let api = api();
    let (policy, key) = ("api".to_owned(), "k".to_owned());
    for (refusal, status, code, names) in [
        (LimitRefusal::PolicyNotFound { policy: policy.clone() }, 404, "not_found", "\"api\""),
        (
            LimitRefusal::CostExceedsBurst { policy: policy.clone(), key: key.clone(), cost: 21, burst: 20 },
            400,
            "cost_exceeds_burst",
            "20",
        ),
        (LimitRefusal::RequestIdReused { policy, key, admitted_cost: 3 }, 422, "fingerprint_mismatch", "3"),
    ] {
        api.fake.set(|script| script.check = Err(CheckError::Refused(refusal)));
        let answer = api.check(ONE).await;
        answer.assert_problem(status, code);
        assert!(answer.detail().contains(names), "{}", answer.detail());
    }
}

#[tokio::test]
async fn unavailable_is_503_and_unknown_outcome_is_504_on_every_operation() {
    let api = api();
    for (error, status, code) in [(unavailable(), 503, "unavailable"), (ServiceError::Unknown, 504, "outcome_unknown")]
    {
        api.fake.set(|script| {
            script.check = Err(CheckError::Service(error.clone()));
            script.refund = Err(error.clone());
            script.reset = Err(error.clone());
            script.policies = Err(error.clone());
        });
        for (method, target, body) in [
            ("POST", "/v1/limits/check", ONE),
            ("POST", "/v1/limits/refund", r#"{"policy": "api", "key": "k", "cost": 1, "request_id": "r"}"#),
            ("DELETE", "/v1/limits/api/k", ""),
            ("PUT", "/v1/policies/api", r#"{"rate": "2/s"}"#),
            ("GET", "/v1/policies/api", ""),
            ("GET", "/v1/policies", ""),
            ("DELETE", "/v1/policies/api", ""),
            ("POST", "/v1/cluster/nodes/2/replace", ""),
        ] {
            let answer = api.call(method, target, body.to_owned()).await;
            answer.assert_problem(status, code);
            let wait = (status == 503).then_some("2");
            assert_eq!(answer.header("retry-after"), wait, "{method} {target}");
        }
    }
}

#[tokio::test]
async fn policies_are_created_replaced_read_and_deleted() {
    let api = api();
    let body = r#"{"rate": "2/s", "burst": 20, "overrides": {"vip": {"rate": "5000/15min"}, "bad": "deny"}}"#;
    let created = api.call("PUT", "/v1/policies/api", body).await;
    assert_eq!(created.status, 201);
    let expected = json!({"name": "api", "revision": 7, "algorithm": "token_bucket", "rate": "2/s", "burst": 20,
        "on_unavailable": "local", "timeout_ms": 2000, "exempt": [], "escrow": "auto",
        "overrides": {"vip": {"rate": "5000/15min", "burst": 5000}, "bad": "deny"}});
    assert_eq!(created.json(), expected);
    api.fake.set(|script| script.created = false);
    assert_eq!(api.call("PUT", "/v1/policies/api", body).await.status, 200);
    api.fake.set(|script| script.pending_shards = vec![ShardId(3), ShardId(5)]);
    let stored = api.call("PUT", "/v1/policies/api", body).await;
    assert_eq!((stored.status, &stored.json()["pending_shards"]), (202, &json!([3, 5])));
    let deleted = api.call("DELETE", "/v1/policies/api", "").await;
    assert_eq!((deleted.status, &deleted.json()["pending_shards"]), (202, &json!([3, 5])));
    api.fake.set(|script| script.pending_shards.clear());
    assert_eq!(api.call("DELETE", "/v1/policies/api", "").await.status, 204);

    let read = api.call("GET", "/v1/policies/api", "").await;
    assert_eq!((read.status, &read.json()["exempt"]), (200, &json!(["health", "internal-*"])));
    let again = api.call("PUT", "/v1/policies/api", read.body.to_vec()).await;
    assert_eq!((again.status, again.json()), (200, read.json()), "what was read can be written");
    let elsewhere = api.call("PUT", "/v1/policies/other", read.body.to_vec()).await;
    elsewhere.assert_problem(400, "invalid_request");
    let list = api.call("GET", "/v1/policies", "").await;
    assert_eq!(list.json()["policies"].as_array().map(Vec::len), Some(2));
    api.fake.set(|script| (script.exists, script.limit_reached) = (false, true));
    api.call("GET", "/v1/policies/api", "").await.assert_problem(404, "not_found");
    api.call("DELETE", "/v1/policies/api", "").await.assert_problem(404, "not_found");
    api.call("PUT", "/v1/policies/api?force=true", body).await.assert_problem(413, "too_large");
}

#[tokio::test]
async fn response_for_a_sliding_window_policy_omits_the_burst_field() {
    let stored = api().call("PUT", "/v1/policies/api", r#"{"rate": "2/s", "algorithm": "sliding_window"}"#).await;
    assert_eq!((stored.status, stored.json().get("burst")), (201, None));
}

#[tokio::test]
async fn refund_and_reset_return_the_documented_responses() {
    let api = api();
    let refund = r#"{"policy": "api", "key": "k", "cost": 1, "request_id": "r"}"#;
    let answer = api.call("POST", "/v1/limits/refund", refund).await;
    assert_eq!((answer.status, answer.json()), (200, json!({"credited": 1, "limit": 20, "remaining": 20})));
    for (reply, status, code) in [
        (RefundReply::Forgotten, 404, "not_found"),
        (RefundReply::PolicyNotFound { policy: "api".to_owned() }, 404, "not_found"),
        (RefundReply::CostMismatch { admitted_cost: 2 }, 422, "fingerprint_mismatch"),
    ] {
        api.fake.set(|script| script.refund = Ok(reply));
        api.call("POST", "/v1/limits/refund", refund).await.assert_problem(status, code);
    }
    api.fake.calls();
    assert_eq!(api.call("DELETE", "/v1/limits/api/a%2Fb%20%C3%A4%00", "").await.status, 204);
    assert_eq!(api.fake.calls(), [r#"ResetCommand { policy: "api", key: "a/b ä\0", only_rates: false }"#]);
    api.fake.set(|script| script.reset = Ok(ResetReply::PolicyNotFound { policy: "api".to_owned() }));
    api.call("DELETE", "/v1/limits/api/k", "").await.assert_problem(404, "not_found");
}

#[tokio::test]
async fn cluster_status_includes_state_hashes_on_request() {
    let api = api();
    let body = api.call("GET", "/v1/cluster", "").await.json();
    assert_eq!((&body["cluster_id"], &body["node_id"]), (&json!(format!("{:032x}", 0xabc)), &json!(1)));
    let node = json!({"id": 1, "http_address": "127.0.0.1:4001", "peer_address": "127.0.0.1:4101", "reachable": true,
        "wall_clock_offset_ms": 0, "ready": null, "version": "0.1.0", "max_format": 2, "zone": null, "draining": false});
    assert_eq!(body["nodes"], json!([node]));
    let shard = json!({"id": 0, "leader": 1, "term": 3, "last_log_index": 10, "applied_index": 9, "members": [1],
        "format": 2, "replicas": []});
    assert_eq!(body["shards"], json!([shard]));
    let body = api.call("GET", "/v1/cluster?state_hash=true", "").await.json();
    assert_eq!(body["shards"][0]["state_hash"], json!({"applied_index": 9, "hash": "00ff"}));
    api.call("GET", "/v1/cluster?state_hash=maybe", "").await.assert_problem(400, "invalid_request");

    let replaced = api.call("POST", "/v1/cluster/nodes/2/replace", "").await;
    assert_eq!((replaced.status, replaced.json()), (200, json!({"id": 2, "state": "awaited", "generation": 2})));
    api.fake.set(|script| script.exists = false);
    api.call("POST", "/v1/cluster/nodes/9/replace", "").await.assert_problem(404, "not_found");
    for id in ["0", "x", "-1", "+2", "65536", "%32%20"] {
        let target = format!("/v1/cluster/nodes/{id}/replace");
        api.call("POST", &target, "").await.assert_problem(400, "invalid_request");
    }
}

#[tokio::test]
async fn health_endpoints_reflect_the_nodes_readiness() {
    let api = api();
    assert_eq!(api.call("GET", "/livez", "").await.status, 200);
    assert_eq!(api.call("GET", "/readyz", "").await.status, 200);
    api.fake.set(|script| script.ready = false);
    let answer = api.call("GET", "/readyz", "").await;
    answer.assert_problem(503, "unavailable");
    assert_eq!(answer.json()["waiting_shards"], json!([2]));
    assert_eq!(answer.header("retry-after"), Some("1"));
    assert_eq!(api.call("GET", "/livez", "").await.status, 200);
}

#[tokio::test]
async fn a_stopping_node_is_not_ready() {
    let api = api();
    api.frontends.frontend.stopping.cancel();
    let answer = api.call("GET", "/readyz", "").await;
    answer.assert_problem(503, "unavailable");
    assert!(answer.detail().contains("stopping"));
    assert_eq!(api.check(ONE).await.status, 200);
}

#[tokio::test]
async fn every_response_has_a_request_id_and_echoes_traceparent() {
    let api = api();
    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    for target in ["/livez", "/nowhere", "/v1/cluster?x", "/v1/policies/api"] {
        let request = Request::get(target).header("x-request-id", "req-7").header("traceparent", trace);
        let answer = api.send(request.body("").unwrap()).await;
        assert_eq!(
            (answer.header("x-request-id"), answer.header("traceparent")),
            (Some("req-7"), Some(trace)),
            "{target}"
        );
        let answer = api.call("GET", target, "").await;
        assert_eq!(answer.header("x-request-id").map(str::len), Some(32), "{target}");
        assert_eq!(answer.header("traceparent"), None);
    }
}

#[tokio::test]
async fn timeout_header_can_lower_the_deadline_but_not_raise_it() {
    let api = api();
    let with = |value: &str| {
        let request = Request::post("/v1/limits/check").header("content-type", "application/json");
        request.header("onceward-timeout-ms", value).body(ONE).unwrap()
    };
    assert_eq!(api.send(with("50")).await.status, 200);
    assert!(api.fake.time_left_ms() <= 50);
    for more in ["2000", "2001", "99999999999999999999"] {
        assert_eq!(api.send(with(more)).await.status, 200);
        assert!((1_900..=2_000).contains(&api.fake.time_left_ms()), "{more} is cut to the most");
    }
    for value in ["0", "-1", "+5", "1.5", "", "x", "99999999999999999999x"] {
        api.send(with(value)).await.assert_problem(400, "invalid_request");
    }
}

#[tokio::test]
async fn account_bound_token_can_use_only_its_own_limit_keys() {
    let api = api_with(&with_tokens());
    let refund = r#"{"policy": "api", "key": "KEY", "cost": 1, "request_id": "r"}"#;
    let check = r#"{"checks": [{"policy": "api", "key": "acme"}, {"policy": "api", "key": "KEY"}]}"#;
    for (key, allowed) in [("acme", true), ("acme:x", true), ("acmex", false), ("other", false), ("ac", false)] {
        for (target, body) in [("/v1/limits/check", check), ("/v1/limits/refund", refund)] {
            let answer = call_as(&api, "acme", "POST", target, &body.replace("KEY", key)).await;
            match allowed {
                true => assert_eq!(answer.status, 200, "{target} {key}"),
                false => answer.assert_problem(403, "forbidden"),
            }
        }
    }
    assert_eq!(api.fake.calls().len(), 4);
}

#[tokio::test]
async fn invalid_tokens_are_counted_per_client_behind_a_trusted_proxy() {
    let mut settings = with_tokens();
    settings.http.trusted_proxies = Some(onceward_settings::List(vec!["127.0.0.1".parse::<IpAddr>().unwrap().into()]));
    let api = api_with(&settings);
    let status = async |client: &str, token: &str| {
        let request = Request::get("/v1/policies").header("authorization", format!("Bearer {token}"));
        api.send(request.header("x-forwarded-for", client).body("").unwrap()).await.status
    };
    // The limit refills by one try each second, so a slow machine has to send more guesses.
    let mut guesses = 1;
    while status("192.0.2.1", "a-guessed-token").await == 401 {
        guesses += 1;
    }
    assert!(guesses > 64, "{guesses}");
    assert_eq!(status("192.0.2.1", "service-secret").await, 200);
    // Some of the other addresses may hash to the same counter.
    let mut others = Vec::new();
    for host in 2..10 {
        others.push(status(&format!("192.0.2.{host}"), "a-guessed-token").await);
    }
    assert!(others.iter().filter(|status| **status == 401).count() > 4, "{others:?}");
}

#[tokio::test]
async fn node_without_tokens_rejects_cross_site_browser_requests() {
    let api = api();
    let status = async |method: &str, target: &str, header: (&str, &str)| {
        let request = Request::builder().method(method).uri(target).header(header.0, header.1);
        api.send(request.body("").unwrap()).await.status
    };
    for header in [("host", "evil.example:4001"), ("sec-fetch-site", "cross-site"), ("origin", "https://evil.example")]
    {
        for (method, target) in [
            ("POST", "/v1/cluster/nodes/1/replace"),
            ("GET", "/api/v1/app/a/endpoint/e/secret"),
            ("GET", "/metrics"),
            ("GET", "/openapi.json"),
        ] {
            assert_eq!(status(method, target, header).await, 403, "{method} {target} {header:?}");
        }
        assert_eq!(status("GET", "/livez", header).await, 200);
        assert_eq!(status("GET", "/readyz", header).await, 200);
    }
    assert!(api.fake.calls().is_empty());
}

#[tokio::test]
async fn requests_over_the_in_flight_limit_get_503_except_health_checks() {
    let mut settings = Settings::default();
    settings.http.max_in_flight = 0;
    let api = api_with(&settings);
    let answer = api.check(ONE).await;
    answer.assert_problem(503, "unavailable");
    assert_eq!(answer.header("retry-after"), Some("1"));
    for method in ["GET", "HEAD"] {
        assert_eq!(api.call(method, "/livez", "").await.status, 200);
    }
    assert!(api.fake.calls().is_empty());
}

#[tokio::test]
async fn openapi_describes_every_operation_and_no_other() {
    let api = api();
    let served = api.call("GET", "/openapi.json", "").await;
    let document = served.json();
    assert!(document["openapi"].as_str().unwrap().starts_with("3.1"));
    let (access, audited) = (AccessRequirement::AnyToken, AuditMode::Unaudited);
    let itself = Operation { method: "GET", path: "/openapi.json", access, audited, body_bytes_max: 0 };
    let operations: Vec<_> = api.frontends.routes().operations().chain([itself]).collect();
    for operation in &operations {
        let what = format!("{} {}", operation.method, operation.path);
        let described = &document["paths"][operation.path][operation.method.to_lowercase()];
        let responses = described["responses"].as_object().expect(&what);
        let needed = match operation.access {
            // An empty security requirement means that no token is needed.
            AccessRequirement::Open => json!([{}]),
            AccessRequirement::Either(one, other) => {
                json!([{ "token": [one.as_str()] }, { "token": [other.as_str()] }])
            }
            AccessRequirement::OrSupport(right) => json!([{ "token": [right.as_str()] }, { "token": ["support"] }]),
            AccessRequirement::AnyToken => json!([{ "token": [] }]),
            AccessRequirement::Permission(right)
            | AccessRequirement::Proxy(right)
            | AccessRequirement::Customer(right)
            | AccessRequirement::Unbound(right) => {
                json!([{ "token": [right.as_str()] }])
            }
        };
        assert_eq!(described["security"], needed, "{what}");
        let open = operation.access == AccessRequirement::Open;
        assert_eq!(responses.contains_key("401") && responses.contains_key("403"), !open, "{what}");
        assert_eq!(described["requestBody"].is_object(), responses.contains_key("415"), "{what}");
        for (status, response) in responses {
            let media: Vec<&String> =
                response["content"].as_object().map(|content| content.keys().collect()).unwrap_or_default();
            let is_webhooks = operation.path.starts_with("/api/v1/");
            let of_errors = if is_webhooks { "application/json" } else { "application/problem+json" };
            let is_error = status.starts_with(['4', '5']);
            assert!(!is_error || media == [of_errors], "{what} {status}: {media:?}");
            assert!(is_error || media != ["application/problem+json"], "{what} {status}: {media:?}");
        }
    }
    let check = &document["paths"]["/v1/limits/check"]["post"]["responses"];
    for status in ["200", "429", "503"] {
        assert!(
            check[status]["headers"]["RateLimit"].is_object()
                && check[status]["headers"]["RateLimit-Reset"].is_object()
        );
    }
    let patch = &document["paths"]["/api/v1/app/{app_id}"]["patch"]["requestBody"]["content"]["application/json"];
    assert_eq!(patch["schema"]["$ref"], "#/components/schemas/ApplicationPatch");
    assert_eq!(document["components"]["schemas"]["ApplicationPatch"].get("required"), None);
    assert_eq!(document["components"]["schemas"]["ApplicationIn"]["required"], json!(["name"]));
    let described: usize =
        document["paths"].as_object().unwrap().values().map(|path| path.as_object().unwrap().len()).sum();
    assert_eq!(described, operations.len());
    assert_references_resolve(&document, &document);
}

fn assert_references_resolve(value: &Value, document: &Value) {
    match value {
        Value::Object(members) => {
            if let Some(reference) = members.get("$ref").and_then(Value::as_str) {
                let pointer = reference.strip_prefix('#').unwrap();
                assert!(document.pointer(pointer).is_some(), "{reference}");
            }
            members.values().for_each(|value| assert_references_resolve(value, document));
        }
        Value::Array(values) => values.iter().for_each(|value| assert_references_resolve(value, document)),
        _ => {}
    }
}
