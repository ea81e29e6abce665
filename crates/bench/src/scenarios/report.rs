//! Prints the results of scenarios: a heading for each scenario, and a line for each result.

use hdrhistogram::Histogram;

use crate::{generator::LoadStats, usage::ResourceUsage};

pub fn print_heading(scenario: &str, detail: &str) {
    println!("\n{scenario}  ({detail})");
}

pub fn print_result(what: &str, value: impl std::fmt::Display) {
    println!("  {what:<34} {value}");
}

pub fn print_resident_memory(mib: Option<Vec<u64>>) {
    if let Some(mib) = mib {
        let nodes: Vec<String> = mib.iter().map(u64::to_string).collect();
        print_result("resident MiB of each node", nodes.join("  "));
    }
}

/// Prints the throughput, latency, statuses and cost of a load. `what` is the name of one operation, such as "check".
pub fn print_load_stats(what: &str, measured: &LoadStats, spent: &ResourceUsage) {
    let operations = measured.decision_count();
    print_result(&format!("{what}s/s"), format!("{:.0}", operations.max(1) as f64 / spent.elapsed.as_secs_f64()));
    print_latency("p50 / p99 / max ms", &measured.latency_us);
    print_result("answers by status", measured.status_summary());
    self::print_resource_usage(what, operations, spent);
}

pub fn print_latency(what: &str, latency_us: &Histogram<u64>) {
    let milliseconds = |quantile| latency_us.value_at_quantile(quantile) as f64 / 1000.0;
    print_result(what, format!("{:.1} / {:.1} / {:.1}", milliseconds(0.5), milliseconds(0.99), milliseconds(1.0)));
}

/// Prints the fsyncs, log entries, log bytes and CPU time per operation.
pub fn print_resource_usage(what: &str, operations: u64, usage: &ResourceUsage) {
    let operations = operations.max(1) as f64;
    print_result(&format!("fsyncs a {what}, all nodes"), format!("{:.4}", usage.fsyncs / operations));
    print_result(&format!("log entries a {what}"), format!("{:.4}", usage.entries / operations));
    print_result(&format!("log bytes a {what}, all nodes"), format!("{:.0}", usage.log_bytes / operations));
    if usage.cpu_us.is_finite() {
        print_result(&format!("CPU µs a {what}, all nodes"), format!("{:.1}", usage.cpu_us / operations));
    }
    print_result(&format!("CPU µs a {what}, generator"), format!("{:.1}", usage.generator_cpu_us / operations));
}
