//! The `backup` scenario: backs up a cluster under load, and restores it.

use std::time::{Duration, Instant};

use onceward_tests::{cluster::Cluster, process_stats::peak_resident_bytes};
use tokio::time::sleep;

use super::{command::run, records::light_checks, report};
use crate::{
    idempotency::{RecordSettings, create_records},
    measurement::{SETTLE_TIME, wait},
    options::Options,
    systems::onceward::{ClusterVariant, TargetCluster, builder},
    usage::resident_mib,
};

pub async fn backup(target: &mut TargetCluster, options: &Options) {
    report::heading("backup", &format!("{} records with bodies of {} bytes", options.records, options.body_bytes));
    let Some(cluster) = target.own() else { return report::line("left out", "needs a cluster of its own") };
    let path = |name: &str| cluster.dir().join(name).display().to_string();
    create_records(&target.addresses, RecordSettings::new(options), options.records, |_| String::new()).await;
    sleep(SETTLE_TIME).await;

    let before = p99_ms(target, options, wait(options.length())).await;
    report::resident(resident_mib(target));
    let backing_up = async {
        let printed =
            run("backup", &["backup", "--json", "--to", &path("backups"), "--url", &target.apis[0].url]).await;
        report::resident(resident_mib(target));
        let manifest: serde_json::Value = serde_json::from_str(&printed).expect("a manifest");
        let sum = |field| manifest["shards"].as_array().into_iter().flatten().filter_map(move |it| it[field].as_f64());
        let (rows, bytes): (f64, f64) = (sum("rows").sum(), sum("bytes").sum());
        report::line("size", format!("{rows} rows in {:.0} MB", bytes / 1e6));
    };
    let during = p99_ms(target, options, backing_up).await;
    let after = p99_ms(target, options, wait(options.length())).await;
    report::line("p99 ms of checks, before / during / after", format!("{before:.1} / {during:.1} / {after:.1}"));
    let backups = path("backups");
    restore(target.own_mut().expect("it has one"), options, &backups).await;
}

/// Wipes the old cluster, restores a new one from the backup, and reports how long that takes.
async fn restore(old: &mut Cluster, options: &Options, backups: &str) {
    old.kill_all();
    old.ids().for_each(|id| old.node(id).wipe());
    let mut new = builder(options, ClusterVariant::Usual).prepare();
    run("restore", &["restore", "--from", backups, "--config", &new.node(1).config_file.display().to_string()]).await;
    let began = Instant::now();
    new.start_all();
    for id in new.ids() {
        while !new.api(id).is_ready().await {
            assert!(new.ids().all(|id| new.node(id).is_running()), "a restored node has exited");
            sleep(Duration::from_millis(100)).await;
        }
    }
    let peak_mib = new.pids().into_iter().map(peak_resident_bytes).max().unwrap_or(0) >> 20;
    report::line(
        "until all nodes are ready",
        format!("{:.1} s, with at most {peak_mib} MiB", began.elapsed().as_secs_f64()),
    );
}

/// Returns the p99 of checks that are made while `work` runs.
async fn p99_ms(target: &TargetCluster, options: &Options, work: impl Future<Output = ()>) -> f64 {
    light_checks(target, options, work).await.0.ms(0.99)
}
