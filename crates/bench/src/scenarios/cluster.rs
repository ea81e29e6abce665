//! The `idle`, `buckets`, `restart` and `failover` scenarios.

use std::{
    collections::BTreeMap,
    fs,
    ops::Range,
    time::{Duration, Instant},
};

use onceward_tests::{failover as outage, process_stats::disk_bytes};

use super::{records::live_bytes, report};
use crate::{
    connection::build_check_request,
    generator::Load,
    idempotency::{self, RecordSettings},
    keys::format_key,
    measurement::{SETTLE_TIME, WARM_UP, uniform_checks},
    options::Options,
    systems::{
        onceward::{TargetCluster, check_body},
        running_system::{NEVER_FULL_LIMIT, RunningSystem},
    },
    usage::resident_mib,
};

const RESTARTS: usize = 3;
/// The default of `--rounds` for `failover`.
const KILLS: u16 = 10;
/// The most items that one check may have. Full checks create the buckets with few requests.
const ITEMS_MAX: usize = 16;

pub async fn run_idle(target: &TargetCluster, options: &Options) {
    report::print_heading("idle", &format!("{} s without requests", options.seconds));
    tokio::time::sleep(SETTLE_TIME).await;
    let before = target.meter().read().await;
    let sent_before = loopback_bytes();
    tokio::time::sleep(options.measurement_duration()).await;
    if let (Some(_), Some(before), Some(after)) = (target.local_cluster(), sent_before, loopback_bytes()) {
        let each_kb =
            (after - before) as f64 / 1e3 / f64::from(options.nodes) / options.measurement_duration().as_secs_f64();
        report::print_result("kB/s on loopback, per node", format!("{each_kb:.1}"));
    }
    let spent = before.usage_until(&target.meter().read().await);
    if spent.cpu_us.is_finite() {
        let percent = spent.cpu_us * 100.0 / spent.elapsed.as_micros() as f64;
        report::print_result("% of a core, all nodes", format!("{percent:.1}"));
    }
    report::print_result("log entries", spent.entries);
    report::print_result("fsyncs, all nodes", spent.fsyncs);
    report::print_resident_memory(resident_mib(target));
}

/// Returns the bytes that all programs of this machine have sent over loopback.
fn loopback_bytes() -> Option<u64> {
    let devices = fs::read_to_string("/proc/net/dev").ok()?;
    devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:")?.split_whitespace().next()?.parse().ok())
}

/// Runs the `buckets` scenario, which reports the disk space and memory that buckets take. Each request creates 16
/// buckets on one shard with one command.
pub async fn run_buckets(target: &TargetCluster, options: &Options) {
    report::print_heading("buckets", &format!("{} buckets", options.buckets));
    let Some(cluster) = target.local_cluster() else {
        return report::print_result("left out", "needs a cluster of its own");
    };
    let disk = || cluster.ids().map(|id| disk_bytes(&cluster.dir().join(id.to_string()))).collect::<Vec<u64>>();
    let (disk_before, resident_before) = (disk(), resident_mib(target));
    report::print_resident_memory(resident_before);
    let batches = batches_by_shard(target, 0..options.buckets);
    let total = batches.len();
    let began = Instant::now();
    let failed = make_buckets(target, batches).await;
    report::print_result(
        "made in",
        format!("{:.1} s, {failed} of {total} requests failed", began.elapsed().as_secs_f64()),
    );
    report::print_resident_memory(resident_mib(target));
    // Wait for the log to be truncated and the rows to be compacted in the background.
    tokio::time::sleep(SETTLE_TIME).await;
    for (id, (before, after)) in disk_before.into_iter().zip(disk()).enumerate() {
        let grown = after.saturating_sub(before);
        let each = grown / u64::from(options.buckets);
        report::print_result(
            &format!("disk of node {}", id + 1),
            format!("{} MiB more, {each} bytes a bucket", grown >> 20),
        );
    }
    report::print_resident_memory(resident_mib(target));
}

/// Groups the keys into batches that each belong to one shard. The batches of different shards are interleaved like the
/// keys.
pub fn batches_by_shard(target: &TargetCluster, numbers: Range<u32>) -> Vec<Vec<u32>> {
    let mut open: BTreeMap<usize, Vec<u32>> = BTreeMap::new();
    let mut batches = Vec::new();
    for number in numbers {
        let batch = open.entry(target.shards().shard_of_key(&NEVER_FULL_LIMIT, number)).or_default();
        batch.push(number);
        if batch.len() == ITEMS_MAX {
            batches.push(std::mem::take(batch));
        }
    }
    batches.extend(open.into_values().filter(|batch| !batch.is_empty()));
    batches
}

/// Creates buckets by sending the batches over a few connections. Returns the number of requests that didn't get a 200.
pub async fn make_buckets(target: &TargetCluster, batches: Vec<Vec<u32>>) -> usize {
    const CONNECTIONS: usize = 32;
    let shared = std::sync::Arc::new(std::sync::Mutex::new(batches));
    let mut tasks = tokio::task::JoinSet::new();
    for n in 0..CONNECTIONS {
        let (shared, address) = (shared.clone(), target.addresses[n % target.addresses.len()].clone());
        tasks.spawn(async move {
            let mut connection = crate::connection::Connection::open(&address).await.expect("the node listens");
            let mut failed = 0;
            loop {
                let Some(batch) = shared.lock().expect("nobody panics with it").pop() else { return failed };
                let request = build_check_request(&check_body(
                    batch.iter().map(|number| (&NEVER_FULL_LIMIT, format_key(*number))),
                ));
                failed += usize::from(!matches!(connection.call(&request).await, Ok(200)));
            }
        });
    }
    tasks.join_all().await.into_iter().sum()
}

pub async fn run_restart(target: &mut TargetCluster, options: &Options) {
    report::print_heading("restart", &format!("{} buckets and {} records", options.buckets, options.records));
    if target.local_cluster().is_none() {
        return report::print_result("left out", "needs a cluster of its own");
    }
    let failed = make_buckets(target, batches_by_shard(target, 0..options.buckets)).await;
    idempotency::create_records(&target.addresses, RecordSettings::new(options), options.records, |_| String::new())
        .await;
    report::print_result("requests that failed", failed);
    let bytes = live_bytes(target).await / target.apis.len() as f64;
    report::print_result("disk of each node, log excluded", format!("{:.0} MB", bytes / 1e6));
    let Some(cluster) = target.local_cluster_mut() else { return };
    for _ in 0..RESTARTS {
        cluster.kill_all();
        let began = Instant::now();
        cluster.start_all();
        for api in cluster.apis() {
            while !api.is_ready().await {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        report::print_result("every node is ready after", format!("{:.2} s", began.elapsed().as_secs_f64()));
        tokio::time::sleep(SETTLE_TIME).await;
    }
    report::print_resident_memory(resident_mib(target));
}

pub async fn run_failover(target: &mut TargetCluster, options: &Options, connections: usize) {
    let (kills, addresses) = (options.rounds.unwrap_or(KILLS), target.addresses.clone());
    report::print_heading("failover", &format!("{kills} times, {connections} connections"));
    let Some(cluster) = target.local_cluster_mut() else {
        return report::print_result("left out", "needs a cluster of its own");
    };
    let data_shards = cluster.key_on_every_shard(NEVER_FULL_LIMIT.name).len() as u16;
    let (mut outages, mut elections, mut shards_led, mut false_elections) = (Vec::new(), 0, 0, 0);
    for round in 0..kills {
        let load = Load::start(&addresses, uniform_checks(&NEVER_FULL_LIMIT, options.scenario_keys(), connections));
        let result = load
            .drive_until(async {
                tokio::time::sleep(WARM_UP).await;
                let victim = cluster.leader_of_shard(1 + round % data_shards).await;
                let result = outage::measure(cluster, NEVER_FULL_LIMIT.name, victim).await;
                cluster.node(victim).start();
                cluster.wait_ready(victim).await;
                result
            })
            .await;
        load.stop().await;
        report::print_result(
            &format!("round {}", round + 1),
            format!("{:?}, {} shards led", result.outage, result.shards_led),
        );
        outages.push(result.outage);
        elections += result.elections;
        shards_led += result.shards_led;
        false_elections += result.false_elections;
    }
    let (median, max) = outage::median_and_max(outages);
    report::print_result("every shard serves after, median", format!("{median:?}"));
    report::print_result("every shard serves after, max", format!("{max:?}"));
    report::print_result("elections", format!("{elections} for {shards_led} shards led, {false_elections} false"));
}
