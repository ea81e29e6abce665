//! Tests that a request is rate limited whatever a client sends. This Envoy responds with 500 if it gets an error.

use futures::future::join_all;
use onceward_tests::{cluster::Cluster, envoy::route, ports::free_port, receiver::Receiver};
use serde_json::{Value, json};

use super::{Envoy, listening, put_domain};
use crate::{WAIT_MAX, until};

const LIMITS: &str = "
domain: d
descriptors:
- {key: agent, rate_limit: {unit: hour, requests_per_unit: 1}}
- {key: agent, value: 'bot*', share_threshold: true, rate_limit: {unit: hour, requests_per_unit: 1}}
- {key: number, descriptors: [{key: agent, rate_limit: {unit: hour, requests_per_unit: 1}}]}
- {key: fast, rate_limit: {unit: second, requests_per_unit: 1000}}
";

fn agent(key: &str) -> Value {
    json!({"request_headers": {"header_name": "user-agent", "descriptor_key": key}})
}

/// A route with this many descriptors, each with a bucket of its own.
fn many(count: usize) -> Value {
    let number =
        |n: usize| json!({"generic_key": {"descriptor_key": "number", "descriptor_value": format!("{count}.{n}")}});
    route(&format!("/{count}"), "d", (0..count).map(|n| json!({"actions": [number(n), agent("agent")]})).collect())
}

#[tokio::test]
async fn no_client_input_makes_the_rate_limit_service_return_an_error() {
    require!("envoy");
    let ports = [free_port()];
    let mut cluster = listening(Cluster::builder().data_shards(2), &ports).start().await;
    cluster.wait_linked().await;
    put_domain(&cluster, "d", LIMITS).await.expect_status(201);
    let api = Receiver::start().await;
    let mut routes = vec![
        route("/agent", "d", vec![json!({"actions": [agent("agent")]})]),
        route("/fast", "d", vec![json!({"actions": [agent("fast")]})]),
        route(
            "/entries",
            "d",
            vec![json!({"actions": vec![agent("agent"); 500]}), json!({"actions": [agent("agent")]})],
        ),
        many(65),
        many(1_025),
    ];
    // The receiver accepts only headers that are UTF-8.
    routes.iter_mut().for_each(|route| route["request_headers_to_remove"] = json!(["user-agent"]));
    let envoy = Envoy::start(cluster.dir(), &api, &ports, routes).await;

    let long = |last: u8| [vec![0xe9; 70_000], vec![last]].concat();
    let mut wrong = Vec::new();
    for (what, path, agent, expected) in [
        ("Latin-1", "/agent", b"caf\xe9".to_vec(), [200, 429]),
        ("another byte has another bucket", "/agent", b"caf\xe8".to_vec(), [200, 429]),
        ("so has its escape", "/agent", b"caf%E9".to_vec(), [200, 429]),
        ("a pattern", "/agent", b"bot\xff".to_vec(), [200, 429]),
        ("the same pattern", "/agent", b"bot\xc3".to_vec(), [429, 429]),
        ("a long value", "/agent", long(b'a'), [200, 429]),
        ("another end has another bucket", "/agent", long(b'b'), [200, 429]),
        ("many entries", "/entries", vec![b'e'; 200], [200, 429]),
        ("many descriptors", "/65", b"curl".to_vec(), [200, 429]),
        ("too many descriptors", "/1025", b"curl".to_vec(), [429, 429]),
        ("too many bytes", "/65", long(b'c'), [429, 429]),
    ] {
        let statuses = [envoy.send(path, "user-agent", &agent).await, envoy.send(path, "user-agent", &agent).await];
        if statuses != expected {
            wrong.push(format!("{what}: {statuses:?}"));
        }
    }

    // Envoy writes only whole seconds. This bucket is full again after 1 to 1.0625 s.
    let fast = envoy.client.send("POST", "/fast", &[("user-agent", "curl")], Vec::new()).await.unwrap();
    if fast.header("x-ratelimit-reset") != Some("2") {
        wrong.push(format!("the reset is not rounded up: {fast:?}"));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    let outcome = |name: &str| format!("onceward_envoy_request_duration_seconds_count{{outcome=\"{name}\"}}");
    assert_eq!(cluster.api(1).metric(&outcome("too_large")).await, 4.0);

    // A flood doesn't lift a limit either.
    cluster.node(1).stop().await;
    cluster.set(1, "http.max_in_flight", 1);
    cluster.start(1);
    let spent = async || envoy.send("/agent", "user-agent", b"caf\xe9").await;
    until("the node is back", WAIT_MAX, async || spent().await == 429).await;
    until("the node is overloaded", WAIT_MAX, async || {
        let statuses = join_all((0..32).map(|_| spent())).await;
        assert_eq!(statuses, [429; 32]);
        cluster.api(1).get("/metrics").await.body.contains(&outcome("overloaded"))
    })
    .await;
}
