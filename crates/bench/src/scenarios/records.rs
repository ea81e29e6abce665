//! The `records` scenario: many idempotency records are created, and then expire at once.

use std::time::{Duration, Instant};

use onceward_tests::client::metric;

use super::report;
use crate::{
    generator::{Load, LoadStats},
    idempotency::{RecordSettings, create_records},
    measurement::{SETTLE_TIME, WARM_UP, lazy_sleep, measure, uniform_checks},
    options::Options,
    systems::{
        onceward::TargetCluster,
        running_system::{NEVER_FULL_LIMIT, RunningSystem},
    },
    usage::{ResourceUsage, resident_mib},
};

/// Returns the size of the live rows on all nodes together, without the log.
pub async fn live_bytes(target: &TargetCluster) -> f64 {
    let mut sum = 0.0;
    for api in &target.apis {
        let text = api.get("/metrics").await.expect_status(200).body;
        let bytes_of = |family: &str| metric(&text, &format!("onceward_store_live_bytes{{family=\"{family}\"}}"));
        sum += bytes_of("state") + bytes_of("expiry");
    }
    sum
}

pub async fn records(target: &TargetCluster, options: &Options) {
    let count = options.records;
    report::print_heading("records", &format!("{count} completed records with bodies of {} bytes", options.body_bytes));
    let before = live_bytes(target).await;
    report::print_resident_memory(resident_mib(target));
    let (run, began) = (RecordSettings::new(options), Instant::now());
    // The lifetime is longer than creating the records takes, so that all exist before the first one expires.
    let lifetime = Duration::from_secs(60) + Duration::from_micros(250) * count;
    create_records(&target.addresses, run, count, move |_| {
        format!(",\"ttl_ms\":{}", (lifetime.saturating_sub(began.elapsed())).as_millis().max(1_000))
    })
    .await;
    report::print_result("made in", format!("{:.1} s", began.elapsed().as_secs_f64()));
    tokio::time::sleep(SETTLE_TIME).await;
    let bytes = (live_bytes(target).await - before) / target.apis.len() as f64;
    report::print_result("disk a record and node, log excluded", format!("{:.0} bytes", bytes / f64::from(count)));
    report::print_resident_memory(resident_mib(target));

    let calm = lifetime.saturating_sub(began.elapsed()).saturating_sub(Duration::from_secs(options.seconds + 4));
    tokio::time::sleep(calm).await;
    let (quiet, spent) = measure_light_check_load(target, options, lazy_sleep(options.measurement_duration())).await;
    report::print_load_stats("check", &quiet, &spent);
    tokio::time::sleep(lifetime.saturating_sub(began.elapsed())).await;
    let (expiring, spent) = measure_light_check_load(target, options, lazy_sleep(options.measurement_duration())).await;
    report::print_load_stats("check", &expiring, &spent);
    report::print_result(
        "p99 ms of checks, before / while expiring",
        format!("{:.1} / {:.1}", quiet.latency_ms_at(0.99), expiring.latency_ms_at(0.99)),
    );
    report::print_resident_memory(resident_mib(target));
}

/// Measures a light load of checks while `meanwhile` runs. It uses few connections, and stays far below the cluster's
/// capacity.
pub async fn measure_light_check_load(
    target: &TargetCluster,
    options: &Options,
    meanwhile: impl Future<Output = ()>,
) -> (LoadStats, ResourceUsage) {
    let load = Load::start(&target.addresses, uniform_checks(&NEVER_FULL_LIMIT, options.scenario_keys(), 16));
    measure(load, &target.meter(), WARM_UP, meanwhile).await
}
