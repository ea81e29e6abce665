//! CORS, done by the gate (`cors_origins`) or by the upstream, at the gate port and with forward-auth.

use serde_json::json;

use super::{
    site::{ANN, Case, GateCluster, cases, keyed, limited, merged},
    tokens::{Signer, by_token},
    wire::{HttpMessage, LAST_CHUNK, chunk, response, stream_head},
};
use crate::fixed;

const SHOP: &str = "https://shop.test";
const FROM_SHOP: &str = "origin: https://shop.test";
const FROM_OTHER: &str = "origin: https://other.test";
const ASKS: &str = "access-control-request-method: POST";
const PREFLIGHT: [&str; 3] = [FROM_SHOP, ASKS, "access-control-request-headers: idempotency-key,x-api-key"];
const ALLOW_ORIGIN: &str = "access-control-allow-origin";
const ALLOW_CREDENTIALS: &str = "access-control-allow-credentials";
const EXPOSE: &str = "access-control-expose-headers";

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        the_gate_does_cors_for_a_listed_origin,
        wildcard_origin_allows_subdomains,
        a_star_allows_every_origin_without_credentials,
        a_preflight_reaches_an_upstream_that_does_cors,
        replay_keeps_the_upstreams_cors_headers_for_the_same_origin,
        exposed_headers_are_merged,
        forward_auth_does_cors,
        preflights_and_open_routes_do_not_count_as_known_callers,
    ]
}

#[track_caller]
fn expect_exposed(answer: &HttpMessage, more: &[&str]) {
    let ours = ["retry-after", "ratelimit", "ratelimit-remaining", "idempotent-replayed", "x-request-id"];
    assert!(ours.iter().chain(more).all(|name| answer.lists(EXPOSE, name)), "{answer:?}");
}

#[track_caller]
fn expect_readable_by_shop(answer: HttpMessage) {
    expect_exposed(&answer, &[]);
    assert!(answer.lists("vary", "origin"), "{answer:?}");
    answer.expect_header(ALLOW_ORIGIN, SHOP).expect_header(ALLOW_CREDENTIALS, "true");
}

#[track_caller]
fn expect_preflight_allowed(answer: HttpMessage, origin: &str) -> HttpMessage {
    assert!(answer.lists("access-control-allow-methods", "POST"), "{answer:?}");
    assert!(answer.lists("access-control-allow-headers", "idempotency-key"), "{answer:?}");
    assert!(!answer.header("access-control-max-age").is_empty(), "{answer:?}");
    answer.expect_header(ALLOW_ORIGIN, origin)
}

async fn preflights_and_open_routes_do_not_count_as_known_callers(site: &GateCluster) {
    let routes = [keyed("/pay"), json!({"path": "/health", "exempt": true})];
    let gate = site.gate("counted", json!({"cors_origins": [SHOP], "routes": routes})).await;
    let counts = async || {
        let mut counts = [0, 0];
        for node in 1..=3 {
            let metrics = site.cluster.api(node).get("/metrics").await.body;
            for (count, outcome) in counts.iter_mut().zip(["known", "unknown"]) {
                let series = format!("onceward_gate_callers_total{{gate=\"counted\",outcome=\"{outcome}\"}} ");
                *count += metrics.lines().find_map(|it| it.strip_prefix(&series)?.parse::<u64>().ok()).unwrap_or(0);
            }
        }
        counts
    };
    gate.send("OPTIONS /pay", &PREFLIGHT, "").await.expect_status(204);
    gate.send("GET /health", &[], "").await.expect_status(200);
    gate.send("POST /pay", &[FROM_SHOP], "").await.expect_status(401);
    assert_eq!(counts().await, [0, 1]);
    gate.send("POST /pay", &[FROM_SHOP, ANN, &gate.key("k")], "").await.expect_status(200);
    assert_eq!(counts().await, [1, 1]);
    let (signer, routes) = (Signer::new("k"), [limited("/**", "many", "{claim.sub}")]);
    let by_claim = merged(by_token(json!({"jwks": {"keys": [signer.jwk(json!({}))]}})), json!({"routes": routes}));
    gate.put(by_claim).await.expect_status(200);
    gate.send("GET /", &[&signer.bearer()], "").await.expect_status(200);
    assert_eq!(counts().await, [2, 1], "verified claims need no account");
}

async fn the_gate_does_cors_for_a_listed_origin(site: &GateCluster) {
    site.policy("listed", fixed(1)).await;
    let routes = [keyed("/pay"), keyed("/stream"), limited("/once", "listed", "{account}")];
    let gate = site.gate("listed", json!({"cors_origins": [SHOP], "routes": routes})).await;
    let allowed = gate.send("OPTIONS /pay", &PREFLIGHT, "").await.expect_status(204);
    expect_preflight_allowed(allowed, SHOP).expect_header(ALLOW_CREDENTIALS, "true");
    assert_eq!(gate.upstream.count("/pay"), 0);
    gate.upstream.answer("/stream", stream_head(200, "text/event-stream", &[]) + &chunk("1") + LAST_CHUNK);
    let (key, stream_key) = (gate.key("k"), gate.key("l"));
    for (request, headers, status) in [
        ("POST /pay", &[FROM_SHOP, ANN, &key][..], 200),
        ("POST /pay", &[FROM_SHOP, ANN, &key], 200),
        ("POST /stream", &[FROM_SHOP, ANN, &stream_key], 200),
        ("POST /pay", &[FROM_SHOP], 401),
        ("GET /once", &[FROM_SHOP, ANN], 200),
        ("GET /once", &[FROM_SHOP, ANN], 429),
        ("GET /none", &[FROM_SHOP], 404),
        ("GET /a%2Fb", &[FROM_SHOP], 400),
    ] {
        expect_readable_by_shop(gate.send(request, headers, "").await.expect_status(status));
    }
    let other = gate.retry("POST /pay", &[FROM_OTHER, ANN, &key], "").await.expect_replay("1");
    other.expect_header(ALLOW_ORIGIN, "").expect_header(EXPOSE, "");
    // Otherwise a cache would serve this response, which has no CORS headers, to the shop's pages.
    let plain = gate.send("POST /pay", &[ANN], "").await.expect_status(200);
    assert!(plain.lists("vary", "origin"), "{plain:?}");
}

async fn wildcard_origin_allows_subdomains(site: &GateCluster) {
    let gate = site.gate("previews", json!({"cors_origins": ["https://*.shop.test"]})).await;
    for (origin, is_allowed) in
        [("https://a.b.shop.test", true), (SHOP, false), ("https://myshop.test", false), ("http://a.shop.test", false)]
    {
        let answer = gate.send("GET /", &[&format!("origin: {origin}")], "").await;
        answer.expect_header(ALLOW_ORIGIN, if is_allowed { origin } else { "" });
    }
}

async fn a_star_allows_every_origin_without_credentials(site: &GateCluster) {
    let gate = site.gate("star", json!({"cors_origins": ["*"], "routes": [keyed("/pay")]})).await;
    assert_eq!(gate.stored().await["cors_origins"], json!(["*"]));
    let allowed = gate.send("OPTIONS /pay", &PREFLIGHT, "").await.expect_status(204);
    expect_preflight_allowed(allowed, "*").expect_header(ALLOW_CREDENTIALS, "");
    for (headers, status) in [(&[FROM_OTHER, ANN][..], 200), (&["origin: null"], 401)] {
        let answer = gate.send("POST /pay", headers, "").await.expect_status(status);
        expect_exposed(&answer.expect_header(ALLOW_ORIGIN, "*").expect_header(ALLOW_CREDENTIALS, ""), &[]);
    }
}

async fn a_preflight_reaches_an_upstream_that_does_cors(site: &GateCluster) {
    let routes = [merged(keyed("/pay"), json!({"methods": ["POST"]})), limited("/orders", "many", "{account}")];
    let gate = site.gate("preflights", json!({"cors_origins": ["https://admin.test"], "routes": routes})).await;
    for path in ["/pay", "/orders"] {
        gate.upstream.answer(path, response(200, &["access-control-allow-origin: https://shop.test"], ""));
        gate.send(&format!("OPTIONS {path}"), &PREFLIGHT, "")
            .await
            .expect_status(200)
            .expect_header(ALLOW_ORIGIN, SHOP);
        gate.upstream.last(path).expect_header("origin", SHOP).expect_header("access-control-request-method", "POST");
    }
    // Nothing else passes without an account.
    let chunked = [FROM_SHOP, ASKS, "transfer-encoding: chunked"];
    for (request, headers, body, status) in [
        ("OPTIONS /orders", &[FROM_SHOP][..], "", 401),
        ("OPTIONS /orders", &[ASKS], "", 401),
        ("OPTIONS /orders", &PREFLIGHT, "a body", 401),
        ("OPTIONS /orders", &chunked, "1\r\nx\r\n0\r\n\r\n", 401),
        ("GET /orders", &PREFLIGHT, "", 401),
        ("OPTIONS /none", &PREFLIGHT, "", 404),
        ("OPTIONS /pay", &[FROM_SHOP, "access-control-request-method: DELETE"], "", 404),
        ("OPTIONS /a%2Fb", &PREFLIGHT, "", 400),
    ] {
        assert_eq!(gate.send(request, headers, body).await.status(), status, "{request} {headers:?} {body:?}");
    }
    assert_eq!((gate.upstream.count("/pay"), gate.upstream.count("/orders")), (1, 1));
    let headers = json!({"origin": SHOP, "access-control-request-method": "POST"});
    let said = gate.explain(json!({"method": "OPTIONS", "path": "/orders", "headers": headers})).await;
    assert_eq!(said.get("status"), None, "{said}");
}

async fn replay_keeps_the_upstreams_cors_headers_for_the_same_origin(site: &GateCluster) {
    let gate = site.gate("replays", json!({"routes": [keyed("/**")]})).await;
    let exposes = "access-control-expose-headers: X-Own";
    let own = ["access-control-allow-origin: https://shop.test", "access-control-allow-credentials: true", exposes];
    gate.upstream.answer("/own", response(201, &own, "paid"));
    gate.upstream.answer("/star", response(201, &["access-control-allow-origin: *", exposes], "paid"));
    for (path, origin, allowed, credentials) in [
        ("/own", FROM_SHOP, SHOP, "true"),
        ("/own", FROM_OTHER, "", ""),
        ("/star", FROM_SHOP, "*", ""),
        ("/star", FROM_OTHER, "*", ""),
    ] {
        let (request, key) = (format!("POST {path}"), gate.key(path));
        gate.send(&request, &[FROM_SHOP, ANN, &key], "").await.expect_status(201);
        let replay = gate.retry(&request, &[origin, ANN, &key], "").await.expect_replay("paid");
        let replay = replay.expect_header(ALLOW_ORIGIN, allowed).expect_header(ALLOW_CREDENTIALS, credentials);
        match allowed {
            "" => drop(replay.expect_header(EXPOSE, "")),
            _ => expect_exposed(&replay, &["x-own"]),
        }
    }
}

async fn exposed_headers_are_merged(site: &GateCluster) {
    let exposes = ["access-control-expose-headers: X-One, X-Two", "access-control-expose-headers: X-Three"];
    let allows = [&exposes[..], &["access-control-allow-origin: https://shop.test"]].concat();
    for (name, origins, headers) in [
        ("by-upstream", json!([]), &allows[..]),
        ("by-gate", json!([SHOP]), &exposes),
        ("by-both", json!([SHOP]), &allows),
    ] {
        let gate = site.gate(name, json!({"cors_origins": origins})).await;
        gate.upstream.answer("/", response(200, &[headers, &["vary: Accept"]].concat(), ""));
        let answer = gate.send("GET /", &[FROM_SHOP], "").await.expect_header(ALLOW_ORIGIN, SHOP);
        expect_exposed(&answer, &["x-one", "x-two", "x-three"]);
        assert!(answer.lists("vary", "accept"), "{answer:?}");
        gate.send("GET /plain", &[FROM_OTHER], "").await.expect_header(ALLOW_ORIGIN, "").expect_header(EXPOSE, "");
    }
}

async fn forward_auth_does_cors(site: &GateCluster) {
    site.policy("asked", fixed(1)).await;
    let routes = [merged(limited("/orders", "asked", "{account}"), json!({"methods": ["POST"]}))];
    let gate = site.gate("asked", json!({"cors_origins": [SHOP], "routes": routes})).await;
    for (proxy, denied) in [("nginx", 403), ("caddy", 429), ("traefik", 429)] {
        let allowed = gate.forward_auth(proxy, "OPTIONS /orders", &PREFLIGHT).await.expect_status(200);
        expect_preflight_allowed(allowed, SHOP).expect_header(ALLOW_CREDENTIALS, "true");
        let unlisted = gate.forward_auth(proxy, "OPTIONS /orders", &[FROM_OTHER, ASKS]).await.expect_status(200);
        unlisted.expect_header(ALLOW_ORIGIN, "");
        let account = format!("x-api-key: {proxy}");
        for (request, headers, status) in [
            ("POST /orders", &[FROM_SHOP, &account][..], 200),
            ("POST /orders", &[FROM_SHOP, &account], denied),
            ("POST /orders", &[FROM_SHOP], 401),
            ("POST /none", &[FROM_SHOP], 404),
            ("POST /a%2Fb", &[FROM_SHOP], 400),
        ] {
            expect_readable_by_shop(gate.forward_auth(proxy, request, headers).await.expect_status(status));
        }
    }
}
