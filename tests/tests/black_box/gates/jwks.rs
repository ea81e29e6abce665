//! Key sets that a gate fetches from a URL.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    WAIT_MAX,
    site::{Case, GateCluster, TestGate, cases},
    tokens::{Signer, by_token, unusable_keys},
    upstream::{Ca, Upstream, dead},
    wire::response,
};
use crate::until;

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        cached_jwk_does_not_wait_for_the_fetch_of_a_new_one,
        failed_jwks_fetch_is_not_reported_as_an_invalid_token,
        jwks_fetch_sends_a_user_agent_and_skips_unusable_keys,
        a_fetch_follows_five_redirects_to_allowed_servers,
        a_fetch_trusts_the_private_ca,
    ]
}

fn key_set(keys: &[Value]) -> String {
    response(200, &["content-type: application/json", "connection: close"], &json!({"keys": keys}).to_string())
}

/// Stores a gate that fetches its keys from `/keys` of this server.
async fn gate(site: &GateCluster, name: &str, server: &str) -> TestGate {
    site.gate(name, by_token(json!({"jwks_url": format!("{server}/keys")}))).await
}

async fn cached_jwk_does_not_wait_for_the_fetch_of_a_new_one(site: &GateCluster) {
    let (provider, old, new) = (Upstream::start().await, Signer::new("old"), Signer::new("new"));
    let (began, known, unknown) = (Instant::now(), old.bearer(), new.bearer());
    provider.answer("/keys", key_set(&[old.jwk(json!({}))]));
    let gate = gate(site, "rotation", &provider.url).await;
    gate.send("GET /", &[&known], "").await.expect_status(200);
    provider.hold("/keys");
    // The new key can arrive only by a fetch that stayed open during a whole request with the old key. If a fetch times
    // out on a slow machine, the loop uses the next one.
    let provide = async {
        loop {
            let mut fetch = provider.held().await;
            assert!(began.elapsed() >= Duration::from_secs(10), "an unknown key id has caused a fetch too early");
            gate.send("GET /", &[&known], "").await.expect_status(200);
            fetch.write(&key_set(&[new.jwk(json!({})), old.jwk(json!({}))])).await;
        }
    };
    let ask = until("the new key counts", WAIT_MAX, async || {
        sleep(Duration::from_millis(200)).await;
        gate.send("GET /", &[&unknown], "").await.status() == 200
    });
    tokio::select! {
        () = provide => {}
        () = ask => {}
    }
}

async fn failed_jwks_fetch_is_not_reported_as_an_invalid_token(site: &GateCluster) {
    let (provider, signer) = (Upstream::start().await, Signer::new("k"));
    let (began, bearer) = (Instant::now(), signer.bearer());
    provider.answer("/keys", response(500, &["connection: close"], ""));
    let failing = gate(site, "failing", &provider.url).await;
    let url = dead();
    let page = Upstream::start().await;
    page.answer("/keys", response(200, &[], "<html>Sign in</html>"));
    for gate in [&failing, &gate(site, "refusing", &url).await, &gate(site, "no-json", &page.url).await] {
        for answer in [gate.send("GET /", &[&bearer], "").await, gate.forward_auth("nginx", "GET /", &[&bearer]).await]
        {
            assert_ne!(answer.expect_problem(503, "unavailable").header("retry-after"), "");
        }
        // These responses don't depend on the keys.
        gate.send("GET /", &[], "").await.expect_status(401);
        gate.send("GET /", &["authorization: Bearer no-token"], "").await.expect_status(401);
        gate.send("GET /health", &[&bearer], "").await.expect_status(200);
    }
    site.wait_warning(&[url.strip_prefix("http://").unwrap(), "Connection refused"]).await;
    for _ in 0..20 {
        failing.send("GET /", &[&bearer], "").await.expect_status(503);
    }
    assert!(provider.count("/keys") as u64 <= began.elapsed().as_secs() + 1, "at most one fetch a second");

    provider.answer("/keys", key_set(&[signer.jwk(json!({}))]));
    until("the keys are fetched again", WAIT_MAX, async || failing.send("GET /", &[&bearer], "").await.status() == 200)
        .await;
    failing.send("GET /", &[&Signer::new("unknown").bearer()], "").await.expect_status(401);
}

async fn jwks_fetch_sends_a_user_agent_and_skips_unusable_keys(site: &GateCluster) {
    let (provider, signing, encrypting) = (Upstream::start().await, Signer::new("k"), Signer::new("k"));
    let own = vec![encrypting.jwk(json!({"use": "enc"})), signing.jwk(json!({}))];
    provider.answer("/keys", key_set(&[unusable_keys(), own].concat()));
    let gate = gate(site, "mixed", &provider.url).await;
    gate.send("GET /", &[&signing.bearer()], "").await.expect_status(200);
    gate.send("GET /", &[&encrypting.bearer()], "").await.expect_status(401);
    provider.last("/keys").expect_header("user-agent", concat!("onceward/", env!("CARGO_PKG_VERSION")));
}

async fn a_fetch_follows_five_redirects_to_allowed_servers(site: &GateCluster) {
    let signer = Signer::new("k");
    let (allowed, forbidden) = (Upstream::start().await, Upstream::start_on("127.0.0.2", None).await);
    for (name, redirects, end, status) in
        [("five", 5, &allowed, 200), ("six", 6, &allowed, 503), ("away", 1, &forbidden, 503)]
    {
        let (provider, end_path) = (Upstream::start().await, format!("/{name}"));
        end.answer(&end_path, key_set(&[signer.jwk(json!({}))]));
        let mut path = "/keys".to_owned();
        for (number, code) in (1..=redirects).zip([301, 302, 303, 307, 308, 302]) {
            let next =
                if number == redirects { format!("{}{end_path}", end.url) } else { format!("/moved?n={number}") };
            provider.answer(&path, response(code, &[&format!("location: {next}")], "moved"));
            path = next;
        }
        let answer = gate(site, name, &provider.url).await.send("GET /", &[&signer.bearer()], "").await;
        assert_eq!((answer.status(), end.count(&end_path) > 0), (status, status == 200), "{name}: {answer:?}");
    }
}

async fn a_fetch_trusts_the_private_ca(site: &GateCluster) {
    let signer = Signer::new("k");
    for (name, ca, status) in [("trusted", &site.ca, 200), ("untrusted", &Ca::new("unknown"), 503)] {
        let provider = Upstream::with_tls(ca.certify("127.0.0.1")).await;
        provider.answer("/keys", key_set(&[signer.jwk(json!({}))]));
        gate(site, name, &provider.url).await.send("GET /", &[&signer.bearer()], "").await.expect_status(status);
        if status == 503 {
            site.wait_warning(&[provider.url.strip_prefix("https://").unwrap(), "UnknownIssuer"]).await;
        }
    }
}
