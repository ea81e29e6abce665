//! Tests of who may call a route, and with which methods. Policies and gates have only their required options.

use serde_json::{Value, json};

use super::{
    cluster, run_cases,
    site::{ANN, Case, GateCluster, TestGate, cases, exempt, limited, merged},
    tokens::Signer,
    wire::response,
};
use crate::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_route_admits_only_the_callers_that_it_names() {
    let mut site = GateCluster::start(cluster()).await;
    run_cases(&site, &[all]).await;

    let (signer, route) = (Signer::new("k"), limited("/**", "many", "{claim.org}"));
    let gate = site.gate("restarted", by_jwt(&signer, json!([merged(route, json!({"anonymous": true}))]))).await;
    site.cluster.kill(1);
    site.cluster.start(1);
    site.cluster.wait_ready(1).await;
    until("the gate serves", super::WAIT_MAX, async || gate.send("GET /", &[], "").await.status() == 200).await;
    gate.send("GET /", &[&Signer::new("k").bearer()], "").await.expect_status(401);
}

fn all(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        wrong_token_never_passes_a_route_that_reads_one,
        route_that_verifies_nothing_must_say_so,
        anonymous_callers_are_counted_by_address_under_their_plan,
        one_check_limits_the_claims_from_identify,
        clients_cannot_call_the_identify_url,
        idempotency_leaves_the_limits_on_all_methods,
    ]
}

fn by_jwt(signer: &Signer, routes: Value) -> Value {
    let jwt = json!({"jwks": {"keys": [signer.jwk(json!({}))]}, "audience": "shop"});
    json!({"account": "{claim.sub}", "jwt": jwt, "routes": routes})
}

fn by_identify(gate: &TestGate, routes: Value) -> Value {
    json!({"account": null, "identify": {"url": format!("{}/who", gate.upstream.url)}, "routes": routes})
}

async fn wrong_token_never_passes_a_route_that_reads_one(site: &GateCluster) {
    site.policy("tiered", json!({"rate": "100/s", "plans": {"pro": {"rate": "200/s"}}})).await;
    let (signer, gate) = (Signer::new("k"), site.draft("readers").await);
    let bearer = |claims| format!("authorization: Bearer {}", signer.token(claims));
    let wrong = [bearer(json!({"exp": 1})), Signer::new("k").bearer(), "authorization: Basic YTpi".to_owned()];
    for reader in [
        json!({"limits": [{"policy": "many", "key": "{account}"}]}),
        json!({"limits": [{"policy": "many", "key": "{claim.org}"}]}),
        json!({"limits": [{"policy": "tiered", "key": "{client}", "plan": "{claim.plan}"}]}),
        json!({"idempotency": {}}),
    ] {
        for (anonymous, without_token) in [(false, 401), (true, 200)] {
            let route = merged(json!({"path": "/a", "anonymous": anonymous}), reader.clone());
            gate.settle(by_jwt(&signer, json!([route]))).await;
            let before = gate.upstream.count("/a");
            for token in &wrong {
                assert_eq!(gate.send("POST /a", &[token], "").await.status(), 401, "{route} {token}");
            }
            assert_eq!(gate.upstream.count("/a"), before);
            assert_eq!(gate.send("POST /a", &[], "").await.status(), without_token, "{route}");
            gate.send("POST /a", &[&signer.bearer()], "").await.expect_status(200);
            assert_eq!(gate.stored().await["routes"][0]["anonymous"] == true, anonymous);
        }
    }
    // An idempotency key belongs to an account.
    gate.send("POST /a", &[&gate.key("k")], "").await.expect_status(401);
}

async fn route_that_verifies_nothing_must_say_so(site: &GateCluster) {
    let (signer, gate) = (Signer::new("k"), site.draft("silent").await);
    let (login, rest) = (limited("/login", "many", "{client}"), limited("/**", "many", "{account}"));
    let words = ["routes[0]", "anonymous: true"];
    gate.refuses(by_jwt(&signer, json!([login])), &words).await;
    gate.refuses(by_identify(&gate, json!([login, rest])), &words).await;
    gate.refuses(json!({"account": "{header.x-api-key|hash}", "routes": [login]}), &words).await;
    gate.refuses(merged(by_jwt(&signer, json!([rest])), json!({"account": "{header.x-api-key|hash}"})), &words).await;
    gate.refuses(by_jwt(&signer, json!([merged(login.clone(), json!({"anonymous": "free"}))])), &["anonymous"]).await;

    let login = merged(login, json!({"anonymous": true}));
    gate.settle(by_jwt(&signer, json!([login, exempt("/health"), rest]))).await;
    let expired = format!("authorization: Bearer {}", signer.token(json!({"exp": 1})));
    gate.send("POST /login", &[&expired], "").await.expect_status(200);
    gate.send("POST /other", &[&expired], "").await.expect_status(401);
    assert_eq!(gate.stored().await["routes"][0]["anonymous"], true);
}

async fn anonymous_callers_are_counted_by_address_under_their_plan(site: &GateCluster) {
    let plans = json!({"guest": {"rate": "2/h"}, "pro": {"rate": "9/h"}});
    site.policy("guests", json!({"default": "deny", "plans": plans})).await;
    let gate = site.draft("guests").await;
    let routes = |plan: &str| json!([merged(limited("/a", "guests", "{account}"), json!({"anonymous": plan}))]);
    gate.refuses(by_identify(&gate, routes("gest")), &["anonymous", "gest"]).await;
    gate.settle(by_identify(&gate, routes("guest"))).await;
    for status in [200, 200, 429] {
        gate.send("GET /a", &["onceward-account: forged"], "").await.expect_status(status);
    }
    gate.upstream.last("/a").expect_header("onceward-account", "");
    assert_eq!(gate.explain(json!({"path": "/a", "client": "192.0.2.1"})).await["limits"][0]["key"], "192.0.2.1");
    gate.upstream.answer("/who", response(401, &[], ""));
    gate.send("GET /a", &["authorization: Bearer revoked"], "").await.expect_status(401);
    gate.upstream.answer("/who", response(200, &[], r#"{"account": "ann", "plan": "pro"}"#));
    gate.send("GET /a", &["authorization: Bearer sk-ann"], "").await.expect_header("ratelimit-limit", "9");
}

async fn one_check_limits_the_claims_from_identify(site: &GateCluster) {
    site.policy("teams", json!({"rate": "3/h"})).await;
    site.policy("users", json!({"rate": "2/h"})).await;
    let gate = site.draft("teams").await;
    let limits = json!([{"policy": "users", "key": "{claim.user}"}, {"policy": "teams", "key": "{claim.team.id}"}]);
    gate.settle(by_identify(&gate, json!([{"path": "/a", "limits": limits}, limited("/b", "many", "{account}")])))
        .await;
    let call = async |path: &str, key: &str, claims: Value| {
        gate.upstream.answer("/who", response(200, &[], &json!({"account": key, "claims": claims}).to_string()));
        gate.send(&format!("GET {path}"), &[&format!("authorization: Bearer {key}")], "").await.status()
    };
    for (key, user, status) in
        [("1", "ann", 200), ("2", "ann", 200), ("3", "ann", 429), ("4", "bob", 200), ("4", "bob", 429)]
    {
        assert_eq!(call("/a", key, json!({"user": user, "team": {"id": 7}})).await, status, "{key}");
    }
    gate.send("GET /a", &[], "").await.expect_status(401);
    // Behind a proxy that the node doesn't know, one client's unknown keys would lock all others out.
    gate.upstream.answer("/who", response(401, &[], ""));
    gate.send("GET /a", &["authorization: Bearer unknown", "x-forwarded-for: 192.0.2.1"], "").await.expect_status(503);
    for (key, claims) in [("list", json!(["a"])), ("long", json!({"user": "a".repeat(2000)}))] {
        assert_eq!([call("/a", key, claims.clone()).await, call("/b", key, claims).await], [503, 200]);
    }
}

async fn clients_cannot_call_the_identify_url(site: &GateCluster) {
    let gate = site.draft("oracle").await;
    gate.settle(by_identify(&gate, json!([limited("/**", "many", "{account}")]))).await;
    gate.upstream.answer("/who", response(200, &[], r#"{"account": "ann"}"#));
    for path in ["/who", "/WHO/", "//%77ho", "/who.json", "/index.php/who"] {
        gate.send(&format!("POST {path}"), &["authorization: Bearer sk-ann"], "{}").await.expect_status(404);
    }
    gate.send("PUT /who", &["authorization: Bearer sk-ann"], "{}").await.expect_status(404);
    gate.send("POST /whole", &["authorization: Bearer sk-ann"], "{}").await.expect_status(200);
}

async fn idempotency_leaves_the_limits_on_all_methods(site: &GateCluster) {
    site.policy("hourly", json!({"rate": "1/h"})).await;
    let keyed = json!({"idempotency": {"required": true, "events": ["payment.deleted"]}});
    let routes = [merged(limited("/payments", "hourly", "{account}"), keyed), exempt("/**")];
    let gate = site.gate("methods", json!({"routes": routes})).await;
    for (method, status) in [("GET", 200), ("HEAD", 200), ("PUT", 200), ("DELETE", 200), ("POST", 400), ("PATCH", 400)]
    {
        let (request, account) = (format!("{method} /payments"), format!("x-api-key: {method}"));
        assert_eq!(gate.send(&request, &[&account], "").await.status(), status, "{method}");
        assert_eq!(gate.send(&request, &[&account], "").await.status(), 429, "{method}");
    }

    let routes = [merged(routes[0].clone(), limited("/payments", "many", "{account}"))];
    gate.settle(json!({"routes": routes})).await;
    for (method, is_replayed) in [("GET", false), ("PUT", true), ("POST", true)] {
        let send = async || gate.send(&format!("{method} /payments"), &[ANN, &gate.key(method)], "").await;
        assert_eq!(send().await.text() == send().await.text(), is_replayed, "{method}");
    }
    // A method that needs no key still publishes its event.
    gate.upstream.answer("/payments", response(200, &["onceward-event: payment.deleted"], r#"{"id": 1}"#));
    let account = gate.explain(json!({"path": "/payments", "headers": {"x-api-key": "ann"}})).await["account"].clone();
    gate.api.webhooks("POST", "/app", &json!({"name": "Ann", "uid": account})).await.expect_status(201);
    gate.send("DELETE /payments", &[ANN], "").await.expect_status(200);
    let messages = format!("/api/v1/app/{}/msg", account.as_str().unwrap());
    let is_published = async || gate.api.get(&messages).await.json()["data"][0]["eventType"] == "payment.deleted";
    until("the event is published", super::WAIT_MAX, is_published).await;
}
