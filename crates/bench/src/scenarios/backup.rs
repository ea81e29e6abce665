//! The scenario of a backup and its restore.

use tokio::time::sleep;

use super::{command::run, records::light_checks, report};
use crate::{
    idempotency::{Run, make},
    measuring::{SETTLE, wait},
    options::Options,
    systems::onceward::Target,
    usage::resident_mib,
};

pub async fn backup(target: &Target, options: &Options) {
    report::heading("backup", &format!("{} records with bodies of {} bytes", options.records, options.body_bytes));
    let Some(cluster) = target.own() else { return report::line("left out", "needs a cluster of its own") };
    let path = |name: &str| cluster.dir().join(name).display().to_string();
    make(&target.addresses, Run::new(options), options.records, |_| String::new()).await;
    sleep(SETTLE).await;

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
    run("restore", &["restore", "--from", &path("backups"), "--data-dir", &path("restored")]).await;
}

/// Returns the p99 of checks that are made while `work` runs.
async fn p99_ms(target: &Target, options: &Options, work: impl Future<Output = ()>) -> f64 {
    light_checks(target, options, work).await.0.ms(0.99)
}
