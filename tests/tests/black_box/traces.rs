//! Tests that all work caused by a traced request, on any node, belongs to its trace.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    time::{Duration, Instant},
};

use onceward_tests::{
    cluster::Cluster,
    receiver::{Delivery, Receiver},
};
use opentelemetry_proto::tonic::{collector::trace::v1::ExportTraceServiceRequest, trace::v1::Span};
use prost::Message;
use serde_json::json;

use crate::{
    WAIT_MAX,
    gates::{
        upstream::{Ca, Upstream},
        wire::response,
    },
    until,
};

const SOON: Duration = Duration::from_secs(20);
const COLLECTOR: &str = "/v1/traces";
/// The span id of the caller in these tests.
const CALLER: u64 = 0xca11;

/// The spans that arrived, by trace.
fn traces(collector: &Receiver) -> BTreeMap<u128, Vec<Span>> {
    let mut traces = BTreeMap::<_, Vec<Span>>::new();
    for export in collector.deliveries(COLLECTOR) {
        let export = ExportTraceServiceRequest::decode(&export.body[..]).unwrap();
        let spans =
            export.resource_spans.into_iter().flat_map(|resource| resource.scope_spans).flat_map(|scope| scope.spans);
        for span in spans {
            let id = u128::from_be_bytes(span.trace_id[..].try_into().unwrap());
            traces.entry(id).or_default().push(span);
        }
    }
    traces
}

fn names(spans: &[Span]) -> BTreeSet<&str> {
    spans.iter().map(|span| span.name.as_str()).collect()
}

/// A cluster that sends its spans at once.
async fn traced_cluster(collector: &Receiver) -> Cluster {
    let loopback = toml::Value::Array(vec!["127.0.0.0/8".into()]);
    let mut builder = Cluster::builder().with_gates().set("webhooks.allow_private", loopback);
    builder = builder.set("traces.endpoint", collector.url(COLLECTOR)).set("traces.one_in", 0);
    for node in 1..=3 {
        builder = builder.env(node, "OTEL_BSP_SCHEDULE_DELAY", "50");
    }
    builder.start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn message_has_one_trace_from_publish_to_delivery_across_all_nodes() {
    let (collector, receiver) = (Receiver::start().await, Receiver::start().await);
    let mut cluster = traced_cluster(&collector).await;
    cluster.api(1).create_app("acme").await;
    cluster.api(1).create_endpoint("acme", &receiver, "/hook", json!({})).await;
    let message = json!({ "eventType": "paid", "payload": { "id": 1 } }).to_string();
    for (trace, api) in (1_u128..).zip(cluster.apis()) {
        let parent = format!("00-{trace:032x}-{CALLER:016x}-01");
        let headers = [("content-type", "application/json"), ("traceparent", parent.as_str())];
        let published = api.send("POST", "/api/v1/app/acme/msg", &headers, message.clone().into_bytes()).await;
        published.unwrap().expect_status(202);
    }
    let expected = BTreeSet::from(["POST /api/v1/app/{app_id}/msg", "log", "deliver"]);
    let deadline = Instant::now() + SOON;
    let traces = loop {
        let traces = traces(&collector);
        let is_whole = |trace| traces.get(&trace).is_some_and(|spans| expected.is_subset(&names(spans)));
        if (1..=3).all(is_whole) {
            break traces;
        }
        assert!(Instant::now() < deadline, "incomplete: {traces:#?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert_eq!(traces.keys().copied().collect::<Vec<_>>(), [1, 2, 3], "nothing else is traced");

    // One of the three nodes leads the shard of the application.
    let forwarded = traces.values().filter(|spans| names(spans).is_superset(&BTreeSet::from(["forward", "lead"])));
    assert_eq!(forwarded.count(), 2, "{traces:#?}");
    let deliveries = receiver.wait("/hook", 3, SOON).await;
    for (trace, spans) in &traces {
        let ids: BTreeSet<&[u8]> = spans.iter().map(|span| &span.span_id[..]).collect();
        for span in spans {
            let parent = &span.parent_span_id[..];
            assert!(ids.contains(parent) || parent == CALLER.to_be_bytes(), "{span:?} has no parent in {spans:#?}");
        }
        let sent = spans.iter().find(|span| span.name == "deliver").unwrap();
        let sent = u64::from_be_bytes(sent.span_id[..].try_into().unwrap());
        let told = format!("00-{trace:032x}-{sent:016x}-01");
        assert!(deliveries.iter().any(|delivery: &Delivery| delivery.header("traceparent") == told), "{deliveries:#?}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gate_request_and_its_upstream_call_share_one_trace() {
    let (collector, behind) = (Receiver::start().await, Receiver::start().await);
    let mut cluster = traced_cluster(&collector).await;
    let routes = json!([{ "path": "/payments", "idempotency": { "on_lease_expiry": "hold" } }, { "path": "/**", "exempt": true }]);
    let gate = json!({ "upstream": behind.url(""), "account": "{header.x-api-key|hash}", "routes": routes });
    cluster.api(1).try_json("PUT", "/v1/gates/shop", &gate).await.unwrap().expect_status(201);
    for (trace, path) in [(1_u128, "/payments"), (2, "/other")] {
        let parent = format!("00-{trace:032x}-{CALLER:016x}-01");
        let headers = [("x-api-key", "key of ann"), ("idempotency-key", "k"), ("traceparent", parent.as_str())];
        cluster.gates()[0].send("POST", path, &headers, b"{}".to_vec()).await.unwrap().expect_status(200);
        let deadline = Instant::now() + SOON;
        let called = loop {
            let spans = traces(&collector).remove(&trace).unwrap_or_default();
            if names(&spans).is_superset(&BTreeSet::from(["gate", "call"])) {
                break spans.into_iter().find(|span| span.name == "call").unwrap();
            }
            assert!(Instant::now() < deadline, "incomplete: {spans:#?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        };
        let called = u64::from_be_bytes(called.span_id[..].try_into().unwrap());
        let told = format!("00-{trace:032x}-{called:016x}-01");
        assert_eq!(behind.deliveries(path)[0].header("traceparent"), told, "the API goes on with the trace");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collector_with_a_private_ca_gets_the_spans_of_the_nodes_that_trust_it() {
    let ca = Ca::new("private");
    let collector = Upstream::with_tls(ca.certify("127.0.0.1")).await;
    collector.answer(COLLECTOR, response(200, &[], ""));
    let builder = Cluster::builder().data_shards(1).set("traces.endpoint", format!("{}{COLLECTOR}", collector.url));
    let mut cluster = builder.set("traces.one_in", 0).prepare();
    let file = cluster.dir().join("ca.pem");
    fs::write(&file, ca.pem()).unwrap();
    cluster.set(1, "traces.ca", file.to_str().unwrap());
    cluster.set(2, "gates.ca", file.to_str().unwrap());
    cluster.ids().for_each(|node| cluster.node(node).env("OTEL_BSP_SCHEDULE_DELAY", "50"));
    cluster.node(1).init();
    cluster.start_all();
    cluster.wait_all_ready().await;
    for node in [1, 2] {
        let parent = format!("00-{node:032x}-{CALLER:016x}-01");
        let answer = cluster.api(node).send("GET", "/v1/policies", &[("traceparent", &parent)], Vec::new()).await;
        answer.unwrap().expect_status(200);
    }
    until("the spans of node 1 arrive", WAIT_MAX, async || {
        let exports = collector.requests(COLLECTOR);
        let exports = exports.iter().map(|export| ExportTraceServiceRequest::decode(&export.body[..]).unwrap());
        let mut spans = exports
            .flat_map(|export| export.resource_spans)
            .flat_map(|resource| resource.scope_spans)
            .flat_map(|scope| scope.spans);
        spans.any(|span| span.trace_id == 1_u128.to_be_bytes())
    })
    .await;
    cluster.node(2).wait_log(0, "UnknownIssuer", SOON).await;
}
