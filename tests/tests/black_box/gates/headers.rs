//! Tests of which headers a gate forwards, and of RFC 9110's requirements for a proxy.

use serde_json::json;

use super::{
    site::{ANN, Case, GateCluster, cases, exempt, keyed, limited_by_part},
    wire::{head, response},
};
use crate::fixed;

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        header_with_an_underscore_is_forwarded_unless_it_could_spoof_another,
        stricter_of_the_gates_and_upstreams_rate_limit_headers_is_shown,
        upstream_gets_a_via_header,
        hop_by_hop_headers_listed_in_connection_are_removed,
        http_1_0_upstream_does_not_downgrade_the_client_connection,
        max_forwards_is_counted_down,
        replay_has_the_same_header_bytes,
    ]
}

async fn replay_has_the_same_header_bytes(site: &GateCluster) {
    let gate = site.gate("bytes", json!({"routes": [keyed("/**")]})).await;
    gate.upstream.hold("/pay");
    let (utf_8, latin_1): (&[u8], &[u8]) = ("x-name: é€\r\n".as_bytes(), b"x-name: \xe9\x85\r\n");
    for (key, lines, expected) in [
        ("utf-8", vec![utf_8], "é€"),
        ("latin-1", vec![latin_1], r"\xe9\x85"),
        ("both", vec![utf_8, latin_1], r"é€, \xe9\x85"),
    ] {
        let headers = [ANN, &gate.key(key)];
        let mut client = gate.open(1, "POST /pay", &headers, "").await;
        let head = [b"HTTP/1.1 201 Created\r\ncontent-length: 0\r\n", &lines.concat()[..], b"\r\n"].concat();
        gate.upstream.held().await.write_bytes(&head).await;
        client.message().await.unwrap().expect_header("x-name", expected);
        let replay = gate.retry("POST /pay", &headers, "").await.expect_replay("").expect_header("x-name", expected);
        replay.expect_header("onceward-latin1", "");
    }
}

async fn header_with_an_underscore_is_forwarded_unless_it_could_spoof_another(site: &GateCluster) {
    site.policy("underscores", fixed(1)).await;
    let routes = [
        limited_by_part("/counted", "underscores", "{header.api_key|hash}"),
        limited_by_part("/tenant", "many", "{header.x-tenant}"),
        keyed("/pay"),
        exempt("/**"),
    ];
    let gate = site.gate("underscores", json!({"routes": routes})).await;
    let passed = async |path: &str, headers: &[&str]| {
        gate.send(&format!("POST {path}"), headers, "").await.expect_status(200);
        gate.upstream.last(path)
    };
    passed("/", &["api_key: 1", "X_Own_Header: 2"])
        .await
        .expect_header("api_key", "1")
        .expect_header("x_own_header", "2");
    passed("/", &["x-own: 1", "x_own: 2"]).await.expect_header("x-own", "1").expect_header("x_own", "");
    for name in [
        "x_forwarded_for",
        "x-forwarded_user",
        "x_real_ip",
        "x_request_id",
        "x_original_url",
        "onceward_token",
        "transfer_encoding",
        "content_length",
        "proxy_authorization",
    ] {
        passed("/", &[&format!("{name}: 1")]).await.expect_header(name, "");
    }
    passed("/", &["x_http_method_override: post"]).await.expect_header("x_http_method_override", "");
    gate.send("POST /", &["x_http_method_override: PUT"], "").await.expect_status(400);

    // The upstream must see the value that the gate has counted by, and no other.
    passed("/counted", &["api_key: 1", "api-key: 2"]).await.expect_header("api_key", "1").expect_header("api-key", "");
    gate.send("POST /counted", &["api_key: 1"], "").await.expect_status(429);
    passed("/counted", &["api-key: 1"]).await.expect_header("api-key", "");
    passed("/tenant", &["x_tenant: 1"]).await.expect_header("x_tenant", "");
    passed("/pay", &[ANN, "x_api_key: bob"]).await.expect_header("x-api-key", "ann").expect_header("x_api_key", "");
}

async fn stricter_of_the_gates_and_upstreams_rate_limit_headers_is_shown(site: &GateCluster) {
    site.policy("ours", fixed(100)).await;
    let gate =
        site.gate("stricter", json!({"routes": [limited_by_part("/{n}", "ours", "{path.n}"), exempt("/")]})).await;
    let theirs = |remaining: &str| {
        let (own, item) = (format!("ratelimit-remaining: {remaining}"), format!("ratelimit: \"theirs\";r={remaining}"));
        let fixed = ["ratelimit-limit: 500", "ratelimit-reset: 7", "ratelimit-policy: \"theirs\";q=500;w=60"];
        response(200, &[&fixed[..], &[&own, &item]].concat(), "")
    };
    // Each path has its own bucket, with 99 tokens left after one request.
    for (remaining, stays) in [("0", true), ("99", true), ("100", false)] {
        gate.upstream.answer(&format!("/{remaining}"), theirs(remaining));
        let answer = gate.send(&format!("GET /{remaining}"), &[], "").await.expect_status(200);
        assert_eq!(answer.header("ratelimit-reset") == "7", stays, "{answer:?}");
        for list in ["ratelimit", "ratelimit-policy"] {
            assert!(["\"ours\";", "\"theirs\";"].iter().all(|item| answer.header(list).contains(item)), "{answer:?}");
        }
        let (limit, remaining) = if stays { ("500", remaining) } else { ("100", "99") };
        answer.expect_header("ratelimit-limit", limit).expect_header("ratelimit-remaining", remaining);
    }
    // The three headers describe one policy, so the gate doesn't mix its own with the upstream's.
    gate.upstream.answer("/alone", response(429, &["ratelimit-remaining: 0"], ""));
    let alone = gate.send("GET /alone", &[], "").await.expect_header("ratelimit-remaining", "0");
    alone.expect_header("ratelimit-limit", "").expect_header("ratelimit-reset", "");
    gate.upstream.answer("/", theirs("100"));
    gate.send("GET /", &[], "").await.expect_header("ratelimit-remaining", "100");
}

async fn upstream_gets_a_via_header(site: &GateCluster) {
    let gate = site.gate("via", json!({"routes": [keyed("/pay"), exempt("/**")]})).await;
    let key = gate.key("k");
    for (request, path, headers, via) in [
        ("GET /", "/", &[][..], "1.1 onceward"),
        ("GET / HTTP/1.0", "/", &[], "1.0 onceward"),
        ("GET /", "/", &["via: 1.1 cdn", "via: 2 edge"], "1.1 cdn, 2 edge, 1.1 onceward"),
        ("POST /pay", "/pay", &[ANN, &key], "1.1 onceward"),
    ] {
        gate.send(request, headers, "").await.expect_status(200);
        assert!(gate.upstream.last(path).expect_header("via", via).line.ends_with(" HTTP/1.1"));
    }
}

async fn hop_by_hop_headers_listed_in_connection_are_removed(site: &GateCluster) {
    site.policy("hops", fixed(1)).await;
    let routes = [limited_by_part("/counted", "hops", "{header.x-tenant}"), keyed("/pay"), exempt("/**")];
    let gate = site.gate("hops", json!({"routes": routes})).await;
    let key = gate.key("k");
    let headers = [ANN, &key, "connection: keep-alive, X-Hop", "connection: x-b", "x-hop: 1", "x-b: 1", "x-own: 1"];
    for path in ["/plain", "/pay", "/pay"] {
        gate.upstream.answer(path, response(200, &["connection: X-Inner", "x-inner: 1", "x-own: 2"], ""));
        let answer = gate.send(&format!("POST {path}"), &headers, "").await.expect_status(200);
        assert!(!answer.lists("connection", "x-inner"), "{answer:?}");
        answer.expect_header("x-inner", "").expect_header("x-own", "2");
        let got = gate.upstream.last(path);
        assert!(!got.lists("connection", "x-hop"), "{got:?}");
        got.expect_header("x-hop", "").expect_header("x-b", "").expect_header("x-own", "1");
    }

    // A value that the upstream never sees must not choose a bucket or an account.
    gate.send("GET /counted", &["connection: x-tenant", "x-tenant: 1"], "").await.expect_status(200);
    gate.send("GET /counted", &["connection: x-tenant", "x-tenant: 2"], "").await.expect_status(429);
    gate.send("POST /pay", &[ANN, "connection: x-api-key"], "").await.expect_status(401);
    for name in [
        "Host",
        "Content-Length",
        "Authorization",
        "Idempotency-Key",
        "Forwarded",
        "X-Real-IP",
        "X-Forwarded-For",
        "x-forwarded-user",
    ] {
        let answer = gate.send("GET /refused", &[&format!("connection: close, {name}")], "").await;
        assert_eq!((answer.status(), gate.upstream.count("/refused")), (400, 0), "{name}");
    }
}

async fn http_1_0_upstream_does_not_downgrade_the_client_connection(site: &GateCluster) {
    let gate = site.gate("versions", json!({})).await;
    gate.upstream.answer("/sized", head("HTTP/1.0 200 OK", &["content-length: 3"]) + "old");
    gate.upstream.answer("/unsized", head("HTTP/1.0 200 OK", &[]) + "old");
    for path in ["/sized", "/unsized"] {
        let mut client = gate.open(1, &format!("GET {path}"), &[], "").await;
        let answer = client.message().await.unwrap();
        assert!(answer.line.starts_with("HTTP/1.1 200") && answer.text() == "old", "{answer:?}");
        // The client's connection stays open.
        client.write(&head("GET / HTTP/1.1", &[&format!("host: {}", gate.host())])).await;
        client.message().await.unwrap().expect_status(200);
    }
}

async fn max_forwards_is_counted_down(site: &GateCluster) {
    let gate = site.gate("forwards", json!({})).await;
    for (method, passed) in [("OPTIONS", "2"), ("TRACE", "2"), ("GET", "3")] {
        gate.send(&format!("{method} /"), &["max-forwards: 3"], "").await.expect_status(200);
        gate.upstream.last("/").expect_header("max-forwards", passed);
    }
    // RFC 9110, 7.6.2: at zero, the gate is the final recipient.
    for method in ["OPTIONS", "TRACE"] {
        let answer = gate.send(&format!("{method} /last"), &["max-forwards: 0"], "").await;
        assert!(answer.status() < 500 && gate.upstream.count("/last") == 0, "{answer:?}");
    }
}
