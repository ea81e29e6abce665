//! The `backlog` scenario: messages and buckets expire while new ones are added at full speed.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use onceward_tests::wall_clocks::WallClocks;
use tokio::task::LocalSet;

use super::{
    cluster::{batches_by_shard, make_buckets},
    growth::{CLOCK_JUMP_DAYS, publish},
    publishing::WebhookApps,
    receiver::{self, DeliveryTracker},
    report,
};
use crate::{
    options::Options,
    systems::onceward::{ClusterVariant, TargetCluster},
};

/// New items are added in steps of this fraction of the backlog, and the metrics are read between the steps.
const STEPS: u32 = 20;
/// The expiry lag above which the backlog is still being worked off. Its rows are years overdue, and no other row is
/// this late.
const BACKLOG_LAG_MIN: Duration = Duration::from_secs(86_400);

pub async fn backlog(options: &Options, connections: usize) -> anyhow::Result<()> {
    let Options { messages, buckets, .. } = *options;
    report::print_heading("backlog", &format!("{messages} messages or {buckets} buckets come due under full load"));
    println!("| of | added/s before | added/s meanwhile | expired/s |");
    println!("|---|---|---|---|");
    let measuring = async {
        let (target, tracker) =
            (TargetCluster::start_or_connect(options, ClusterVariant::Usual).await?, Rc::new(DeliveryTracker::new(1)));
        let apps = Rc::new(WebhookApps::create(&target, 1, 1, &receiver::listen(tracker.clone()).await?).await);
        let add =
            async |target: &TargetCluster, _, count| drop(publish(target, connections, &apps, &tracker, count).await);
        println!("| messages | {} |", add_while_expiring(target, messages, add).await?);

        let add = async |target: &TargetCluster, first, count| {
            let failed = make_buckets(target, batches_by_shard(target, first..first + count)).await;
            assert_eq!(failed, 0, "requests for new buckets have failed");
        };
        println!(
            "| buckets | {} |",
            add_while_expiring(TargetCluster::start_or_connect(options, ClusterVariant::Usual).await?, buckets, add)
                .await?
        );
        Ok(())
    };
    LocalSet::new().run_until(measuring).await
}

/// Adds `count` items, moves the clocks past their expiry, and adds more until they have expired. `add` takes the
/// number of the first item and how many to add. Returns the table cells with the rates.
async fn add_while_expiring(
    mut target: TargetCluster,
    count: u32,
    add: impl AsyncFn(&TargetCluster, u32, u32),
) -> anyhow::Result<String> {
    target.local_cluster().context("it needs a cluster of its own, without --url")?;
    let began = Instant::now();
    add(&target, 0, count).await;
    let before = f64::from(count) / began.elapsed().as_secs_f64();

    let (clocks, cluster) = (WallClocks::new(), target.local_cluster_mut().expect("it has one"));
    ensure!(clocks.pass_days(cluster, CLOCK_JUMP_DAYS).await, "it needs faketime, and root or user namespaces");
    let sum = async |target: &TargetCluster, metric| {
        let mut sum = 0.0;
        for api in &target.apis {
            sum += api.metric(metric).await;
        }
        sum
    };
    let (early_rows, began, mut added) = (sum(&target, "onceward_rows_expired_total").await, Instant::now(), 0);
    while added == 0 || sum(&target, "onceward_expiry_late_seconds").await > BACKLOG_LAG_MIN.as_secs_f64() {
        add(&target, count + added, count.div_ceil(STEPS)).await;
        added += count.div_ceil(STEPS);
    }
    let (seconds, rows) = (began.elapsed().as_secs_f64(), sum(&target, "onceward_rows_expired_total").await);
    ensure!(rows >= f64::from(count), "only {rows} rows have expired");
    // Discount the rows that had already expired before the nodes were ready.
    let expired = f64::from(count) * (1.0 - early_rows / rows);
    target.local_cluster_mut().expect("it has one").kill_all();
    Ok(format!("{before:.0} | {:.0} | {:.0}", f64::from(added) / seconds, expired / seconds))
}
