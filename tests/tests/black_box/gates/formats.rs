//! Tests of gates in a cluster that still has format 2, and of their records after the format upgrade.

use serde_json::json;

use super::{
    WAIT_MAX, cluster,
    fingerprints::form,
    site::{ANN, GateCluster, exempt, keyed, keyed_with, merged},
    upstream::dead,
};
use crate::{command, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_fields_wait_for_format_3_and_older_records_are_still_replayed() {
    let mut site = GateCluster::start(
        cluster().data_shards(1).set("node.max_format", 2).set("http.trusted_proxies", vec!["192.0.2.1"]),
    )
    .await;
    let spec = json!({"routes": [keyed("/**")]});
    let (gate, other) = (site.gate("old", spec.clone()).await, site.gate("other", spec).await);
    let stored = gate.stored().await;
    let draft = site.draft("new").await;
    let route = |more| json!({"routes": [merged(exempt("/**"), more)]});
    let limit =
        |more| json!({"routes": [{"path": "/**", "limits": [merged(json!({"policy": "many", "key": "a"}), more)]}]});
    let novelties = [
        limit(json!({"plan": "{header.x-plan}"})),
        limit(json!({"settle": "openai"})),
        limit(json!({"counts": [401]})),
        json!({"upstreams": [draft.upstream.url, dead()]}),
        json!({"host_header": "upstream"}),
        json!({"hosts": ["*.new.test"]}),
        json!({"cors_origins": ["*"]}),
        route(json!({"timeout_ms": 90_000})),
        route(json!({"connect_timeout_ms": 1_000})),
        route(json!({"idle_timeout_ms": 1_000})),
        json!({"routes": [keyed_with("/**", json!({"frees": [503]}))]}),
    ];
    for spec in &novelties {
        let answer = draft.put(spec.clone()).await;
        assert!(answer.status == 409 && answer.body.contains("onceward upgrade finish"), "{spec}: {answer:?}");
    }
    let (plain, upload, (content_type, file)) = (gate.key("plain"), gate.key("form"), form("first", "text"));
    let requests = [("POST /pay", &[ANN, &plain][..], "1"), ("POST /files", &[ANN, &upload, &content_type], &file)];
    for (request, headers, body) in requests {
        gate.send(request, headers, body).await.expect_status(200);
        gate.retry(request, headers, body).await.expect_replay("1");
    }

    site.cluster.stop_all().await;
    site.cluster.ids().for_each(|node| site.cluster.set(node, "node.max_format", 3));
    site.cluster.start_all();
    site.cluster.wait_all_ready().await;
    site.cluster.wait_linked().await;
    until("the upgrade is finished", WAIT_MAX, async || command(&site.cluster, 1, &["upgrade", "finish"]).0 == 0).await;
    for api in site.cluster.apis() {
        until("the node knows it", WAIT_MAX, async || api.metric("onceward_cluster_format").await == 3.0).await;
    }
    site.cluster.wait_serving("many").await;

    for newest in [json!({"key": "{method}", "resets": [302]}), json!({"key": "{method|nfkc}"})] {
        let answer = draft.put(limit(newest)).await;
        assert!(answer.status == 409 && answer.body.contains("format 5"), "{answer:?}");
    }
    assert_eq!(gate.stored().await, stored);
    for (request, headers, body) in requests {
        gate.retry(request, headers, body).await.expect_replay("1");
        gate.retry(request, headers, "another body").await.expect_problem(422, "fingerprint_mismatch");
    }
    let fresh = [ANN, &gate.key("fresh")];
    gate.send("POST /pay", &fresh, "1").await.expect_status(200);
    other.retry("POST /pay", &fresh, "1").await.expect_problem(422, "fingerprint_mismatch");
    draft.put(json!({})).await.expect_status(201);
    for spec in novelties {
        draft.put(spec).await.expect_status(200);
    }
    let url = format!("{}/who", draft.upstream.url);
    for answer in [
        draft.put_exactly(&json!({"upstream": dead(), "identify": {"url": url}, "routes": [keyed("/**")]})).await,
        draft.put(json!({"account": "{header.authorization|credential|hash}"})).await,
        draft.put(limit(json!({"settle": "openai", "include_usage": false}))).await,
        draft.put(route(json!({"read_on_ms": 0}))).await,
    ] {
        assert!(answer.status == 409 && answer.body.contains("format 4"), "{answer:?}");
    }
    site.cluster.assert_equal_data().await;
}
