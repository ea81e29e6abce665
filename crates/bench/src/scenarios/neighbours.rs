//! The `neighbours` scenario: how a hostile account affects the latency of a normal one, compared with a harmless
//! account that calls equally often.

use std::{sync::Arc, time::Duration};

use hdrhistogram::Histogram;
use onceward_tests::neighbours::{Attack, HostileAccount, NormalAccount, cluster};
use tokio::runtime::Builder;

use super::report;
use crate::options::Options;

/// The pause after each attack, long enough for all work that the hostile account started to finish.
const COOLDOWN: Duration = Duration::from_secs(6);

/// The normal account's latencies in µs, and the number of its operations that were refused or had a wrong result.
struct NormalAccountStats {
    calls: Histogram<u64>,
    arrivals: Histogram<u64>,
    wrong: usize,
}

impl NormalAccountStats {
    fn new() -> NormalAccountStats {
        let histogram = || Histogram::new_with_bounds(1, 60_000_000, 3).expect("bounds in order");
        NormalAccountStats { calls: histogram(), arrivals: histogram(), wrong: 0 }
    }

    async fn run_and_record(&mut self, normal: &NormalAccount, length: Duration) {
        let orders = normal.work(length).await;
        for call in &orders.calls {
            self.calls.saturating_record(call.took.as_micros() as u64);
        }
        for arrival in normal.arrivals(&orders).await {
            match arrival {
                Some(took) => self.arrivals.saturating_record(took.as_micros() as u64),
                None => self.wrong += 1,
            }
        }
        self.wrong += orders.wrong().count();
    }
}

pub async fn neighbours(options: &Options) {
    let (turns, turn) = (options.rounds(), options.measurement_duration());
    report::print_heading(
        "neighbours",
        &format!("a normal account beside a harmless and a hostile one, {turns} turns of {turn:?} each"),
    );
    // Unlike the clusters of the other scenarios, this one requires API tokens and allows few connections.
    let cluster = Arc::new(cluster().start().await);
    let normal = Arc::new(NormalAccount::set_up(&cluster).await);
    // The other account has its own thread, so that its work isn't counted as work of the nodes.
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a thread");
    let moving_in = {
        let (cluster, normal) = (cluster.clone(), normal.clone());
        runtime.spawn(async move { HostileAccount::set_up(&cluster, &normal).await })
    };
    let hostile = moving_in.await.expect("it does not panic");
    for worst in Attack::ALL.into_iter().filter(|worst| worst.name().contains(&options.attack)) {
        let (mut beside_harmless, mut beside_hostile) = (NormalAccountStats::new(), NormalAccountStats::new());
        // Harmless and hostile accounts take turns, so that both run under the same conditions.
        for _ in 0..turns {
            let other = hostile.clone();
            let harmless = runtime.spawn(async move { other.send_harmless_load(worst, turn).await });
            beside_harmless.run_and_record(&normal, turn).await;
            harmless.await.expect("it does not panic");
            let other = hostile.clone();
            let harm = runtime.spawn(async move { other.attack(worst, turn).await });
            beside_hostile.run_and_record(&normal, turn).await;
            harm.await.expect("it does not panic");
            tokio::time::sleep(COOLDOWN).await;
        }
        print_latency_comparison(worst.name(), "calls", &beside_harmless.calls, &beside_hostile.calls);
        print_latency_comparison("", "deliveries", &beside_harmless.arrivals, &beside_hostile.arrivals);
        if beside_harmless.wrong + beside_hostile.wrong > 0 {
            report::print_result(
                "  refused or wrong",
                format!("{}, then {}", beside_harmless.wrong, beside_hostile.wrong),
            );
        }
    }
    drop(hostile);
    runtime.shutdown_background();
    if let Some(mut cluster) = Arc::into_inner(cluster) {
        cluster.stop_all().await;
    }
}

fn print_latency_comparison(name: &str, what: &str, harmless: &Histogram<u64>, hostile: &Histogram<u64>) {
    let [before, beside] = [harmless, hostile].map(|latency| latency.value_at_quantile(0.99) as f64 / 1000.0);
    let ratio = beside / before.max(0.001);
    report::print_result(name, format!("{what}: p99 {before:.1} ms, then {beside:.1} ms: {ratio:.1} times"));
}
