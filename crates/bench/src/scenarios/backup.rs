//! The `backup` scenario: backs up a cluster under load, and restores it.

use std::time::{Duration, Instant};

use onceward_tests::{cluster::Cluster, process_stats::peak_resident_bytes};
use tokio::time::sleep;

use super::{command::run_and_measure, records::measure_light_check_load, report};
use crate::{
    idempotency::{RecordSettings, create_records},
    measurement::{SETTLE_TIME, lazy_sleep},
    options::Options,
    systems::onceward::{ClusterVariant, TargetCluster, cluster_builder},
    usage::resident_mib,
};

pub async fn backup(target: &mut TargetCluster, options: &Options) {
    report::print_heading(
        "backup",
        &format!("{} records with bodies of {} bytes", options.records, options.body_bytes),
    );
    let Some(cluster) = target.local_cluster() else {
        return report::print_result("left out", "needs a cluster of its own");
    };
    let path = |name: &str| cluster.dir().join(name).display().to_string();
    create_records(&target.addresses, RecordSettings::new(options), options.records, |_| String::new()).await;
    sleep(SETTLE_TIME).await;

    let before = check_p99_ms_during(target, options, lazy_sleep(options.measurement_duration())).await;
    report::print_resident_memory(resident_mib(target));
    let backing_up = async {
        let printed =
            run_and_measure("backup", &["backup", "--json", "--to", &path("backups"), "--url", &target.apis[0].url])
                .await;
        report::print_resident_memory(resident_mib(target));
        let manifest: serde_json::Value = serde_json::from_str(&printed).expect("a manifest");
        let sum = |field| manifest["shards"].as_array().into_iter().flatten().filter_map(move |it| it[field].as_f64());
        let (rows, bytes): (f64, f64) = (sum("rows").sum(), sum("bytes").sum());
        report::print_result("size", format!("{rows} rows in {:.0} MB", bytes / 1e6));
    };
    let during = check_p99_ms_during(target, options, backing_up).await;
    let after = check_p99_ms_during(target, options, lazy_sleep(options.measurement_duration())).await;
    report::print_result(
        "p99 ms of checks, before / during / after",
        format!("{before:.1} / {during:.1} / {after:.1}"),
    );
    let backups = path("backups");
    restore(target.local_cluster_mut().expect("it has one"), options, &backups).await;
}

/// Wipes the old cluster, restores a new one from the backup, and reports how long that takes.
async fn restore(old: &mut Cluster, options: &Options, backups: &str) {
    old.kill_all();
    old.ids().for_each(|id| old.node(id).wipe());
    let mut new = cluster_builder(options, ClusterVariant::Usual).prepare();
    run_and_measure(
        "restore",
        &["restore", "--from", backups, "--config", &new.node(1).config_file.display().to_string()],
    )
    .await;
    let began = Instant::now();
    new.start_all();
    for id in new.ids() {
        while !new.api(id).is_ready().await {
            assert!(new.ids().all(|id| new.node(id).is_running()), "a restored node has exited");
            sleep(Duration::from_millis(100)).await;
        }
    }
    let peak_mib = new.pids().into_iter().map(peak_resident_bytes).max().unwrap_or(0) >> 20;
    report::print_result(
        "until all nodes are ready",
        format!("{:.1} s, with at most {peak_mib} MiB", began.elapsed().as_secs_f64()),
    );
}

/// Returns the p99 of checks that are made while `work` runs.
async fn check_p99_ms_during(target: &TargetCluster, options: &Options, work: impl Future<Output = ()>) -> f64 {
    measure_light_check_load(target, options, work).await.0.latency_ms_at(0.99)
}
