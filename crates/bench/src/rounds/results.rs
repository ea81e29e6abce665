//! The collected samples, their medians and ratios, and the Markdown tables that show them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use super::{
    killed_leader::{self, KillRecovery},
    ratio::Ratio,
};
use crate::{generator::LoadStats, plan::Rate, systems::System, usage::ResourceUsage, workloads::Workload};

/// Pairs of workloads to compare on the same system. The tables show the first one's throughput divided by the second
/// one's.
const WORKLOAD_RATIOS: [(Workload, Workload); 9] = [
    (Workload::ManyKeys, Workload::OneKey),
    (Workload::ColdKeys, Workload::OneKey),
    (Workload::SentToLeader, Workload::ManyKeys),
    (Workload::PairsToLeader, Workload::Pairs),
    (Workload::BatchesToLeader, Workload::Batches),
    (Workload::PairBatchesToLeader, Workload::PairBatches),
    (Workload::TwoLimits, Workload::ManyKeys),
    (Workload::TwoShards, Workload::ManyKeys),
    (Workload::TenMillionKeys, Workload::ColdKeys),
];

/// The result of one trial in one round. A value that is unknown or doesn't apply is NaN.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    pub per_s: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub p999_ms: f64,
    pub max_ms: f64,
    /// This field and the next five are the [`ResourceUsage`] divided by the number of operations.
    pub cpu_us: f64,
    pub app_cpu_us: f64,
    pub generator_cpu_us: f64,
    pub fsyncs: f64,
    pub entries: f64,
    pub log_bytes: f64,
    /// The percentage of responses with status 429.
    pub denied_percent: f64,
    /// The resident memory of the largest Onceward node after the measurement.
    pub resident_mib: f64,
}

#[derive(Default)]
pub struct BenchmarkResults {
    /// The throughput samples, keyed by workload and connection count.
    pub throughput: BTreeMap<(Workload, usize), BTreeMap<System, Vec<Sample>>>,
    pub latency: BTreeMap<Rate, BTreeMap<System, Vec<Sample>>>,
    pub kills: Vec<(System, KillRecovery)>,
}

impl Sample {
    pub fn from_throughput(measured: &LoadStats, spent: &ResourceUsage) -> Sample {
        let operations = measured.decision_count() as f64;
        Sample {
            cpu_us: spent.cpu_us / operations,
            app_cpu_us: spent.app_cpu_us / operations,
            generator_cpu_us: spent.generator_cpu_us / operations,
            fsyncs: spent.fsyncs / operations,
            entries: spent.entries / operations,
            log_bytes: spent.log_bytes / operations,
            denied_percent: measured.statuses.get(&429).map_or(0.0, |denied| *denied as f64 * 100.0 / operations),
            ..Sample::from_latency(operations / spent.elapsed.as_secs_f64(), measured)
        }
    }

    pub fn from_latency(per_s: f64, measured: &LoadStats) -> Sample {
        let [p50_ms, p99_ms, p999_ms, max_ms] =
            [0.5, 0.99, 0.999, 1.0].map(|quantile| measured.latency_ms_at(quantile));
        Sample { p50_ms, p99_ms, p999_ms, max_ms, ..Sample::too_slow(per_s) }
    }

    /// Returns the sample for a system that didn't keep up with a rate. Its latencies are infinite, because its queue
    /// keeps growing.
    pub fn too_slow(per_s: f64) -> Sample {
        let (never, unknown) = (f64::INFINITY, f64::NAN);
        Sample {
            per_s,
            p50_ms: never,
            p99_ms: never,
            p999_ms: never,
            max_ms: never,
            cpu_us: unknown,
            app_cpu_us: unknown,
            generator_cpu_us: unknown,
            fsyncs: unknown,
            entries: unknown,
            log_bytes: unknown,
            denied_percent: unknown,
            resident_mib: unknown,
        }
    }
}

pub fn median<T>(samples: &[T], figure: impl Fn(&T) -> f64) -> f64 {
    let mut values: Vec<f64> = samples.iter().map(figure).collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 { values[middle] } else { (values[middle - 1] + values[middle]) / 2.0 }
}

impl BenchmarkResults {
    pub fn is_empty(&self) -> bool {
        self.throughput.is_empty() && self.latency.is_empty()
    }

    /// Renders all result tables as Markdown.
    pub fn to_markdown(&self) -> String {
        let connections = self.connection_counts().iter().map(usize::to_string).collect::<Vec<_>>().join(" / ");
        let operations = self.system_by_workload_table(
            &format!("operations/s at {connections} connections"),
            |workload, connections, system| {
                Some(format_thousands(median(self.samples(workload, connections, system)?, |sample| sample.per_s)))
            },
        );
        let ratios = self
            .system_by_workload_table("Onceward's operations/s over theirs", |workload, connections, system| {
                Some(self.throughput_ratio(workload, connections, system)?.to_string())
            });
        let medians = |what: &str, decimals: usize, figure: fn(&Sample) -> f64| {
            self.system_by_workload_table(what, |workload, connections, system| {
                let value = median(self.samples(workload, connections, system)?, figure);
                value.is_finite().then(|| format!("{value:.decimals$}"))
            })
        };
        let under_load = self.system_by_workload_table(
            "p50, p99 and maximum in ms under this load",
            |workload, connections, system| {
                let samples = self.samples(workload, connections, system)?;
                let [p50, p99, max] = [|s: &Sample| s.p50_ms, |s: &Sample| s.p99_ms, |s: &Sample| s.max_ms]
                    .map(|figure| median(samples, figure));
                max.is_finite().then(|| format!("{p50:.1}, {p99:.1}, {max:.1}"))
            },
        );
        let tables = [
            operations,
            ratios,
            self.workload_ratios_table(),
            under_load,
            medians("µs of CPU an operation, all processes", 1, |sample| sample.cpu_us),
            medians("µs of CPU a request, the app", 0, |sample| sample.app_cpu_us),
            medians("µs of CPU an operation, the load generator", 1, |sample| sample.generator_cpu_us),
            medians("log entries an operation", 4, |sample| sample.entries),
            medians("fsyncs an operation, all nodes", 4, |sample| sample.fsyncs),
            medians("log bytes an operation, all nodes", 0, |sample| sample.log_bytes),
            medians("% denied", 0, |sample| sample.denied_percent),
            medians("resident MiB of the largest node afterwards", 0, |sample| sample.resident_mib),
            self.latency_table(),
            killed_leader::table(&self.kills),
        ];
        tables.into_iter().flatten().collect::<Vec<_>>().join("\n")
    }

    pub fn samples(&self, workload: Workload, connections: usize, system: System) -> Option<&[Sample]> {
        Some(self.throughput.get(&(workload, connections))?.get(&system)?)
    }

    /// Returns Onceward's throughput divided by that of `system`.
    fn throughput_ratio(&self, workload: Workload, connections: usize, system: System) -> Option<Ratio> {
        let samples = |system| self.samples(workload, connections, system);
        Some(Ratio::from_throughput(
            samples(System::Onceward).filter(|_| system != System::Onceward)?,
            samples(system)?,
        ))
    }

    fn connection_counts(&self) -> BTreeSet<usize> {
        self.throughput.keys().map(|(_, connections)| *connections).collect()
    }

    pub fn systems(&self) -> BTreeSet<System> {
        self.throughput.values().flat_map(BTreeMap::keys).copied().collect()
    }

    fn workloads(&self) -> BTreeSet<Workload> {
        self.throughput.keys().map(|(workload, _)| *workload).collect()
    }

    /// Formats a table cell with a value for each connection count. Returns `None` if all values are missing.
    fn format_cell(&self, value: impl Fn(usize) -> Option<String>) -> Option<String> {
        let values: Vec<Option<String>> = self.connection_counts().into_iter().map(value).collect();
        let known = values.iter().any(Option::is_some);
        known.then(|| values.into_iter().map(or_dash).collect::<Vec<_>>().join(" / "))
    }

    /// Renders a table with a row for each system and a column for each workload.
    fn system_by_workload_table(
        &self,
        what: &str,
        value: impl Fn(Workload, usize, System) -> Option<String>,
    ) -> Option<String> {
        let workloads = self.workloads();
        let cell = |workload, system| self.format_cell(|connections| value(workload, connections, system));
        let rows = self
            .systems()
            .into_iter()
            .map(|system| (system.name(), workloads.iter().map(|workload| cell(*workload, system)).collect()));
        markdown_table(what, workloads.iter().map(|workload| workload.name().to_owned()), rows)
    }

    fn workload_ratios_table(&self) -> Option<String> {
        let workloads = self.workloads();
        let pairs: Vec<_> = WORKLOAD_RATIOS
            .into_iter()
            .filter(|(over, under)| workloads.contains(over) && workloads.contains(under))
            .collect();
        let cell = |(over, under): (Workload, Workload), system| {
            self.format_cell(|connections| {
                let samples = |workload| self.samples(workload, connections, system);
                Some(Ratio::from_throughput(samples(over)?, samples(under)?).to_string())
            })
        };
        let rows = self
            .systems()
            .into_iter()
            .map(|system| (system.name(), pairs.iter().map(|pair| cell(*pair, system)).collect()));
        let columns = pairs.iter().map(|(over, under)| format!("{} over {}", over.name(), under.name()));
        markdown_table("operations/s over its own", columns, rows)
    }

    fn latency_table(&self) -> Option<String> {
        let systems: BTreeSet<System> = self.latency.values().flat_map(BTreeMap::keys).copied().collect();
        let cell = |(rate, by_system): (&Rate, &BTreeMap<System, Vec<Sample>>), system| {
            let samples = by_system.get(&system)?;
            let [p50, p99, p999] = [|s: &Sample| s.p50_ms, |s: &Sample| s.p99_ms, |s: &Sample| s.p999_ms]
                .map(|figure| median(samples, figure));
            let latencies = match p999.is_finite() {
                true => format!("{p50:.1} / {p99:.1} / {p999:.1}"),
                false => "does not keep up".to_owned(),
            };
            Some(match rate {
                Rate::PerSecond(_) => latencies,
                Rate::HalfOfMaximum => {
                    format!("{latencies} at {}/s", format_thousands(median(samples, |sample| sample.per_s)))
                }
            })
        };
        let rows = systems
            .into_iter()
            .map(|system| (system.name(), self.latency.iter().map(|entry| cell(entry, system)).collect()));
        markdown_table("p50 / p99 / p99.9 in ms", self.latency.keys().map(Rate::to_string), rows)
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Rate::PerSecond(rate) => write!(formatter, "{}/s", format_thousands(f64::from(*rate))),
            Rate::HalfOfMaximum => formatter.write_str("half of its maximum"),
        }
    }
}

/// Renders a Markdown table, leaving out rows without any value. Returns `None` if no row remains.
pub fn markdown_table(
    what: &str,
    columns: impl Iterator<Item = String>,
    rows: impl Iterator<Item = (impl fmt::Display, Vec<Option<String>>)>,
) -> Option<String> {
    let columns: Vec<String> = columns.collect();
    let rows: Vec<_> = rows.filter(|(_, cells)| cells.iter().any(Option::is_some)).collect();
    if rows.is_empty() {
        return None;
    }
    let mut text = format!("| {what} | {} |\n|---|{}\n", columns.join(" | "), "---|".repeat(columns.len()));
    for (name, cells) in rows {
        let cells: Vec<String> = cells.into_iter().map(or_dash).collect();
        text.push_str(&format!("| {name} | {} |\n", cells.join(" | ")));
    }
    Some(text)
}

fn or_dash(value: Option<String>) -> String {
    value.unwrap_or_else(|| "–".to_owned())
}

/// Formats a number with three significant digits, and spaces as thousands separators.
pub fn format_thousands(value: f64) -> String {
    let unit = 10_f64.powi((value.max(1.0).log10().floor() as i32 - 2).max(0));
    let digits = format!("{:.0}", (value / unit).round() * unit);
    let groups: Vec<&str> =
        digits.as_bytes().rchunks(3).rev().map(|group| str::from_utf8(group).unwrap_or_default()).collect();
    groups.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(per_s: &[f64]) -> Vec<Sample> {
        let sample = |&per_s| Sample {
            per_s,
            p50_ms: 0.25,
            p99_ms: 1.0,
            p999_ms: per_s / 1_000.0,
            cpu_us: 40.4,
            ..Sample::too_slow(per_s)
        };
        per_s.iter().map(sample).collect()
    }

    #[test]
    fn median_is_the_middle_value_or_the_mean_of_the_middle_two() {
        assert_eq!(median(&samples(&[3.0, 100.0, 2.0]), |sample| sample.per_s), 3.0);
        assert_eq!(median(&samples(&[4.0, 100.0, 2.0, 3.0]), |sample| sample.per_s), 3.5);
    }

    #[test]
    fn numbers_are_rounded_to_three_significant_digits() {
        let written = [0.0, 7.4, 1_234.0, 12_345.0, 999_900.0, 1_234_567.0].map(format_thousands);
        assert_eq!(written, ["0", "7", "1 230", "12 300", "1 000 000", "1 230 000"]);
    }

    #[test]
    fn tables_show_the_ratio_between_two_workloads_on_one_system() {
        let mut results = BenchmarkResults::default();
        for (workload, per_s) in [(Workload::ColdKeys, 20_000.0), (Workload::TenMillionKeys, 18_000.0)] {
            results.throughput.entry((workload, 64)).or_default().insert(System::Onceward, samples(&[per_s]));
        }
        let expected = "ten million keys over cold keys |\n|---|---|\n| Onceward | 0.90 |\n";
        assert!(results.to_markdown().contains(expected), "{}", results.to_markdown());
    }

    #[test]
    fn tables_show_medians_ratios_and_systems_that_fell_behind() {
        let mut results = BenchmarkResults::default();
        for connections in [64, 256] {
            let by_system = results.throughput.entry((Workload::OneKey, connections)).or_default();
            by_system.insert(System::Onceward, samples(&[30_000.0, 1.0, 31_000.0]));
            by_system.insert(System::Redis, samples(&[20_000.0]));
        }
        results.throughput.entry((Workload::Pairs, 64)).or_default().insert(System::Onceward, samples(&[5_000.0]));
        let by_system = results.latency.entry(Rate::PerSecond(1_000)).or_default();
        by_system.insert(System::Onceward, samples(&[2_000.0]));
        by_system.insert(System::Redis, vec![Sample::too_slow(1_000.0)]);
        let of = results.latency.entry(Rate::HalfOfMaximum).or_default();
        of.insert(System::Onceward, samples(&[2_000.0]));
        assert_eq!(
            results.to_markdown(),
            "\
| operations/s at 64 / 256 connections | one key | idempotency pairs |
|---|---|---|
| Onceward | 30 000 / 30 000 | 5 000 / – |
| Redis, in memory | 20 000 / 20 000 | – |

| Onceward's operations/s over theirs | one key | idempotency pairs |
|---|---|---|
| Redis, in memory | 1.50 / 1.50 | – |

| µs of CPU an operation, all processes | one key | idempotency pairs |
|---|---|---|
| Onceward | 40.4 / 40.4 | 40.4 / – |
| Redis, in memory | 40.4 / 40.4 | – |

| p50 / p99 / p99.9 in ms | 1 000/s | half of its maximum |
|---|---|---|
| Onceward | 0.2 / 1.0 / 2.0 | 0.2 / 1.0 / 2.0 at 2 000/s |
| Redis, in memory | does not keep up | – |
"
        );
    }
}
