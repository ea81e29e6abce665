//! Onceward's performance goals (`--aims`), and the table that reports on them. Each goal is a ratio to the system that
//! people would use instead. Missing a goal is not an error.

use crate::{
    plan::Rate,
    rounds::{
        ratio::Ratio,
        results::{BenchmarkResults, Sample, format_thousands, markdown_table, median},
    },
    systems::System,
    workloads::Workload,
};

pub struct PerformanceGoal {
    pub workload: Workload,
    /// If set, the goal is for the p99 latency at this request rate. Otherwise it is for throughput.
    pub rate: Option<Rate>,
    rival: System,
    /// Pairs of a connection count and the target ratio at that count.
    ratios: &'static [(usize, f64)],
}

pub static GOALS: [PerformanceGoal; 8] = [
    PerformanceGoal { workload: Workload::Fastapi, rate: None, rival: System::Redis, ratios: &[(64, 2.5), (1, 1.5)] },
    PerformanceGoal { workload: Workload::Express, rate: None, rival: System::Redis, ratios: &[(64, 1.1), (1, 0.85)] },
    PerformanceGoal { workload: Workload::Flask, rate: None, rival: System::Redis, ratios: &[(64, 1.0), (1, 1.0)] },
    PerformanceGoal { workload: Workload::BatchesToLeader, rate: None, rival: System::Redis, ratios: &[(64, 2.0)] },
    PerformanceGoal { workload: Workload::Pairs, rate: None, rival: System::PostgresReplicated, ratios: &[(64, 1.3)] },
    PerformanceGoal {
        workload: Workload::ManyKeys,
        rate: Some(Rate::HalfOfMaximum),
        rival: System::RedisReplicated,
        ratios: &[(256, 0.5)],
    },
    PerformanceGoal {
        workload: Workload::PairBatches,
        rate: None,
        rival: System::PostgresReplicated,
        ratios: &[(64, 0.85)],
    },
    PerformanceGoal {
        workload: Workload::PairBatchesToLeader,
        rate: None,
        rival: System::PostgresReplicated,
        ratios: &[(64, 1.0)],
    },
];

impl PerformanceGoal {
    pub fn connections(&self) -> Vec<usize> {
        self.ratios.iter().map(|(connections, _)| *connections).collect()
    }

    /// Returns the systems to measure: Onceward, its rival and, for an app workload, the app without any rate limiter.
    pub fn systems(&self) -> Vec<System> {
        [System::Onceward, self.rival].into_iter().chain(self.workload.framework().map(|_| System::Nothing)).collect()
    }

    fn row(&self, connections: usize, results: &BenchmarkResults) -> (String, Vec<Option<String>>) {
        let samples = |system| match self.rate {
            Some(rate) => Some(&results.latency.get(&rate)?.get(&system)?[..]),
            None => results.samples(self.workload, connections, system),
        };
        let median_of =
            |system, figure: fn(&Sample) -> f64| Some(median(samples(system)?, figure)).filter(|value| !value.is_nan());
        let figure: fn(&Sample) -> f64 = if self.rate.is_some() { |it| it.p99_ms } else { |it| it.per_s };
        let written = |system| {
            let per_s = format_thousands(median_of(system, |sample| sample.per_s)?);
            Some(match median_of(system, figure)? {
                _ if self.rate.is_none() => format!("{per_s}/s"),
                ms if ms.is_finite() => format!("{ms:.1} ms at {per_s}/s"),
                _ => format!("does not keep up with {per_s}/s"),
            })
        };
        let over = |system| {
            let ratio = Ratio::from_figure(samples(System::Onceward)?, samples(system)?, figure);
            ratio.median.is_normal().then(|| ratio.to_string())
        };
        let app_cpu = [System::Onceward, self.rival, System::Nothing].map(|system| {
            median_of(system, |sample| sample.app_cpu_us).map_or("–".to_owned(), |us| format!("{us:.0}"))
        });
        let (what, bound) = match self.rate {
            Some(rate) => (format!("p99 of {} at {rate}", self.workload.name()), "≤"),
            None => (self.workload.name().to_owned(), "≥"),
        };
        let rival = self
            .workload
            .framework()
            .and_then(|framework| framework.baseline_limiter_name())
            .unwrap_or(self.rival.name());
        let aim = self.ratios.iter().find(|(at, _)| *at == connections);
        let mut cells = vec![
            Some(connections.to_string()),
            written(System::Onceward),
            Some(rival.to_owned()),
            written(self.rival),
            over(self.rival),
            aim.map(|(_, ratio)| format!("{bound} {ratio:?}")),
            written(System::Nothing),
            self.workload.framework().map(|_| app_cpu.join(" / ")),
        ];
        if results.systems().contains(&System::OncewardOther) {
            cells.extend([written(System::OncewardOther), over(System::OncewardOther)]);
        }
        (what, cells)
    }
}

/// Returns a Markdown table with a row for each goal and connection count.
pub fn table(rows: &[(&PerformanceGoal, usize)], results: &BenchmarkResults) -> Option<String> {
    let mut columns = vec!["connections", "Onceward", "compared with", "its figure", "ratio", "aim", "no limit"];
    columns.push("µs of the app's CPU a request: Onceward / library / no limit");
    if results.systems().contains(&System::OncewardOther) {
        columns.extend(["the other build", "ratio to it"]);
    }
    let rows = rows.iter().map(|(aim, connections)| aim.row(*connections, results));
    markdown_table("workload", columns.into_iter().map(str::to_owned), rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_ratios_of_medians_and_a_dash_for_missing_results() {
        let mut results = BenchmarkResults::default();
        let app = |per_s, app_cpu_us| Sample { app_cpu_us, ..Sample::too_slow(per_s) };
        let fastapi = results.throughput.entry((Workload::Fastapi, 64)).or_default();
        fastapi.insert(System::Onceward, vec![app(5_000.0, 190.0), app(1.0, 900.0), app(6_000.0, 170.0)]);
        fastapi.insert(System::Redis, vec![app(2_000.0, 480.0)]);
        let pairs = results.throughput.entry((Workload::Pairs, 8)).or_default();
        pairs.insert(System::Onceward, vec![Sample::too_slow(3_000.0)]);
        let half = results.latency.entry(Rate::HalfOfMaximum).or_default();
        half.insert(System::Onceward, vec![Sample { p99_ms: 6.0, ..Sample::too_slow(13_000.0) }]);
        half.insert(System::RedisReplicated, vec![Sample { p99_ms: 12.0, ..Sample::too_slow(20_000.0) }]);
        let table = table(&[(&GOALS[0], 64), (&GOALS[4], 8), (&GOALS[5], 256)], &results).unwrap();
        assert_eq!(
            table.lines().skip(2).collect::<Vec<_>>(),
            [
                "| FastAPI | 64 | 5 000/s | slowapi on Redis | 2 000/s | 2.50 | ≥ 2.5 | – | 190 / 480 / – |",
                "| idempotency pairs | 8 | 3 000/s | PostgreSQL, two standbys | – | – | – | – | – |",
                "| p99 of many keys at half of its maximum | 256 | 6.0 ms at 13 000/s | Redis, synced, two replicas \
                 | 12.0 ms at 20 000/s | 0.50 | ≤ 0.5 | – | – |",
            ]
        );
    }
}
