//! The `sustained` scenario: idempotency keys are created at full speed for much longer than their TTL.

use std::time::Instant;

use anyhow::Context;

use super::{growth::memory_and_disk_cells, report};
use crate::{
    generator::Load,
    idempotency::{KeyPattern, RecordSettings, counter},
    measurement::wait,
    options::Options,
    systems::onceward::{ClusterVariant, TargetCluster},
};

const LIFETIMES: u32 = 10;

pub async fn sustained(options: &Options, connections: usize) -> anyhow::Result<()> {
    for &accounts in &options.accounts {
        let target = TargetCluster::start_or_connect(options, ClusterVariant::Usual).await?;
        let cluster = target.own().context("it needs a cluster of its own, without --url")?;
        report::heading(
            "sustained",
            &format!("keys of {accounts} accounts that live {} s; the most of any node", options.seconds),
        );
        println!("| lifetimes | keys/s | expiry is late by s | peak MiB of memory | MB on disk |");
        println!("|---|---|---|---|---|");
        let (run, keys) = (RecordSettings { accounts, ..RecordSettings::new(options) }, counter());
        let pattern = KeyPattern::Expiring { ttl_ms: options.seconds * 1_000 };
        let load = Load::start(&target.addresses, (0..connections).map(|_| pattern.requests(run, keys.clone())));
        load.connected().await;
        load.begin_measuring();
        for lifetime in 1..=LIFETIMES {
            let (before, began, mut late_s) = (keys.get(), Instant::now(), 0.0_f64);
            load.during(wait(options.length())).await;
            let rate = f64::from(keys.get() - before) / began.elapsed().as_secs_f64();
            for api in &target.apis {
                late_s = late_s.max(load.during(api.metric("onceward_expiry_late_seconds")).await);
            }
            println!("| {lifetime} | {rate:.0} | {late_s:.1} | {} |", memory_and_disk_cells(cluster));
        }
        report::line("all keys", load.stop().await.summary());
    }
    Ok(())
}
