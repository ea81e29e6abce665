//! Generates `docs/metrics.md` from the response of `/metrics`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    fs,
    time::Duration,
};

use onceward_core::{format::Format, webhooks::QualifiedInboxName};
use onceward_dispatch::{DispatchStats, InboxBacklog};
use onceward_shard::{CheckDecision, Degraded, NodeStats};
use onceward_transport::BuildInfo;

use crate::support::{allowed, answer, api};

const INTRODUCTION: &str = "\
# Metrics

This page is made from `GET /metrics`, which every node serves in the OpenMetrics format. An API token needs the
permission `metrics`. Each node counts its own work, and a metric with labels may be missing until it has a value.
[Operations](operations.md) says what to watch.

| metric | type | labels | meaning |
|---|---|---|---|
";

#[tokio::test]
async fn the_reference_of_metrics_is_up_to_date() {
    let api = api();
    // A metric with labels appears only once it has a value.
    let metrics = &api.frontends.frontend.metrics;
    metrics.record_shadow_check("api", "allowed");
    metrics.record_check(&CheckDecision { degraded: vec![Some(Degraded::Local)], ..answer(vec![allowed()]) });
    metrics.record_policy_check("api", true);
    metrics.record_batch_line("/v1/limits/check", axum::http::StatusCode::NOT_FOUND);
    metrics.record_begin("started");
    metrics.record_completion("completed");
    metrics.record_publish("published");
    metrics.record_gate_request("passed", Duration::ZERO);
    metrics.record_gate_caller("shop", "known");
    metrics.record_gate_cost("missing");
    metrics.record_credential_lookup("known");
    metrics.record_inbox_request("shop/hooks", "stored");
    metrics.set_certificate_expiry("http.tls", 0);
    metrics.record_envoy_request("ok", Duration::ZERO);
    metrics.record_unknown_domain("api");
    api.call("GET", "/livez", "").await;
    let backlogs =
        vec![InboxBacklog { inbox: QualifiedInboxName::from_url("inbox:shop/hooks").unwrap(), events: 0, oldest_s: 0 }];
    let build = Some(BuildInfo::of_this_binary(Format::NEWEST));
    let stats = NodeStats { build, disk_free_bytes: Some(0), ..api.frontends.services.node.stats() };
    let text = metrics.render(&stats, &DispatchStats { backlogs, ..DispatchStats::default() });

    let mut rows = BTreeMap::new();
    for metric in text.split("# HELP ").skip(1) {
        let mut lines = metric.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
        let pairs = lines.filter_map(|sample| sample.split_once('{')).flat_map(|(_, labels)| labels.split("\","));
        let labels: BTreeSet<_> = pairs.filter_map(|pair| Some(pair.split_once('=')?.0)).collect();
        let labels: Vec<_> = labels.iter().filter(|label| **label != "le").map(|label| format!("`{label}`")).collect();
        let suffix = if kind == "counter" { "_total" } else { "" };
        rows.insert(name, format!("| `{name}{suffix}` | {kind} | {} | {help} |", labels.join(", ")));
    }
    for file in fs::read_dir("../http/src/metrics").unwrap() {
        let source = fs::read_to_string(file.unwrap().path()).unwrap();
        let names =
            source.split(".register(").filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next());
        for name in names {
            assert!(rows.keys().any(|known| known.ends_with(name)), "give the metric {name} a value in this test");
        }
    }
    let mut page = INTRODUCTION.to_owned();
    rows.values().for_each(|row| writeln!(page, "{row}").unwrap());
    super::assert_up_to_date("metrics.md", &page);
}
