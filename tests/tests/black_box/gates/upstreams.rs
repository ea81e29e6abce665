//! Tests of how a gate reaches its upstreams: several servers, their own `Host`, a private CA, and what is logged if it
//! can't connect.

use std::fs;

use onceward_tests::cluster::Cluster;
use serde_json::json;

use super::{
    WAIT_MAX,
    site::{ANN, Case, GateCluster, cases, exempt, keyed},
    upstream::{Ca, Upstream, dead},
};

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        requests_are_balanced_round_robin,
        the_next_server_is_tried_if_nothing_was_sent,
        request_that_may_have_been_processed_is_not_retried_on_another_server,
        upstream_list_is_validated_and_shown,
        upstream_can_get_its_own_host_header,
        a_private_ca_is_trusted_and_the_log_says_why_a_connection_failed,
    ]
}

fn address(url: &str) -> &str {
    url.split_once("://").unwrap().1
}

async fn requests_are_balanced_round_robin(site: &GateCluster) {
    let servers = [Upstream::start().await, Upstream::start().await, Upstream::start().await];
    let spec =
        json!({"upstreams": servers.each_ref().map(|server| &server.url), "routes": [keyed("/pay"), exempt("/**")]});
    let (gate, other) = (site.gate("turns", spec.clone()).await, site.gate("turns-too", spec).await);
    for _ in 0..6 {
        gate.send("GET /", &[], "").await.expect_status(200);
        // Requests to another gate don't disturb the order.
        other.send("GET /other", &[], "").await.expect_status(200);
        other.send("GET /other", &[], "").await.expect_status(200);
    }
    for number in 0..6 {
        gate.send("POST /pay", &[ANN, &gate.key(&number.to_string())], "").await.expect_status(200);
    }
    assert_eq!(servers.map(|server| (server.count("/"), server.count("/pay"))), [(2, 2); 3]);
}

async fn the_next_server_is_tried_if_nothing_was_sent(site: &GateCluster) {
    let url = dead();
    let untrusted = Upstream::with_tls(Ca::new("unknown").certify("127.0.0.1")).await;
    let gate = site.draft("failover").await;
    let routes = [keyed("/pay"), exempt("/**")];
    let spec =
        json!({"upstreams": [url, untrusted.url, gate.upstream.url], "host_header": "upstream", "routes": routes});
    gate.put(spec).await.expect_status(201);
    let body = "x".repeat(200_000);
    for path in ["/pay", "/plain"] {
        for number in 0..3 {
            gate.send(&format!("POST {path}"), &[ANN, &gate.key(&number.to_string())], &body).await.expect_status(200);
            let got = gate.upstream.last(path).expect_header("host", address(&gate.upstream.url));
            assert!(got.text() == body, "the whole body reaches the next server");
        }
        assert_eq!(gate.upstream.count(path), 3);
    }

    gate.put(json!({"upstreams": [url, dead()], "routes": routes})).await.expect_status(200);
    let headers = [ANN, &gate.key("k")];
    for request in ["POST /plain", "POST /pay"] {
        gate.send(request, &headers, "").await.expect_problem(503, "unavailable").expect_header("retry-after", "1");
    }
    gate.put(json!({"routes": routes})).await.expect_status(200);
    gate.retry("POST /pay", &headers, "").await.expect_status(200);
}

async fn request_that_may_have_been_processed_is_not_retried_on_another_server(site: &GateCluster) {
    let servers = [Upstream::start().await, Upstream::start().await];
    let spec =
        json!({"upstreams": servers.each_ref().map(|server| &server.url), "routes": [keyed("/pay"), exempt("/**")]});
    let gate = site.gate("lost", spec).await;
    for path in ["/pay", "/plain"] {
        servers.iter().for_each(|server| server.answer(path, String::new()));
        gate.send(&format!("POST {path}"), &[ANN, &gate.key("k")], "1").await.expect_problem(504, "outcome_unknown");
        assert_eq!(servers[0].count(path) + servers[1].count(path), 1);
    }
}

async fn upstream_list_is_validated_and_shown(site: &GateCluster) {
    let urls: Vec<String> = (0..33).map(|_| dead()).collect();
    let gate = site.gate("lists", json!({"upstreams": urls[..32]})).await;
    let stored = gate.stored().await;
    assert!(stored["upstream"] == urls[0] && stored["upstreams"] == json!(urls[..32]), "{stored}");
    gate.put(json!({"upstreams": [urls[1]]})).await.expect_status(200);
    let stored = gate.stored().await;
    assert!(stored["upstream"] == urls[1] && stored.get("upstreams").is_none(), "{stored}");

    let forbidden = Upstream::start_on("127.0.0.2", None).await;
    for (spec, field) in [
        (json!({"upstreams": []}), "upstreams"),
        (json!({"upstreams": urls}), "upstreams"),
        (json!({"upstreams": [urls[0], forbidden.url]}), "upstreams[1]"),
        (json!({"upstreams": [urls[0], gate.api.url]}), "upstreams[1]"),
        (json!({"upstreams": [urls[0], format!("{}/v1", urls[1])]}), "upstreams[1]"),
        (json!({"upstreams": [urls[0], urls[1]], "upstream": urls[2]}), "upstream"),
        (json!({"upstream": null}), "upstream"),
        (json!({"host_header": "api.test"}), "host_header"),
    ] {
        gate.refuses(spec, &[field]).await;
    }
}

async fn upstream_can_get_its_own_host_header(site: &GateCluster) {
    let gate = site.gate("hosted", json!({})).await;
    let (own, client) = (address(&gate.upstream.url), gate.host());
    for (number, (mut spec, host)) in [
        (json!({}), client.as_str()),
        (json!({"host_header": "client"}), &client),
        (json!({"host_header": "upstream"}), own),
    ]
    .into_iter()
    .enumerate()
    {
        spec["routes"] = json!([keyed("/pay"), exempt("/**")]);
        gate.put(spec).await.expect_status(200);
        gate.stored().await;
        for path in ["/pay", "/plain"] {
            gate.send(&format!("POST {path}"), &[ANN, &gate.key(&number.to_string())], "").await.expect_status(200);
            gate.upstream.last(path).expect_header("host", host).expect_header("x-forwarded-host", &client);
        }
    }
}

async fn a_private_ca_is_trusted_and_the_log_says_why_a_connection_failed(site: &GateCluster) {
    let trusted = Upstream::with_tls(site.ca.certify("127.0.0.1")).await;
    let gate = site.gate("tls", json!({"upstream": trusted.url, "routes": [keyed("/pay"), exempt("/**")]})).await;
    gate.send("GET /", &[], "").await.expect_status(200);
    gate.send("POST /pay", &[ANN, &gate.key("k")], "").await.expect_status(200);
    assert_eq!((trusted.count("/"), trusted.count("/pay")), (1, 1));

    let untrusted = Upstream::with_tls(Ca::new("unknown").certify("127.0.0.1")).await;
    let misnamed = Upstream::with_tls(site.ca.certify("other.test")).await;
    let refusing = dead();
    for (url, cause) in
        [(&untrusted.url, "UnknownIssuer"), (&misnamed.url, "not valid for name"), (&refusing, "Connection refused")]
    {
        gate.put(json!({"upstream": url})).await.expect_status(200);
        gate.send("GET /", &[], "").await.expect_problem(503, "unavailable");
        site.wait_warning(&[address(url), cause]).await;
    }
}

#[tokio::test]
async fn a_node_does_not_start_with_a_ca_file_that_it_cannot_use() {
    let collector = dead();
    for (setting, text) in
        [("gates.ca", None), ("gates.ca", Some("no PEM")), ("traces.ca", None), ("traces.ca", Some(""))]
    {
        let builder = Cluster::builder().nodes(1).data_shards(1).with_gates();
        let mut cluster = builder.set("traces.endpoint", collector.replace("http:", "https:")).prepare();
        let file = cluster.dir().join("ca.pem");
        if let Some(text) = text {
            fs::write(&file, text).unwrap();
        }
        cluster.set(1, setting, file.to_str().unwrap());
        cluster.start(1);
        let node = cluster.node(1);
        assert!(!node.wait_exit(WAIT_MAX).await.success());
        assert!(node.log().contains(setting) && node.log().contains("ca.pem"), "{}", node.log());
    }
}
