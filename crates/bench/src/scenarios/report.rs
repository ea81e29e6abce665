//! Prints the results of scenarios: a heading for each scenario, and a line for each result.

use hdrhistogram::Histogram;

use crate::{generator::LoadStats, usage::ResourceUsage};

pub fn heading(scenario: &str, detail: &str) {
    println!("\n{scenario}  ({detail})");
}

pub fn line(what: &str, value: impl std::fmt::Display) {
    println!("  {what:<34} {value}");
}

pub fn resident(mib: Option<Vec<u64>>) {
    if let Some(mib) = mib {
        let nodes: Vec<String> = mib.iter().map(u64::to_string).collect();
        line("resident MiB of each node", nodes.join("  "));
    }
}

/// Prints the throughput, latency, statuses and cost of a load. `what` is the name of one operation, such as "check".
pub fn load(what: &str, measured: &LoadStats, spent: &ResourceUsage) {
    let operations = measured.decided();
    line(&format!("{what}s/s"), format!("{:.0}", operations.max(1) as f64 / spent.elapsed.as_secs_f64()));
    latency("p50 / p99 / max ms", &measured.latency_us);
    line("answers by status", measured.summary());
    self::resource_usage(what, operations, spent);
}

pub fn latency(what: &str, latency_us: &Histogram<u64>) {
    let milliseconds = |quantile| latency_us.value_at_quantile(quantile) as f64 / 1000.0;
    line(what, format!("{:.1} / {:.1} / {:.1}", milliseconds(0.5), milliseconds(0.99), milliseconds(1.0)));
}

/// Prints the fsyncs, log entries, log bytes and CPU time per operation.
pub fn resource_usage(what: &str, operations: u64, resource_usage: &ResourceUsage) {
    let operations = operations.max(1) as f64;
    line(&format!("fsyncs a {what}, all nodes"), format!("{:.4}", resource_usage.fsyncs / operations));
    line(&format!("log entries a {what}"), format!("{:.4}", resource_usage.entries / operations));
    line(&format!("log bytes a {what}, all nodes"), format!("{:.0}", resource_usage.log_bytes / operations));
    if resource_usage.cpu_us.is_finite() {
        line(&format!("CPU µs a {what}, all nodes"), format!("{:.1}", resource_usage.cpu_us / operations));
    }
    line(&format!("CPU µs a {what}, generator"), format!("{:.1}", resource_usage.generator_cpu_us / operations));
}
