//! The `plans` scenario: checks with plans, quotas and slots are measured in turn, and each kind is compared with a
//! plain check.

use std::time::Instant;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::report;
use crate::{
    connection::{Protocol, build_check_request},
    generator::Load,
    keys::{KEY_PLACEHOLDER, Xorshift, format_key},
    measurement::{RandomKeyRequests, SETTLE_TIME, lazy_sleep, measure},
    options::Options,
    rounds::results::median,
    systems::onceward::TargetCluster,
    usage::{ResourceMeter, resident_mib},
};

const BATCH: u32 = 1_000;

pub async fn plans(target: &TargetCluster, options: &Options, connections: usize) -> anyhow::Result<()> {
    report::print_heading(
        "plans",
        &format!("{} assignments, {} keys, {connections} connections", options.buckets, options.scenario_keys()),
    );
    let policies = [
        ("plain", json!({"rate": "50/s"})),
        ("planned", json!({"rate": "5/s", "plans": {"pro": {"rate": "50/s"}}})),
        ("logged", json!({"rate": "50/s", "escrow": "off"})),
        ("monthly", json!({"algorithm": "calendar", "rate": "100000/month", "notify_at": [80, 100]})),
        ("slots", json!({"algorithm": "concurrency", "limit": 50})),
    ];
    for (name, mut policy) in policies {
        (policy["on_unavailable"], policy["timeout_ms"]) = (json!("deny"), json!(2_000));
        target.client.put_policy(&format!("bench-{name}"), &policy).await?;
    }
    assign_plans(target, options).await?;

    let item = |policy: &str| json!({"policy": format!("bench-{policy}"), "key": KEY_PLACEHOLDER});
    let named = json!({"policy": "bench-planned", "key": KEY_PLACEHOLDER, "plan": "pro"});
    let ahead = [
        ("a rate without a plan", json!({"checks": [item("plain")]})),
        ("with an assigned plan", json!({"checks": [item("planned")]})),
        ("with a named plan", json!({"checks": [named]})),
    ];
    compare_check_throughput(target, options, connections, &ahead).await;
    let all = [item("plain"), item("monthly"), item("slots")];
    let logged = [
        ("a logged check with an id", json!({"request_id": KEY_PLACEHOLDER, "checks": [item("logged")]})),
        ("without an id", json!({"checks": [item("logged")]})),
        ("a rate, a quota and a slot", json!({"request_id": KEY_PLACEHOLDER, "lease_ms": 1_000, "checks": all})),
    ];
    compare_check_throughput(target, options, connections, &logged).await;
    Ok(())
}

async fn assign_plans(target: &TargetCluster, options: &Options) -> anyhow::Result<()> {
    report::print_resident_memory(resident_mib(target));
    let began = Instant::now();
    for first in (0..options.buckets).step_by(BATCH as usize) {
        let batch =
            (first..options.buckets.min(first + BATCH)).map(|number| json!({"key": format_key(number), "plan": "pro"}));
        let body = json!({"assignments": batch.collect::<Vec<_>>()});
        let response = target.apis[0].try_json("POST", "/v1/policies/bench-planned/assignments", &body).await;
        anyhow::ensure!(
            response.as_ref().is_ok_and(|response| response.status == 200),
            "an import has failed: {response:?}"
        );
    }
    report::print_result("imported in", format!("{:.1} s", began.elapsed().as_secs_f64()));
    sleep(SETTLE_TIME.min(began.elapsed())).await;
    report::print_resident_memory(resident_mib(target));
    Ok(())
}

/// Reports the median admissions a second of each kind of check, and their ratio to the first kind's.
async fn compare_check_throughput(
    target: &TargetCluster,
    options: &Options,
    connections: usize,
    kinds: &[(&str, Value)],
) {
    let (mut rounds, mut turn) = (vec![Vec::new(); kinds.len()], 0);
    for _ in 0..options.rounds() {
        for ((_, body), rounds) in kinds.iter().zip(&mut rounds) {
            turn += 1;
            let requests = (0..connections as u64).map(|n| {
                let (mut draw, keys) = (Xorshift::new(turn << 32 | n), options.scenario_keys());
                let request = build_check_request(&body.to_string());
                // The request id goes into the first placeholder after the text `request_id`.
                let text = String::from_utf8_lossy(&request);
                let id = text.find("request_id").map(|at| text[..at].matches(KEY_PLACEHOLDER).count());
                RandomKeyRequests::new(Protocol::HTTP, request, move |slots: &mut [u32]| {
                    slots.fill(draw.next_below(keys));
                    id.into_iter().for_each(|id| slots[id] = draw.next_below(u32::MAX));
                })
            });
            let load = Load::start(&target.addresses, requests);
            let (measured, spent) =
                measure(load, &ResourceMeter::default(), options.warm_up(), lazy_sleep(options.measurement_duration()))
                    .await;
            rounds.push(measured.statuses.get(&200).map_or(0.0, |count| *count as f64) / spent.elapsed.as_secs_f64());
        }
    }
    let medians: Vec<f64> = rounds.iter().map(|rounds| median(rounds, |per_s| *per_s)).collect();
    for ((what, _), per_s) in kinds.iter().zip(&medians) {
        report::print_result(what, format!("{per_s:.0}/s, {:.2}", per_s / medians[0].max(1.0)));
    }
}
