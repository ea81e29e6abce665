//! The `growth` scenario: messages pile up, and then expire.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::{Duration, Instant},
};

use anyhow::Context;
use hdrhistogram::Histogram;
use onceward_tests::{
    cluster::Cluster,
    process_stats::{cpu_time, peak_resident_bytes, written_bytes},
    wall_clocks::WallClocks,
};
use tokio::{
    task::{JoinSet, LocalSet},
    time::sleep,
};

use super::{
    publishing::{OUTSTANDING_MAX, PublishRoute, Publisher, WebhookApps, wait_for_deliveries},
    receiver::{self, DeliveryTracker},
    report,
};
use crate::{options::Options, systems::onceward::TargetCluster};

const STEPS: u32 = 10;
/// How many days to move the clocks forward, which is longer than any retention period.
pub const CLOCK_JUMP_DAYS: u64 = 3_700;
/// The disks count as settled when they have not shrunk for this many times `--seconds`.
const SETTLED_AFTER: u32 = 10;

pub async fn growth(target: &mut TargetCluster, options: &Options, connections: usize) -> anyhow::Result<()> {
    target.local_cluster().context("it needs a cluster of its own, without --url")?;
    let Options { messages, message_bytes, .. } = *options;
    report::print_heading(
        "growth",
        &format!("{messages} messages of {message_bytes} bytes, each delivered; the most of any node"),
    );
    println!("| stored | messages/s | p99 ms | µs of CPU each | kB written each | peak MiB of memory | MB on disk |");
    println!("|---|---|---|---|---|---|---|");
    let measuring = async {
        let tracker = Rc::new(DeliveryTracker::new(1));
        let mut apps =
            WebhookApps::create(target, options.endpoints, 1, &receiver::listen(tracker.clone()).await?).await;
        apps.invoice_bytes = Some(message_bytes);
        let (apps, count) = (Rc::new(apps), messages.div_ceil(STEPS));
        for step in 1..=STEPS {
            println!("| {} | {} |", step * count, publish(target, connections, &apps, &tracker, count).await);
        }
        let (clocks, cluster) = (WallClocks::new(), target.local_cluster_mut().expect("it has one"));
        if !clocks.pass_days(cluster, CLOCK_JUMP_DAYS).await {
            report::print_result("their expiry is left out", "it needs faketime, and root or user namespaces");
            return Ok(());
        }
        let (expired, shrunk) =
            measure_expiry(cluster, STEPS * count, options.measurement_duration() * SETTLED_AFTER).await;
        let written_kb = max_over_nodes(cluster, written_bytes) as f64 / 1e3 / f64::from(STEPS * count);
        println!("| all expired | – | – | – | {written_kb:.1} | {} |", memory_and_disk_cells(cluster));
        println!("| {count} again | {} |", publish(target, connections, &apps, &tracker, count).await);
        report::print_result(
            "expired, disks settled",
            format!("after {:.0} s, {:.0} s", expired.as_secs_f64(), shrunk.as_secs_f64()),
        );
        target.local_cluster_mut().expect("it has one").kill_all();
        Ok(())
    };
    LocalSet::new().run_until(measuring).await
}

/// Publishes `count` messages as fast as they are delivered, and returns the cells of a table row.
pub async fn publish(
    target: &TargetCluster,
    connections: usize,
    apps: &Rc<WebhookApps>,
    tracker: &Rc<DeliveryTracker>,
    count: u32,
) -> String {
    let cluster = target.local_cluster().expect("it has one");
    let used =
        || Vec::from_iter(cluster.pids().into_iter().map(|pid| [cpu_time(pid).as_micros() as u64, written_bytes(pid)]));
    let latency_us = Rc::new(RefCell::new(Histogram::<u64>::new(3).expect("three digits are allowed")));
    let (before, began, left, mut publishers) = (used(), Instant::now(), Rc::new(Cell::new(count)), JoinSet::new());
    for _ in 0..connections {
        let (apps, tracker, left, latency_us) = (apps.clone(), tracker.clone(), left.clone(), latency_us.clone());
        let mut publisher = Publisher::open(target, PublishRoute::Leader).await;
        publishers.spawn_local(async move {
            while left.replace(left.get().saturating_sub(1)) > 0 {
                while tracker.outstanding() >= OUTSTANDING_MAX {
                    tracker.progress().await;
                }
                let sent = Instant::now();
                while !publisher.publish(&apps, &tracker).await {
                    assert!(sent.elapsed() < Duration::from_secs(60), "the cluster accepts no message");
                }
                *latency_us.borrow_mut() += sent.elapsed().as_micros() as u64;
            }
        });
    }
    publishers.join_all().await;
    wait_for_deliveries(tracker).await;
    let (rate, after) = (f64::from(count) / began.elapsed().as_secs_f64(), used());
    let [cpu_us, written] = [0, 1].map(|what| {
        before.iter().zip(&after).map(|(before, after)| after[what] - before[what]).max().unwrap_or(0) as f64
            / f64::from(count)
    });
    let p99_ms = latency_us.borrow().value_at_quantile(0.99) as f64 / 1e3;
    format!("{rate:.0} | {p99_ms:.0} | {cpu_us:.0} | {:.1} | {}", written / 1e3, memory_and_disk_cells(cluster))
}

/// Returns how long it took until the messages had expired, and until the disks shrank for the last time.
async fn measure_expiry(cluster: &Cluster, messages: u32, settled_after: Duration) -> (Duration, Duration) {
    let began = Instant::now();
    let (mut expired, mut shrunk) = ((0.0, Duration::ZERO), (u64::MAX, Duration::ZERO));
    while began.elapsed() < expired.1.max(shrunk.1) + settled_after {
        let mut rows = 0.0;
        for api in cluster.apis() {
            rows += api.metric("onceward_rows_expired_total").await;
        }
        if rows > expired.0 {
            expired = (rows, began.elapsed());
        }
        let megabytes = disk_mb(cluster);
        shrunk = (megabytes, if megabytes < shrunk.0 { began.elapsed() } else { shrunk.1 });
        sleep(Duration::from_secs(1)).await;
    }
    if expired.0 < f64::from(messages) {
        report::print_result("not counted as expired", f64::from(messages) - expired.0);
    }
    (expired.1, shrunk.1)
}

/// Returns the table cells for the peak memory and the disk space.
pub fn memory_and_disk_cells(cluster: &Cluster) -> String {
    format!("{} | {}", max_over_nodes(cluster, peak_resident_bytes) >> 20, disk_mb(cluster))
}

fn max_over_nodes(cluster: &Cluster, of_process: fn(u32) -> u64) -> u64 {
    cluster.pids().into_iter().map(of_process).max().unwrap_or(0)
}

fn disk_mb(cluster: &Cluster) -> u64 {
    cluster.ids().map(|id| cluster.data_bytes(id)).max().unwrap_or(0) / 1_000_000
}
