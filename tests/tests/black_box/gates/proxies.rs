//! Tests that a gate never counts a proxy's clients as one, and that no client chooses its own address.

use serde_json::json;

use super::{
    cluster,
    site::{ANN, GateCluster, TestGate, limited, merged},
    wire::response,
};

async fn store_gate(site: &GateCluster) -> TestGate {
    site.policy("once", json!({"rate": "1/h", "exempt": ["127.0.0.1"]})).await;
    let open = merged(limited("/open", "once", "{account}"), json!({"anonymous": true}));
    let routes = [limited("/login", "once", "{client}"), open, limited("/**", "many", "{account}")];
    site.gate("proxied", json!({"routes": routes})).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limit_by_address_refuses_to_guess_behind_a_proxy() {
    const CLIENT: &str = "x-forwarded-for: 192.0.2.1";
    let mut site = GateCluster::start(cluster()).await;
    let gate = store_gate(&site).await;
    for header in [CLIENT, "forwarded: for=192.0.2.1", "x-real-ip: 192.0.2.1"] {
        for request in ["GET /login", "GET /open"] {
            assert!(gate.send(request, &[header], "").await.expect_status(503).text().contains("http.trusted_proxies"));
        }
        gate.send("GET /orders", &[header, ANN], "").await.expect_status(200);
    }
    gate.send("GET /login", &[], "").await.expect_status(200);
    for header in ["x-forwarded-for: ::1", "x-real-ip: 127.0.0.1", "forwarded: for=127.0.0.1"] {
        gate.send("GET /login", &[header], "").await.expect_status(200);
    }

    let by_lookup = site.draft("looking-up").await;
    let identify = json!({"url": format!("{}/who", by_lookup.upstream.url)});
    by_lookup
        .settle(json!({"account": null, "identify": identify, "routes": [limited("/**", "many", "{account}")]}))
        .await;
    for (key, status, expected) in [("valid", 200, 200), ("valid", 401, 200), ("unknown", 401, 503)] {
        by_lookup.upstream.answer("/who", response(status, &[], r#"{"account": "ann"}"#));
        by_lookup.send("GET /", &[CLIENT, &format!("authorization: Bearer {key}")], "").await.expect_status(expected);
    }

    // Each row has the proxies, their header, a request's headers, and the statuses of two such requests. The proxy's
    // own address is exempt.
    for (proxies, believed, headers, statuses) in [
        (vec![], "X-Forwarded-For", vec![CLIENT], [200, 200]),
        (vec!["127.0.0.1"], "X-Forwarded-For", vec![CLIENT, "forwarded: for=192.0.2.7"], [200, 429]),
        (vec!["127.0.0.1"], "X-Forwarded-For", vec!["forwarded: for=192.0.2.2"], [503, 503]),
        (vec!["127.0.0.1"], "Forwarded", vec![CLIENT, "forwarded: for=192.0.2.3"], [200, 429]),
        (vec!["127.0.0.1"], "Forwarded", vec!["forwarded: for=192.0.2.4;proto=https;"], [200, 429]),
        (vec!["127.0.0.1"], "X-Forwarded-For", vec!["x-forwarded-for: 192.0.2.5, 10.0.0.1"], [503, 503]),
    ] {
        site.cluster.kill(1);
        site.cluster.set(1, "http.trusted_proxies", proxies);
        site.cluster.set(1, "http.forwarded_header", believed);
        site.cluster.start(1);
        site.cluster.wait_all_ready().await;
        for status in statuses {
            assert_eq!(gate.send("GET /login", &headers, "").await.status(), status, "{believed}: {headers:?}");
        }
    }
}
