//! Tests of which gate and route match a request, which values its limits read, and which gate configurations are
//! rejected.

use serde_json::{Value, json};

use super::site::{ANN, Case, GateCluster, cases, exempt, keyed, keyed_with, limited, limited_by_part, merged};
use crate::fixed;

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        an_exact_host_wins_and_then_the_longest_wildcard,
        route_or_key_that_could_never_match_is_rejected,
        suspicious_gate_configuration_is_stored_with_warnings,
        head_counts_as_get_unless_a_route_names_it,
        limits_read_nested_values_of_large_bodies,
        a_percent_sign_passes_unless_decoding_again_would_change_the_path,
    ]
}

/// This is the only case with a gate for the host `*`.
async fn an_exact_host_wins_and_then_the_longest_wildcard(site: &GateCluster) {
    let short = site.gate("short", json!({"hosts": ["*.shop.test"]})).await;
    let long = site.gate("long", json!({"hosts": ["*.eu.shop.test"]})).await;
    let exact = site.gate("exact", json!({"hosts": ["a.eu.shop.test"]})).await;
    assert_eq!(short.stored().await["hosts"], json!(["*.shop.test"]));
    let unknown = short.send("GET /", &["host: shop.test"], "").await.expect_status(421);
    assert_eq!(unknown.json()["error"]["type"], "invalid_request_error");
    let rest = site.gate("rest", json!({"hosts": ["*"], "routes": [keyed("/pay"), exempt("/**")]})).await;
    for (host, gate) in [
        ("a.shop.test", &short),
        ("a.b.c.shop.test", &short),
        ("B.Shop.Test.:8000", &short),
        ("eu.shop.test", &short),
        ("b.eu.shop.test", &long),
        ("b.a.eu.shop.test", &long),
        ("a.eu.shop.test", &exact),
        ("shop.test", &rest),
        ("myshop.test", &rest),
        ("a.shop.test.other.test", &rest),
    ] {
        let path = format!("/{host}");
        short.send(&format!("GET {path}"), &[&format!("host: {host}")], "").await.expect_status(200);
        assert_eq!(gate.upstream.count(&path), 1, "{host} belongs to {}", gate.name);
    }
    // A client may retry at another node's address, so `*` leaves the host out of the fingerprint.
    rest.send("POST /pay", &["host: one.test", ANN, &rest.key("k")], "").await.expect_status(200);
    rest.retry("POST /pay", &["host: two.test", ANN, &rest.key("k")], "").await.expect_replay("1");

    let other = site.draft("wildcards").await;
    other.refuses(json!({"hosts": ["*.shop.test"]}), &["which the gate \"short\" has"]).await;
    for host in ["*shop.test", "a.*.test", "*.*.test", "*.", "shop.*", "*.Shop.test"] {
        other.refuses(json!({"hosts": [host]}), &["hosts[0]"]).await;
    }
}

async fn route_or_key_that_could_never_match_is_rejected(site: &GateCluster) {
    let gate = site.draft("never").await;
    for path in ["/users/:id", "/users/:id/orders", "/users/<id>", "/users/<int:id>", "/users/[id]"] {
        gate.refuses(json!({"routes": [exempt(path)]}), &["routes[0].path", "{id}"]).await;
    }
    for key in ["{header.x api key}", "{header.x-api-key:}", "{header.schlüssel}"] {
        gate.refuses(json!({"routes": [limited_by_part("/", "many", key)]}), &["routes[0].limits[0].key"]).await;
        gate.refuses(json!({"account": key}), &["account"]).await;
    }
    gate.put(json!({"routes": [exempt("/v1/items:batch")]})).await.expect_status(201);
    gate.send("POST /v1/items:batch", &[], "").await.expect_status(200);
}

async fn suspicious_gate_configuration_is_stored_with_warnings(site: &GateCluster) {
    let gate = site.gate("warned", json!({})).await;
    let on = |method: &str, route: Value| merged(route, json!({"methods": [method]}));
    let counted = |path: &str| limited(path, "many", "{client}");
    for routes in [
        json!([counted("/**"), keyed("/pay")]),
        json!([counted("/users/{id}"), counted("/users/me")]),
        json!([on("POST", counted("/a")), on("POST", counted("/a"))]),
    ] {
        gate.refuses(json!({"routes": routes}), &["routes[1] never counts"]).await;
    }
    for (routes, word) in [
        (json!([counted("/**"), exempt("/health")]), Some("never")),
        (json!([keyed_with("/pay", json!({"frees": [401]}))]), Some("429")),
        (json!([keyed("/pay"), counted("/**")]), None),
        (json!([counted("/users/me"), counted("/users/{id}")]), None),
        (json!([on("GET", counted("/a")), counted("/a")]), None),
        (json!([on("GET", counted("/a")), on("HEAD", counted("/a"))]), None),
    ] {
        // An account that no route reads has a warning of its own.
        let account = routes.to_string().contains("idempotency").then_some("{header.x-api-key|hash}");
        let written = gate.put(json!({"account": account, "routes": routes})).await.expect_status(200).json();
        for answer in [written, gate.stored().await, gate.explain(json!({"path": "/a"})).await] {
            let is_right = match (word, answer.get("warnings")) {
                (Some(word), Some(warnings)) => warnings[0].as_str().unwrap().contains(word) && warnings[1].is_null(),
                (word, warnings) => word.is_none() && warnings.is_none(),
            };
            assert!(is_right, "expected {word:?} for {routes}: {answer}");
        }
    }
}

async fn head_counts_as_get_unless_a_route_names_it(site: &GateCluster) {
    site.policy("head", fixed(1)).await;
    let get = |path: &str| merged(limited(path, "head", "{client}"), json!({"methods": ["GET"]}));
    let named = merged(exempt("/named"), json!({"methods": ["HEAD"]}));
    let gate = site.gate("head", json!({"routes": [get("/report"), get("/named"), named, exempt("/**")]})).await;
    gate.send("HEAD /report", &[], "").await.expect_status(200);
    assert!(gate.upstream.last("/report").line.starts_with("HEAD "));
    gate.send("GET /report", &[], "").await.expect_status(429);
    gate.send("HEAD /report", &[], "").await.expect_status(429);
    gate.forward_auth("caddy", "HEAD /report", &[]).await.expect_status(429);
    gate.send("POST /report", &[], "").await.expect_status(200);
    gate.send("HEAD /named", &[], "").await.expect_status(200);
    assert_eq!(gate.explain(json!({"method": "HEAD", "path": "/report"})).await["route"]["number"], 0);
}

async fn limits_read_nested_values_of_large_bodies(site: &GateCluster) {
    site.policy("nested", fixed(1)).await;
    let routes = [
        limited_by_part("/login", "nested", "{body.user.email}"),
        limited_by_part("/chat", "nested", "{body.model}"),
        limited_by_part("/list", "nested", "{body.items.1.id}"),
    ];
    let gate = site.gate("nested", json!({"routes": routes})).await;
    for (path, body, key, missing) in [
        ("/login", r#"{"user": {"email": "a"}}"#, "a", Value::Null),
        ("/login", r#"{"user.email": "b"}"#, "b", Value::Null),
        ("/login", "user.email=c", "c", Value::Null),
        ("/login", "user[email]=d", "d", Value::Null),
        ("/list", r#"{"items": [{"id": 1}, {"id": 2}]}"#, "2", Value::Null),
        ("/login", r#"{"user": "a", "email": "b"}"#, "127.0.0.1", json!(["body.user.email"])),
    ] {
        let said = gate.explain(json!({"method": "POST", "path": path, "body": body})).await;
        assert!(said["limits"][0]["key"] == key && said["limits"][0]["missing"] == missing, "{body}: {said}");
        assert_eq!(said["limits"][1].get("missing"), None, "{said}");
    }
    for (email, status) in [("ann", 200), ("bob", 200), ("ann", 429)] {
        gate.send("POST /login", &[], &json!({"user": {"email": email}}).to_string()).await.expect_status(status);
    }
    // The upstream might read the other value.
    for twice in [
        r#"{"user": {"email": "x"}, "user.email": "y"}"#,
        r#"{"user": {"email": "x", "email": "y"}}"#,
        r#"{"user": {"email": "x"}, "user": {"email": "y"}}"#,
    ] {
        gate.send("POST /login", &[], twice).await.expect_status(400);
    }

    let chat = |bytes: usize| format!(r#"{{"prompt": "{}", "model": "large"}}"#, "x".repeat(bytes));
    gate.send("POST /chat", &[], &chat(1_000_000)).await.expect_status(200);
    assert!(gate.upstream.last("/chat").text() == chat(1_000_000));
    gate.send("POST /chat", &[], &chat(100_000)).await.expect_status(429);
    let form = "--b\r\ncontent-disposition: form-data; name=\"model\"\r\n\r\nlarge\r\n--b--\r\n";
    gate.send("POST /chat", &["content-type: multipart/form-data; boundary=b"], form).await.expect_status(429);
    gate.send("POST /chat", &[], &chat(1 << 20)).await.expect_problem(413, "too_large");
    let said = gate.explain(json!({"method": "POST", "path": "/chat", "body": chat(100_000)})).await;
    assert_eq!(said["limits"][0]["key"], "large");
}

async fn a_percent_sign_passes_unless_decoding_again_would_change_the_path(site: &GateCluster) {
    let routes = [exempt("/files/**"), limited("/**", "many", "{client}")];
    let gate = site.gate("percent", json!({"routes": routes})).await;
    for (path, route) in [("/files/50%25%20off.pdf", 0), ("/files/100%25Baumwolle", 0), ("/sale/50%25", 1)] {
        gate.send(&format!("GET {path}"), &[], "").await.expect_status(200);
        assert_eq!(gate.upstream.count(path), 1, "{path} arrives as it was sent");
        gate.forward_auth("nginx", &format!("GET {path}"), &[]).await.expect_status(200);
        assert_eq!(gate.explain(json!({"path": path})).await["route"]["number"], route, "{path}");
    }
    for path in ["/a%252Fb", "/a%2Fb", "/%252e%252e/x", "/files/%252e%252e/x", "/files/a%25252Fb", "/files/a%255Cb"] {
        let answer = gate.send(&format!("GET {path}"), &[], "").await;
        assert_eq!((answer.status(), gate.upstream.count(path)), (400, 0), "{path}");
    }
}
