//! Regression tests for bugs that users of other proxies have reported with unusual clients, upstreams and identity
//! providers. Each case names the GitHub issue.

use serde_json::json;
use tokio::net::TcpListener;

use super::{
    site::{ANN, Case, GateCluster, cases, exempt, keyed, limited_by_part},
    tokens::{Signer, by_token},
    upstream::Upstream,
    wire::{RawConnection, response},
};
use crate::fixed;

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        h2c_upgrade_offer_is_ignored_on_an_idempotent_request,
        ntlm_or_negotiate_upstream_connection_is_never_reused_for_another_client,
        a_response_with_odd_or_many_headers_passes_and_is_replayed,
        only_a_safe_request_is_retried_if_an_idle_connection_closes,
        cookie_is_read_even_next_to_a_non_ascii_cookie,
        every_jwk_that_could_match_a_token_is_tried,
        an_early_refusal_of_an_upload_reaches_the_client,
    ]
}

/// envoyproxy/envoy#7973: Java's HttpClient offers h2c with every request.
async fn h2c_upgrade_offer_is_ignored_on_an_idempotent_request(site: &GateCluster) {
    let gate = site.gate("offers", json!({"routes": [keyed("/pay")]})).await;
    let key = gate.key("k");
    let offer = |upgrade| [ANN, &key, "connection: Upgrade, HTTP2-Settings", "http2-settings: AAMAAABk", upgrade];
    gate.send("POST /pay", &offer("upgrade: h2c"), "1").await.expect_status(200);
    gate.upstream.last("/pay").expect_header("upgrade", "").expect_header("http2-settings", "");
    gate.retry("POST /pay", &offer("upgrade: TLS/1.2"), "1").await.expect_replay("1");
    gate.retry("POST /pay", &offer("upgrade: websocket"), "1").await.expect_status(400);
}

/// Regression test for traefik/traefik#13902: NTLM and Negotiate authenticate a connection, not a request.
async fn ntlm_or_negotiate_upstream_connection_is_never_reused_for_another_client(site: &GateCluster) {
    for (name, authorization) in [("ntlm", "authorization: NTLM AAAA"), ("negotiate", "authorization: negotiate AAAA")]
    {
        let gate = site.gate(name, json!({"routes": [keyed("/pay"), exempt("/**")]})).await;
        for path in ["/pay", "/plain"] {
            gate.upstream.hold(path);
            let mut first = gate.open(1, &format!("POST {path}"), &[ANN, &gate.key("k"), authorization], "").await;
            let mut call = gate.upstream.held().await;
            call.write(&response(200, &[], "ann's data")).await;
            first.message().await.unwrap().expect_status(200);
            gate.upstream.answer("/other", response(401, &["connection: close"], ""));
            let mut stranger = gate.open(1, "GET /other", &[], "").await;
            assert!(call.head().await.is_err(), "a stranger's request came on the connection of {authorization}");
            stranger.message().await.unwrap().expect_status(401);
        }
    }
}

/// Regression test for envoyproxy/envoy#31009, h2o/h2o#1733 and gofiber/fiber#4693.
async fn a_response_with_odd_or_many_headers_passes_and_is_replayed(site: &GateCluster) {
    let gate = site.gate("odd", json!({"routes": [keyed("/**")]})).await;
    let many: Vec<String> = (0..120).map(|number| format!("x-{number}: {number}")).collect();
    let (many, large) = (many.join("\r\n"), format!("x-large: {}", "x".repeat(33_000)));
    for (key, lines, expected) in [
        ("folded", &b"x-policy: one;\r\n two"[..], Some(("x-policy", "one; two"))),
        ("spaced", b"x-old : 1", Some(("x-old", "1"))),
        ("many", many.as_bytes(), Some(("x-119", "119"))),
        ("latin", b"x-name: caf\xe9", Some(("x-name", "caf"))),
        ("large", large.as_bytes(), None),
    ] {
        let (request, headers) = (format!("POST /{key}"), [ANN, &gate.key(key)]);
        gate.upstream.hold(&format!("/{key}"));
        let mut client = gate.open(1, &request, &headers, "").await;
        let answer = [b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n", lines, b"\r\n\r\nok"].concat();
        gate.upstream.held().await.write_bytes(&answer).await;
        let first = client.message().await.unwrap().expect_status(200);
        let retry = gate.retry(&request, &headers, "").await;
        let Some((name, value)) = expected else {
            retry.expect_problem(409, "answer_not_kept");
            continue;
        };
        for answer in [first, retry.expect_replay("ok")] {
            let words = answer.header(name).split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(words.starts_with(value), "{answer:?}");
        }
    }
}

/// Regression test for caddyserver/caddy#6452.
async fn only_a_safe_request_is_retried_if_an_idle_connection_closes(site: &GateCluster) {
    for (name, request, status) in [("safe", "GET /next", 200), ("unsafe", "POST /next", 504)] {
        let gate = site.gate(name, json!({})).await;
        gate.upstream.hold("/first");
        let mut first = gate.open(1, "GET /first", &[], "").await;
        let mut call = gate.upstream.held().await;
        call.write(&response(200, &[], "1")).await;
        first.message().await.unwrap();
        let mut next = gate.open(1, request, &[], "").await;
        // On a slow machine, the gate may have closed the idle connection by now.
        let status = if call.head().await.is_ok() { status } else { 200 };
        drop(call);
        next.message().await.unwrap().expect_status(status);
        assert_eq!(gate.upstream.count("/next"), usize::from(status == 200));
    }
}

/// Regression test for aspnet/KestrelHttpServer#1076.
async fn cookie_is_read_even_next_to_a_non_ascii_cookie(site: &GateCluster) {
    site.policy("cookies", fixed(1)).await;
    let gate = site.gate("cookies", json!({"routes": [limited_by_part("/", "cookies", "{cookie.sid|hash}")]})).await;
    for (cookie, status) in [("cookie: sid=a", 200), ("cookie: name=æ; sid=a", 429), ("cookie: name=æ; sid=b", 200)] {
        assert_eq!(gate.send("GET /", &[cookie], "").await.status(), status, "{cookie}");
    }
}

/// Regression test for quarkusio/quarkus#41931, keycloak/keycloak#15114 and kjur/jsrsasign#591.
async fn every_jwk_that_could_match_a_token_is_tried(site: &GateCluster) {
    let (provider, first, twin) = (Upstream::start().await, Signer::new("same"), Signer::new("same"));
    let (mut anonymous, unnamed, rsa) = (Signer::new("named"), Signer::new("any"), Signer::rsa("rsa").await);
    let mut keys = [&first, &twin, &anonymous, &rsa].map(|signer| signer.jwk(json!({})));
    keys[3]["n"] = format!("{}==", keys[3]["n"].as_str().unwrap()).into();
    anonymous.id = None;
    provider.answer("/keys", response(200, &[], &json!({"keys": keys}).to_string()));
    let gate = site.gate("providers", by_token(json!({"jwks_url": format!("{}/keys", provider.url)}))).await;
    for (what, signer, status) in [
        ("the first key of an id", &first, 200),
        ("the second key of that id", &twin, 200),
        ("a token without an id", &anonymous, 200),
        ("padded numbers", &rsa, 200),
        ("a stranger's key", &Signer::new("same"), 401),
    ] {
        assert_eq!(gate.send("GET /", &[&signer.bearer()], "").await.status(), status, "{what}");
    }
    let mut key = unnamed.jwk(json!({}));
    key.as_object_mut().unwrap().remove("kid");
    gate.put(by_token(json!({"jwks": {"keys": [key]}}))).await.expect_status(200);
    gate.send("GET /", &[&unnamed.bearer()], "").await.expect_status(200);
}

/// envoyproxy/envoy#2929. The upstream's reset races with the gate's writes, so the case makes several uploads.
async fn an_early_refusal_of_an_upload_reaches_the_client(site: &GateCluster) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gate = site.gate("uploads", json!({"upstream": format!("http://{}", listener.local_addr().unwrap())})).await;
    let body = "x".repeat(4 << 20);
    for _ in 0..10 {
        let refuse = async {
            let mut call = RawConnection::new(listener.accept().await.unwrap().0);
            call.head().await.unwrap();
            call.write(&response(413, &["connection: close"], "too large")).await;
        };
        let (answer, ()) = tokio::join!(gate.send("POST /", &[], &body), refuse);
        assert_eq!(answer.expect_status(413).text(), "too large");
    }
}
