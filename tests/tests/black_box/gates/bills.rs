//! Tests of what a gate bills under a quota that has only its required options.

use serde_json::{Value, json};

use super::{
    WAIT_MAX, cluster,
    paid::used,
    run_cases,
    site::{ANN, Case, GateCluster, TestGate, cases, limited, limited_by_part, merged},
    tokens::Signer,
    wire::response,
};
use crate::{command, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gate_bills_what_the_upstream_has_done() {
    run_cases(&GateCluster::start(cluster()).await, &[all]).await;
}

fn all(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        only_calls_that_ran_cost_a_plain_quota,
        failure_without_usage_costs_nothing,
        long_prompt_is_streamed_and_reserves_its_estimate_or_the_maximum,
        late_estimate_neither_refuses_a_call_nor_changes_its_bill,
        background_call_is_refused_at_any_length,
        quota_keeps_thirteen_months_and_never_fewer_by_omission,
        retry_id_counts_only_under_a_quota,
        request_without_a_part_of_a_quotas_key_bills_no_stranger,
        key_that_is_made_of_an_address_leaves_no_invoice,
        invented_keys_and_failures_leave_no_invoice,
        completed_key_is_replayed_whatever_quotas_and_slots_say,
        cost_that_never_fits_is_a_refusal,
    ]
}

fn quota(rate: &str) -> Value {
    json!({"algorithm": "calendar", "rate": rate})
}

/// Stores a gate with one route, and a quota of the same name for the key `ann`.
async fn billed_gate(site: &GateCluster, name: &str, limit: Value, route: Value) -> TestGate {
    site.cluster.api(1).put_policy_until_in_force(name, quota("1000000/month")).await;
    let limits = [merged(json!({"policy": name, "key": "ann"}), limit)];
    let gate = site.draft(name).await;
    gate.settle(json!({"routes": [merged(json!({"path": "/**", "limits": limits}), route)]})).await;
    gate
}

fn by_usage() -> Value {
    json!({"cost": 4000, "settle": "openai", "estimate": {"from": ["{body.max_tokens}"], "max": 128_000}})
}

async fn usage(gate: &TestGate) -> Value {
    gate.api.get(&format!("/v1/limits/{}/ann", gate.name)).await.expect_status(200).json()
}

async fn bill(gate: &TestGate) -> Value {
    until("all calls are settled", WAIT_MAX, async || usage(gate).await["reserved"] == 0).await;
    usage(gate).await["used"].clone()
}

/// Returns a request with a photo that is too long to buffer, between two lists of members.
fn long_prompt(before: &str, after: &str) -> String {
    format!(r#"{{{before}"messages": [{{"max_tokens": 1, "image": "{}"}}]{after}}}"#, "A".repeat(1_100_000))
}

async fn only_calls_that_ran_cost_a_plain_quota(site: &GateCluster) {
    let gate = billed_gate(site, "plain", json!({}), json!({"idempotency": {"required": true}})).await;
    for (body, status) in [("a", 200), ("a", 200), ("a", 200), ("b", 422)] {
        gate.send("POST /pay", &[ANN, &gate.key("k")], body).await.expect_status(status);
    }
    gate.send("POST /pay", &[ANN], "").await.expect_status(400);
    assert_eq!((bill(&gate).await, gate.upstream.count("/pay")), (json!(1), 1));
    // Middleware behind the gate replays and refuses too. The handler's own error counts.
    for (status, header, total) in [(200, "idempotent-replayed: true", 1), (429, "retry-after: 1", 1), (404, "a: b", 2)]
    {
        gate.upstream.answer("/behind", response(status, &[header], ""));
        gate.send("GET /behind", &[ANN], "").await.expect_status(status);
        assert_eq!(bill(&gate).await, total, "{status}");
    }
}

async fn failure_without_usage_costs_nothing(site: &GateCluster) {
    for source in ["openai", "anthropic", "gemini", "header"] {
        let name = format!("failed-{source}");
        let gate = billed_gate(site, &name, json!({"cost": 4000, "settle": source}), json!({})).await;
        for (status, body) in [(400, r#"{"error": {"message": "no"}}"#), (503, "<h1>Down</h1>"), (307, "")] {
            gate.upstream.answer("/call", response(status, &[], body));
            gate.send("POST /call", &[], "{}").await.expect_status(status);
        }
        assert_eq!(bill(&gate).await, 0, "{source}");
        gate.upstream.answer("/call", response(200, &[], "{}"));
        gate.send("POST /call", &[], "{}").await.expect_status(200);
        assert_eq!(bill(&gate).await, 4000, "{source}");
    }
}

async fn long_prompt_is_streamed_and_reserves_its_estimate_or_the_maximum(site: &GateCluster) {
    let gate = billed_gate(site, "photos", by_usage(), json!({})).await;
    gate.upstream.hold("/v1/chat/completions");
    for (before, after, reserved) in [(r#""max_tokens": 50, "#, "", 50), ("", r#", "max_tokens": 50"#, 128_000)] {
        let prompt = long_prompt(before, after);
        let mut client = gate.open(1, "POST /v1/chat/completions", &[], &prompt).await;
        let mut api = gate.upstream.held().await;
        assert_eq!(usage(&gate).await["reserved"], reserved);
        api.write(&response(200, &["connection: close"], &used(7))).await;
        client.message().await.unwrap().expect_status(200);
        let got = gate.upstream.last("/v1/chat/completions").expect_header("transfer-encoding", "");
        assert!(got.json() == serde_json::from_str::<Value>(&prompt).unwrap());
        bill(&gate).await;
    }
    assert_eq!(bill(&gate).await, 14);
}

async fn late_estimate_neither_refuses_a_call_nor_changes_its_bill(site: &GateCluster) {
    let gate = billed_gate(site, "late", by_usage(), json!({"read_on_ms": 0})).await;
    gate.upstream.hold("/call");
    for (allowance, reserved, total) in [("1000000/month", 128_000, 9000), ("100000/month", 4000, 18_000)] {
        gate.api.put_policy_until_in_force("late", quota(allowance)).await;
        let client = gate.open(1, "POST /call", &[], &long_prompt("", r#", "max_tokens": 9000"#)).await;
        let _api = gate.upstream.held().await;
        assert_eq!(usage(&gate).await["reserved"], reserved);
        gate.upstream.answer("/other", response(200, &[], &used(0)));
        gate.send("POST /other", &[], "{}").await.expect_status(200);
        drop(client);
        assert_eq!(bill(&gate).await, total);
    }
}

async fn background_call_is_refused_at_any_length(site: &GateCluster) {
    let gate = billed_gate(site, "background", by_usage(), json!({})).await;
    let flag = r#""background": true"#;
    for body in [format!("{{{flag}}}"), long_prompt(&format!("{flag}, "), ""), long_prompt("", &format!(", {flag}"))] {
        assert!(gate.send("POST /v1/responses", &[], &body).await.expect_status(400).text().contains("background"));
    }
    assert_eq!((bill(&gate).await, gate.upstream.count("/v1/responses")), (json!(0), 0));
    let gate = billed_gate(site, "allowed", merged(by_usage(), json!({"background": true})), json!({})).await;
    gate.send("POST /v1/responses", &[], &format!("{{{flag}}}")).await.expect_status(200);
}

async fn quota_keeps_thirteen_months_and_never_fewer_by_omission(site: &GateCluster) {
    let api = site.cluster.api(1);
    for (rate, given, kept) in [
        ("5/month", None, 13),
        ("5/month", Some(24), 24),
        ("6/month", None, 24),
        ("5/week", None, 57),
        ("5/day", None, 397),
        ("5/month", Some(0), 0),
        ("5/month", None, 13),
    ] {
        api.put_policy_until_in_force("kept", merged(quota(rate), json!({"keep_periods": given}))).await;
        let stored = api.get("/v1/policies/kept").await.json();
        assert_eq!((&stored["keep_periods"], &stored["timeout_ms"]), (&json!(kept), &json!(2000)), "{rate}");
        assert_eq!(api.put_policy("kept", stored).await.json()["keep_periods"], kept);
    }
    for (change, kept) in [
        ("5/day", 397),
        ("--keep-periods=0", 0),
        ("6/day", 0),
        ("--plan=free=0/day", 397),
        ("--remove-plan=free", 397),
        ("--keep-periods=0", 0),
        ("--overage=5", 397),
    ] {
        assert_eq!(command(&site.cluster, 1, &["policy", "set", "kept", change]).0, 0);
        assert_eq!(api.get("/v1/policies/kept").await.json()["keep_periods"], kept, "{change}");
    }
    for billed in [json!({"overage": 1}), json!({"notify_below": 1}), json!({"rate": "0/day"})] {
        api.put_policy("kept", merged(merged(quota("5/day"), json!({"keep_periods": 0})), billed))
            .await
            .expect_status(400);
    }
}

async fn retry_id_counts_only_under_a_quota(site: &GateCluster) {
    for (name, policy, remaining, on_unavailable) in [
        ("retried-quota", quota("10/month"), 9, json!("deny")),
        ("retried-rate", json!({"rate": "10/day"}), 8, Value::Null),
        ("retried-open", json!({"rate": "10/day", "on_unavailable": "allow"}), 8, json!("allow")),
    ] {
        site.cluster.api(1).put_policy_until_in_force(name, policy).await;
        let check = json!({"checks": [{"policy": name, "key": "ann"}], "retry_id": "r1"});
        site.cluster.api(2).try_check(&check).await.unwrap().expect_status(200);
        let result = site.cluster.api(1).try_check(&check).await.unwrap().json()["results"][0].clone();
        assert_eq!((&result["remaining"], &result["on_unavailable"]), (&json!(remaining), &on_unavailable), "{name}");
        site.cluster.api(1).try_check(&merged(check, json!({"request_id": "r1"}))).await.unwrap().expect_status(400);
    }
}

/// Returns the keys on this month's invoices.
fn invoiced(site: &GateCluster, gate: &TestGate) -> Vec<String> {
    let month = jiff::Timestamp::now().strftime("%Y-%m").to_string();
    let (_, csv) = command(&site.cluster, 1, &["limit", "export", &gate.name, "--period", &month]);
    csv.lines()
        .skip(1)
        .take_while(|line| !line.starts_with("exported"))
        .map(|line| line.split(',').next().unwrap().to_owned())
        .collect()
}

async fn request_without_a_part_of_a_quotas_key_bills_no_stranger(site: &GateCluster) {
    site.cluster.api(1).put_policy_until_in_force("parts", quota("100/month")).await;
    let (signer, gate) = (Signer::new("k"), site.draft("parts").await);
    let jwt = json!({"jwks": {"keys": [signer.jwk(json!({}))]}, "audience": "shop"});
    for (part, refusal) in [("claim.org", 403), ("header.x-org", 400), ("query.org", 400), ("body.org", 400)] {
        for (anonymous, status) in [(false, refusal), (true, 200)] {
            let limits = [("many", "account"), ("many", "client"), ("parts", part)]
                .map(|(policy, part)| json!({"policy": policy, "key": format!("{{{part}}}")}));
            let routes =
                [json!({"path": "/a", "limits": limits, "anonymous": anonymous}), limited("/**", "many", "{account}")];
            gate.settle(json!({"account": "{claim.sub}", "jwt": jwt, "routes": routes})).await;
            for request in ["POST /a", "POST /a.json"] {
                let answer = gate.send(request, &[&signer.bearer()], "{}").await;
                assert_eq!((answer.status(), answer.text().contains(part)), (status, !anonymous), "{request} {part}");
            }
        }
    }
    for (anonymous, status) in [(false, 400), (true, 200)] {
        let route = merged(limited_by_part("/**", "parts", "{header.x-org}"), json!({"anonymous": anonymous}));
        gate.settle(json!({"routes": [route]})).await;
        gate.send("GET /", &[], "").await.expect_status(status);
        gate.send("GET /", &["x-org: acme"], "").await.expect_status(200);
        assert_eq!(gate.stored().await["routes"][0]["anonymous"] == true, anonymous);
    }
    assert_eq!(invoiced(site, &gate), ["acme"]);
}

async fn key_that_is_made_of_an_address_leaves_no_invoice(site: &GateCluster) {
    site.cluster.api(1).put_policy_until_in_force("visitors", quota("1/month")).await;
    let gate = site.draft("visitors").await;
    let signer = Signer::new("k");
    let jwt = json!({"jwks": {"keys": [signer.jwk(json!({}))]}, "audience": "shop"});
    let (visitor, customer) = (&[][..], &["x-org: acme"][..]);
    for (key, headers) in [
        ("ip-{client}", visitor),
        ("{client|hash}", visitor),
        ("{account}:{header.host}", visitor),
        ("{header.x-org}:{method}", visitor),
        ("{header.x-org}:{method}", customer),
        ("{header.x-org}@{client}", customer),
        ("{header.x-org}/{query.model}", customer),
    ] {
        let route = merged(limited_by_part("/**", "visitors", key), json!({"anonymous": true}));
        let caller = if key.contains("account") { json!({"account": "{claim.sub}", "jwt": jwt}) } else { json!({}) };
        gate.settle(merged(caller, json!({"routes": [route]}))).await;
        gate.send("GET /", headers, "").await.expect_status(200);
        gate.send("GET /", headers, "").await.expect_status(429);
    }
    for (key, anonymous) in [("shop:192.0.2.1", true), ("shop:ann", false)] {
        let check = json!({"checks": [{"policy": "visitors", "key": key, "anonymous": anonymous}]});
        gate.api.try_check(&check).await.unwrap().expect_status(200);
    }
    let mut lines = invoiced(site, &gate);
    lines.sort();
    assert_eq!(lines, ["acme/127.0.0.1", "acme:GET", "acme@127.0.0.1", "shop:ann"]);
}

async fn invented_keys_and_failures_leave_no_invoice(site: &GateCluster) {
    site.cluster.api(1).put_policy_until_in_force("strangers", quota("100/month")).await;
    let gate = site.draft("strangers").await;
    let mut listing = limited_by_part("/listed", "strangers", "{header.x-org}");
    listing["limits"][0]["counts"] = json!([401]);
    gate.settle(json!({"routes": [listing, limited_by_part("/**", "strangers", "{header.x-org}")]})).await;
    for (path, status) in [("401", 401), ("429", 429), ("500", 500), ("503", 503), ("404", 404), ("listed", 401)] {
        gate.upstream.answer(&format!("/{path}"), response(status, &[], "{}"));
        gate.send(&format!("GET /{path}"), &[&format!("x-org: {path}")], "").await.expect_status(status);
    }
    until("only work is billed", WAIT_MAX, async || invoiced(site, &gate) == ["404", "listed"]).await;
}

async fn completed_key_is_replayed_whatever_quotas_and_slots_say(site: &GateCluster) {
    let api = site.cluster.api(1);
    api.put_policy_until_in_force("replays", json!({"rate": "5/day"})).await;
    api.put_policy_until_in_force("last-unit", quota("1/month")).await;
    api.put_policy_until_in_force("last-credit", quota("0/month")).await;
    api.put_policy_until_in_force("one-slot", json!({"algorithm": "concurrency", "limit": 1})).await;
    assert_eq!(command(&site.cluster, 1, &["limit", "credit", "last-credit", "ann", "1", "--id", "a"]).0, 0);
    for policy in ["last-unit", "last-credit", "one-slot"] {
        let gate = site.draft(policy).await;
        let limits = [json!({"policy": policy, "key": "ann"}), json!({"policy": "replays", "key": policy})];
        gate.settle(json!({"routes": [{"path": "/**", "limits": limits, "idempotency": {}}]})).await;
        let pay = async |key, body| gate.send("POST /", &[ANN, &gate.key(key)], body).await;
        pay("a", "1").await.expect_status(200);
        gate.upstream.hold("/slow");
        let _slow = match policy {
            "one-slot" => Some((gate.open(1, "POST /slow", &[ANN], "").await, gate.upstream.held().await)),
            _ => None,
        };
        pay("b", "1").await.expect_status(429);
        assert_eq!(pay("a", "1").await.expect_status(200).header("idempotent-replayed"), "true", "{policy}");
        pay("a", "2").await.expect_status(422);
        // A rate still counts replays.
        for _ in 0..2 {
            pay("a", "1").await;
        }
        assert_eq!(pay("a", "1").await.expect_status(429).json()["reason"], "rate");
        assert_eq!(gate.upstream.count("/"), 1);
    }
}

async fn cost_that_never_fits_is_a_refusal(site: &GateCluster) {
    let plans = json!({"pro": {"rate": "99999/min"}});
    for (name, policy) in
        [("no-plans", json!({"rate": "10000/min"})), ("plans", json!({"rate": "10000/min", "plans": plans}))]
    {
        site.cluster.api(1).put_policy_until_in_force(name, policy).await;
        let gate = site.draft(&format!("large-{name}")).await;
        gate.settle(
            json!({"routes": [{"path": "/**", "limits": [merged(json!({"policy": name, "key": "ann"}), by_usage())]}]}),
        )
        .await;
        let refusal = gate.send("POST /", &[], r#"{"max_tokens": 16000}"#).await.expect_status(429);
        assert_eq!([refusal.header("retry-after"), refusal.header("x-should-retry")], ["", "false"]);
        assert!(refusal.text().contains("asking again does not help"));
        until("it is listed", WAIT_MAX, async || command(&site.cluster, 1, &["limit", "refused"]).1.contains(name))
            .await;
    }
}
