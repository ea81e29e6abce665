//! Tests of gates that ask their upstream to identify the caller.

use futures::future::join_all;
use serde_json::{Value, json};

use super::{
    WAIT_MAX, cluster, run_cases,
    site::{Case, GateCluster, TestGate, cases, exempt, limited, merged},
    wire::{HttpMessage, response},
};
use crate::{
    attempts::{attempt, same, strict},
    until,
};

/// Stores a gate with `identify`, and a quota that has the gate's name.
async fn identifying_gate(site: &GateCluster, name: &str, identify: Value) -> TestGate {
    let gate = site.draft(name).await;
    let plans = json!({"pro": {"rate": "5000/month"}});
    gate.api
        .put_policy_until_in_force(name, strict(json!({"algorithm": "calendar", "rate": "1000/month", "plans": plans})))
        .await;
    gate.api.put_until_in_force(&format!("/v1/gates/{name}"), &spec(&gate, identify)).await;
    gate
}

fn spec(gate: &TestGate, identify: Value) -> Value {
    let identify = merged(json!({"url": format!("{}/who", gate.upstream.url)}), identify);
    let routes = [exempt("/health"), limited("/**", &gate.name, "{account}")];
    json!({"hosts": [gate.host()], "upstream": gate.upstream.url, "identify": identify, "routes": routes})
}

fn set_identify_response(gate: &TestGate, status: u16, body: Value) {
    gate.upstream.answer("/who", response(status, &[], &body.to_string()));
}

async fn call(gate: &TestGate, node: usize, key: &str) -> HttpMessage {
    gate.send_to(node, "GET /call", &[&format!("authorization: Bearer {key}"), "onceward-account: forged"], "").await
}

async fn await_status(gate: &TestGate, key: &str, status: u16) {
    until(&format!("{key} gets {status}"), WAIT_MAX, async || call(gate, 1, key).await.status() == status).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gate_identifies_callers_through_the_upstream() {
    let mut site = GateCluster::start(cluster()).await;
    run_cases(&site, &[cases]).await;

    let gate = identifying_gate(&site, "killed", json!({})).await;
    set_identify_response(&gate, 200, json!({"account": "ann"}));
    await_status(&gate, "sk-secret", 200).await;
    set_identify_response(&gate, 500, json!({}));
    site.cluster.kill(1);
    site.cluster.start(1);
    site.cluster.wait_ready(1).await;
    call(&gate, 1, "sk-secret").await.expect_status(503);
    set_identify_response(&gate, 200, json!({"account": "ann"}));
    await_status(&gate, "sk-secret", 200).await;
    let found = std::process::Command::new("grep").args(["-rl", "sk-secret"]).arg(site.cluster.dir()).output().unwrap();
    assert_eq!(found.status.code(), Some(1), "neither the data nor a log has an API key: {found:?}");
}

fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        all_api_keys_of_a_customer_share_usage_and_plan,
        revoked_api_key_stops_working_and_an_identify_outage_blocks_only_uncached_keys,
        concurrent_cache_misses_make_one_identify_call,
        unknown_api_keys_are_rate_limited_before_the_identify_call,
        valid_api_keys_do_not_count_toward_unknown_rate,
        plan_upgrade_lifts_a_refusal_at_once,
        invalid_identify_settings_are_rejected,
    ]
}

async fn all_api_keys_of_a_customer_share_usage_and_plan(site: &GateCluster) {
    attempt("rotation", &site.cluster.apis(), async |number| {
        let gate = identifying_gate(site, &format!("rotate-{number}"), json!({})).await;
        set_identify_response(&gate, 200, json!({"account": "Zoë", "plan": "pro"}));
        for (node, key, left) in [(1, "sk-old", "4999"), (1, " sk-old", "4998"), (2, "sk-new", "4997")] {
            same(call(&gate, node, key).await.header("ratelimit-remaining").as_str(), left)?;
        }
        let asked: Vec<_> = gate.upstream.requests("/who").iter().map(HttpMessage::json).collect();
        same(asked, vec![json!({"credential": "sk-old"}), json!({"credential": "sk-new"})])?;
        gate.upstream.last("/call").expect_header("onceward-account", "Zoë");
        gate.send("GET /health", &["onceward-account: forged"], "").await.expect_status(200);
        gate.upstream.last("/health").expect_header("onceward-account", "");
        gate.send("GET /call", &[], "").await.expect_status(401);

        // Cached identities are not shared with another gate, or with this one after its URL changes.
        let other = identifying_gate(site, &format!("rotate-other-{number}"), json!({})).await;
        set_identify_response(&other, 401, json!({}));
        same(call(&other, 1, "sk-old").await.status(), 401)?;
        let moved = spec(&gate, json!({"url": format!("{}/who", other.upstream.url)}));
        gate.api.put_until_in_force(&format!("/v1/gates/{}", gate.name), &moved).await;
        same(call(&gate, 1, "sk-old").await.status(), 401)
    })
    .await;
}

async fn revoked_api_key_stops_working_and_an_identify_outage_blocks_only_uncached_keys(site: &GateCluster) {
    let gate = identifying_gate(site, "revoke", json!({"cache_ms": 100})).await;
    set_identify_response(&gate, 200, json!({"account": "ann"}));
    await_status(&gate, "sk-ann", 200).await;
    for status in [401, 404] {
        set_identify_response(&gate, status, json!({}));
        await_status(&gate, "sk-ann", 401).await;
        set_identify_response(&gate, 200, json!({"account": "ann"}));
        await_status(&gate, "sk-ann", 200).await;
    }

    for (status, body) in [(500, json!({})), (200, json!({"id": "ann"})), (405, json!({}))] {
        set_identify_response(&gate, status, body);
        let asked = gate.upstream.count("/who");
        until("the answer is too old", WAIT_MAX, async || {
            let answer = call(&gate, 1, "sk-ann").await;
            assert!(!answer.text().contains("API key"), "{answer:?}");
            answer.status() == 200 && gate.upstream.count("/who") > asked + 1
        })
        .await;
        call(&gate, 1, "sk-new").await.expect_problem(503, "unavailable");
    }
    site.wait_warning(&["identify gives no answer", "it answers 500"]).await;
    gate.api.put_until_in_force("/v1/gates/revoke", &spec(&gate, json!({"cache_ms": 100, "outage_ms": 0}))).await;
    for _ in 0..2 {
        await_status(&gate, "sk-ann", 503).await;
    }
}

async fn concurrent_cache_misses_make_one_identify_call(site: &GateCluster) {
    attempt("one call", &site.cluster.apis(), async |number| {
        let gate = identifying_gate(site, &format!("misses-{number}"), json!({})).await;
        gate.upstream.hold("/who");
        let open = async || gate.open(1, "GET /call", &["authorization: Bearer sk-ann"], "").await;
        let (first, mut api) = (open().await, gate.upstream.held().await);
        let clients = join_all((0..20).map(|_| open())).await;
        // The client that caused the call disconnects.
        drop(first);
        gate.send("GET /health", &[], "").await;
        api.write(&response(200, &["connection: close"], r#"{"account": "ann"}"#)).await;
        for mut client in clients {
            same(client.message().await.unwrap().status(), 200)?;
        }
        same(gate.upstream.count("/who"), 1)
    })
    .await;
}

async fn unknown_api_keys_are_rate_limited_before_the_identify_call(site: &GateCluster) {
    let gate = identifying_gate(site, "guess", json!({"unknown_rate": "20/d"})).await;
    set_identify_response(&gate, 200, json!({"account": "ann"}));
    for key in 0..25 {
        await_status(&gate, &format!("sk-real-{key}"), 200).await;
    }
    set_identify_response(&gate, 401, json!({}));
    let asked = gate.upstream.count("/who");
    let guesses = (0..300).map(async |key| call(&gate, key % 3 + 1, &format!("sk-{key}")).await.status());
    let statuses = join_all(guesses).await;
    assert!(statuses.contains(&429) && statuses.iter().all(|status| [401, 429, 503].contains(status)), "{statuses:?}");
    assert!((1..=20).contains(&(gate.upstream.count("/who") - asked)));
    await_status(&gate, "sk-real-0", 200).await;

    let gate = identifying_gate(site, "broken", json!({"unknown_rate": "5/d"})).await;
    set_identify_response(&gate, 422, json!({}));
    for _ in 0..20 {
        assert_eq!(call(&gate, 1, "sk-real").await.status(), 503, "one key is one guess");
    }
    assert!(gate.upstream.count("/who") < 20);

    let gate = identifying_gate(site, "malformed", json!({"unknown_rate": "5/d"})).await;
    set_identify_response(&gate, 422, json!({}));
    for key in 0..20 {
        call(&gate, 1, &format!("sk-{key}")).await;
    }
    assert!((1..=5).contains(&gate.upstream.count("/who")), "keys that the API can't read are guesses too");
}

async fn valid_api_keys_do_not_count_toward_unknown_rate(site: &GateCluster) {
    attempt("real keys", &site.cluster.apis(), async |number| {
        let gate = identifying_gate(site, &format!("real-{number}"), json!({"unknown_rate": "20/d"})).await;
        for status in [503, 200] {
            set_identify_response(&gate, status, json!({"account": "ann"}));
            let calls = (0..60).map(async |key| call(&gate, key % 3 + 1, &format!("sk-{key}")).await.status());
            same(join_all(calls).await, vec![status; 60])?;
        }
        Ok(())
    })
    .await;
}

async fn plan_upgrade_lifts_a_refusal_at_once(site: &GateCluster) {
    attempt("an upgrade", &site.cluster.apis(), async |number| {
        let gate = identifying_gate(site, &format!("upgrade-{number}"), json!({})).await;
        let quota = json!({"algorithm": "calendar", "rate": "1/month", "plans": {"pro": {"rate": "2/month"}}});
        gate.api.put_policy_until_in_force(&gate.name, strict(quota)).await;
        for plan in ["free", "pro"] {
            set_identify_response(&gate, 200, json!({"account": "ann", "plan": plan}));
            same(call(&gate, 1, "sk-ann").await.status(), 200)?;
        }
        let began = std::time::Instant::now();
        for _ in 0..30 {
            same(call(&gate, 1, "sk-ann").await.status(), 429)?;
        }
        assert!(gate.upstream.count("/who") as u64 <= 3 + began.elapsed().as_secs());
        Ok(())
    })
    .await;
}

async fn invalid_identify_settings_are_rejected(site: &GateCluster) {
    let gate = identifying_gate(site, "wrong", json!({})).await;
    assert_eq!(gate.stored().await["identify"]["cache_ms"], 60_000);
    for (spec, words) in [
        (spec(&gate, json!({"url": "http://127.0.0.2:9/who"})), "gates.upstreams"),
        (spec(&gate, json!({"url": "/who"})), "must be a URL"),
        (spec(&gate, json!({"credential": "{header.x-api-key|hash}"})), "without hash"),
        (spec(&gate, json!({"cache_ms": 0})), "identify.cache_ms"),
        (spec(&gate, json!({"unknown_rate": "often"})), "identify.unknown_rate"),
        (merged(spec(&gate, json!({})), json!({"account": "{header.x-user}"})), "must be left out"),
        (merged(spec(&gate, json!({})), json!({"routes": [exempt("/**")]})), "is never asked"),
    ] {
        let answer = gate.put_exactly(&spec).await;
        assert!(answer.status == 400 && answer.body.contains(words), "{spec}: {answer:?}");
    }
}
