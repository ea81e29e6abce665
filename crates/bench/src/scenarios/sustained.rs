//! The `sustained` scenario: idempotency keys are created at full speed for much longer than their TTL.

use std::time::Instant;

use anyhow::Context;

use super::{growth::memory_and_disk_cells, report};
use crate::{
    generator::Load,
    idempotency::{KeyPattern, RecordSettings, new_shared_counter},
    measurement::lazy_sleep,
    options::Options,
    systems::onceward::{ClusterVariant, TargetCluster},
};

const LIFETIMES: u32 = 10;

pub async fn sustained(options: &Options, connections: usize) -> anyhow::Result<()> {
    for &accounts in &options.accounts {
        let target = TargetCluster::start_or_connect(options, ClusterVariant::Usual).await?;
        let cluster = target.local_cluster().context("it needs a cluster of its own, without --url")?;
        report::print_heading(
            "sustained",
            &format!("keys of {accounts} accounts that live {} s; the most of any node", options.seconds),
        );
        println!("| lifetimes | keys/s | expiry is late by s | peak MiB of memory | MB on disk |");
        println!("|---|---|---|---|---|");
        let (run, keys) = (RecordSettings { accounts, ..RecordSettings::new(options) }, new_shared_counter());
        let pattern = KeyPattern::Expiring { ttl_ms: options.seconds * 1_000 };
        let load = Load::start(&target.addresses, (0..connections).map(|_| pattern.requests(run, keys.clone())));
        load.wait_until_connected().await;
        load.begin_measuring();
        for lifetime in 1..=LIFETIMES {
            let (before, began, mut late_s) = (keys.get(), Instant::now(), 0.0_f64);
            load.drive_until(lazy_sleep(options.measurement_duration())).await;
            let rate = f64::from(keys.get() - before) / began.elapsed().as_secs_f64();
            for api in &target.apis {
                late_s = late_s.max(load.drive_until(api.metric("onceward_expiry_late_seconds")).await);
            }
            println!("| {lifetime} | {rate:.0} | {late_s:.1} | {} |", memory_and_disk_cells(cluster));
        }
        report::print_result("all keys", load.stop().await.status_summary());
    }
    Ok(())
}
