//! The `slow-disk` scenario: the disk of one node becomes slow.

use std::{
    fs,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use onceward_tests::client::ApiClient;
use serde_json::json;
use tokio::{task::JoinSet, time::interval};

use super::report;
use crate::{
    generator::LoadStats,
    idempotency::{Record, RecordSettings},
    options::Options,
    systems::onceward::{ClusterVariant, cluster_builder},
};

const RATE_PER_S: u32 = 20;
const DELAYS_MS: [u32; 2] = [300, 4_000];

pub async fn slow_disk(options: &Options) -> anyhow::Result<()> {
    ensure!(options.url.is_empty() && options.nodes >= 3, "this needs a cluster of its own, with three nodes or more");
    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (source, library) = (path("slow_disk.c"), path("slow_disk.so"));
    fs::write(&source, include_str!("slow_disk.c"))?;
    let compiled = Command::new("cc").args(["-Wall", "-Werror", "-shared", "-fPIC", "-o", &library, &source]).status();
    ensure!(compiled.context("this needs a C compiler")?.success(), "slow_disk.c does not compile");
    for delay_ms in DELAYS_MS {
        report::print_heading(
            "slow-disk",
            &format!("syncs of {delay_ms} ms; {RATE_PER_S} keys/s through a healthy node | the slow one"),
        );
        let delay_file = path(&delay_ms.to_string());
        let builder = cluster_builder(options, ClusterVariant::Usual).env(1, "LD_PRELOAD", &library);
        let cluster = builder.env(1, "SYNC_DELAY_FILE", &delay_file).start().await;
        let measure = async |when: &str| {
            let (healthy, slow) =
                tokio::join!(begin_keys(cluster.api(2), options), begin_keys(cluster.api(1), options));
            report::print_result(
                when,
                [healthy, slow]
                    .map(|it| format!("p90 {:.1} ms, {}", it.latency_ms_at(0.9), it.status_summary()))
                    .join(" | "),
            );
        };
        measure("before").await;
        fs::write(&delay_file, delay_ms.to_string())?;
        measure(&format!("the first {} s", options.seconds)).await;
        measure("after that").await;
    }
    Ok(())
}

/// Begins new keys at a fixed rate, without waiting for earlier calls. A call that gets no response is counted as
/// status 0.
async fn begin_keys(api: ApiClient, options: &Options) -> LoadStats {
    let (run, mut ticks, mut calls) =
        (RecordSettings::new(options), interval(Duration::from_secs(1) / RATE_PER_S), JoinSet::new());
    for number in 0..(options.measurement_duration() * RATE_PER_S).as_secs() as u32 {
        ticks.tick().await;
        let (api, Record { account, key, .. }) = (api.clone(), Record::new(run, number));
        let body = json!({ "account": account, "key": key + &api.url, "fingerprint": "f" });
        calls.spawn(async move {
            let began = Instant::now();
            let response = api.try_json("POST", "/v1/idempotency/begin", &body).await;
            (response.map_or(0, |response| response.status), began.elapsed())
        });
    }
    let mut measured = LoadStats::new();
    calls.join_all().await.into_iter().for_each(|(status, took)| measured.on_response(status, took));
    measured
}
