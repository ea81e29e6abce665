//! Kills a leader under open-loop load, and reports the latency and errors that callers see in each second.

use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::process::Signal;

use super::results::{format_thousands, markdown_table};
use crate::{
    generator::{LoadStats, RequestGenerator},
    measurement::WARM_UP,
    open_loop::{self, Schedule},
    systems::{System, onceward::TargetCluster},
};

const SECONDS_BEFORE: usize = 2;
const SECONDS_AFTER: usize = 10;
/// The delay from the start of the kill's second to the kill, so that it affects no request from an earlier second.
const KILL_DELAY: Duration = Duration::from_millis(20);
/// How long requests may queue while shards have no leader.
const LATE_MAX: Duration = Duration::from_secs(10);
/// A second counts as normal if it has no errors and its p99 is at most this multiple of the p99 before the kill.
const NORMAL_P99_FACTOR: f64 = 2.0;
/// The number of consecutive normal seconds after which the cluster counts as recovered.
const NORMAL_SECONDS: usize = 3;

/// The latency and errors around one leader kill.
pub struct KillRecovery {
    per_s: u32,
    shards_led: usize,
    usual_p99_ms: f64,
    after: Vec<SecondStats>,
}

/// The statistics of the requests that were scheduled in one second.
struct SecondStats {
    /// The p99 latency, which is infinite if no request got a decision.
    p99_ms: f64,
    errors: u64,
}

/// Kills the node that leads the most shards, while the requests go to the others. That node stays down.
pub async fn measure(
    target: &mut TargetCluster,
    per_s: u32,
    requests: Vec<Box<dyn RequestGenerator>>,
) -> anyhow::Result<KillRecovery> {
    let (leaders, mut others) = (target.leaders().await?, target.addresses.clone());
    let cluster = target.local_cluster_mut().context("this needs a cluster of its own")?;
    let led = |node: &u16| leaders.iter().filter(|index| **index + 1 == usize::from(*node)).count();
    let victim = cluster.ids().max_by_key(led).expect("a cluster has nodes");
    others.remove(usize::from(victim) - 1);
    let connections = open_loop::connect(&others, requests).await?;
    let length = Duration::from_secs((SECONDS_BEFORE + SECONDS_AFTER) as u64);
    let schedule = Schedule::new(Instant::now(), per_s, WARM_UP, length).late_max(LATE_MAX);
    let kill = async {
        tokio::time::sleep(WARM_UP + Duration::from_secs(SECONDS_BEFORE as u64) + KILL_DELAY).await;
        cluster.node(victim).signal(Signal::KILL);
    };
    let (series, ()) = tokio::join!(open_loop::send_on_schedule(connections, schedule), kill);
    cluster.kill(victim);
    let mut seconds = series?.seconds;
    let after = seconds.split_off(SECONDS_BEFORE);
    let after = after
        .iter()
        .map(|second| SecondStats { p99_ms: p99_ms(second), errors: u64::from(per_s) - second.decision_count() });
    Ok(KillRecovery {
        per_s,
        shards_led: led(&victim),
        usual_p99_ms: p99_ms(&LoadStats::sum(seconds)),
        after: after.collect(),
    })
}

fn p99_ms(measured: &LoadStats) -> f64 {
    match measured.decision_count() {
        0 => f64::INFINITY,
        _ => measured.latency_ms_at(0.99),
    }
}

impl KillRecovery {
    /// Returns the seconds from the kill until the cluster recovered, or `None` if it didn't during the measurement.
    fn seconds_to_recover(&self) -> Option<usize> {
        let usual = |second: &SecondStats| second.errors == 0 && second.p99_ms <= NORMAL_P99_FACTOR * self.usual_p99_ms;
        self.after.windows(NORMAL_SECONDS).position(|seconds| seconds.iter().all(usual))
    }

    fn table_cells(&self) -> Vec<Option<String>> {
        let ms = |ms: f64| ms.is_finite().then(|| format!("{ms:.1}"));
        let back = self.seconds_to_recover().map_or("not seen".to_owned(), |seconds| format!("{seconds} s"));
        let load =
            [Some(format_thousands(self.per_s.into())), Some(self.shards_led.to_string()), ms(self.usual_p99_ms)];
        let after = self
            .after
            .iter()
            .map(|second| Some(format!("{} ({})", ms(second.p99_ms).as_deref().unwrap_or("–"), second.errors)));
        load.into_iter().chain(after).chain([Some(back)]).collect()
    }
}

/// Returns a table in Markdown, with a row for each kill.
pub fn table(kills: &[(System, KillRecovery)]) -> Option<String> {
    let columns = ["checks/s", "shards led", "before"].map(str::to_owned).into_iter();
    let columns = columns.chain((1..=SECONDS_AFTER).map(|second| format!("second {second}")));
    let rows = kills.iter().map(|(system, recovery)| (system.name(), recovery.table_cells()));
    let table =
        markdown_table("a leader is killed: p99 in ms (errors)", columns.chain(["usual after".to_owned()]), rows)?;
    Some(format!(
        "{table}\nEach row is one round. A request belongs to the second in which it was due. The p99 is usual again when \
         {NORMAL_SECONDS} seconds in a row have no error and at most {NORMAL_P99_FACTOR} times the p99 before the kill.\n"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_has_recovered_when_three_seconds_in_a_row_are_fast_and_without_errors() {
        let seconds = |after: &[(f64, u64)]| {
            let after = after.iter().map(|&(p99_ms, errors)| SecondStats { p99_ms, errors }).collect();
            KillRecovery { per_s: 100, shards_led: 3, usual_p99_ms: 2.0, after }.seconds_to_recover()
        };
        let (usual, slow, failing) = ((4.0, 0), (4.1, 0), (1.0, 1));
        assert_eq!(seconds(&[slow, failing, usual, usual, usual, slow]), Some(2));
        assert_eq!(seconds(&[slow, usual, usual, slow, usual, usual, usual]), Some(4));
        assert_eq!(seconds(&[slow, usual, usual]), None);
    }
}
