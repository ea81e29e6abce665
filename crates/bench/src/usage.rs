//! The resources that a system used between two readings, as reported by the operating system and by Onceward's
//! metrics.

use std::time::{Duration, Instant};

use onceward_tests::{
    client::{ApiClient, metric},
    process_stats::{cpu_time, resident_bytes},
};

use crate::systems::{onceward::TargetCluster, process::cpu_time_with_children};

/// The processes and nodes whose resource usage is read.
#[derive(Default)]
pub struct ResourceMeter {
    /// The system's processes, if they were started here.
    pub pids: Vec<u32>,
    /// The process of an app in front of the system.
    pub app: Option<u32>,
    /// The nodes, if the system is Onceward.
    pub nodes: Vec<ApiClient>,
}

pub struct MeterReading {
    at: Instant,
    so_far: ResourceUsage,
}

/// The resources used between two readings. A value that the meter can't read is NaN.
pub struct ResourceUsage {
    pub elapsed: Duration,
    /// The CPU time of all of the system's processes, including the app.
    pub cpu_us: f64,
    pub app_cpu_us: f64,
    pub generator_cpu_us: f64,
    pub fsyncs: f64,
    /// The number of log entries. Each is counted once, by the leader that proposed it.
    pub entries: f64,
    /// Bytes written to the logs of all nodes.
    pub log_bytes: f64,
}

impl ResourceMeter {
    pub fn for_processes(pids: impl IntoIterator<Item = u32>) -> ResourceMeter {
        ResourceMeter { pids: pids.into_iter().collect(), ..ResourceMeter::default() }
    }

    pub async fn read(&self) -> MeterReading {
        let mut pages = Vec::new();
        for api in &self.nodes {
            pages.push(api.try_get("/metrics").await.ok().filter(|response| response.status == 200));
        }
        let counted =
            |name| sum_or_nan(pages.iter().map(|page| page.as_ref().map_or(f64::NAN, |page| metric(&page.body, name))));
        let cpu_us = |pids: &[u32]| sum_or_nan(pids.iter().map(|pid| cpu_time_with_children(*pid).as_secs_f64() * 1e6));
        let app_cpu_us = cpu_us(self.app.as_slice());
        let so_far = ResourceUsage {
            elapsed: Duration::ZERO,
            cpu_us: cpu_us(&self.pids) + self.app.map_or(0.0, |_| app_cpu_us),
            app_cpu_us,
            generator_cpu_us: cpu_time(std::process::id()).as_secs_f64() * 1e6,
            fsyncs: counted("onceward_log_fsyncs_total"),
            entries: counted("onceward_entries_proposed_total"),
            log_bytes: counted("onceward_log_bytes_total"),
        };
        MeterReading { at: Instant::now(), so_far }
    }
}

/// Returns the sum of the values, or NaN if there are none.
fn sum_or_nan(values: impl Iterator<Item = f64>) -> f64 {
    values.reduce(|sum, value| sum + value).unwrap_or(f64::NAN)
}

impl MeterReading {
    pub fn usage_until(&self, later: &MeterReading) -> ResourceUsage {
        let more = |figure: fn(&ResourceUsage) -> f64| figure(&later.so_far) - figure(&self.so_far);
        ResourceUsage {
            elapsed: later.at - self.at,
            cpu_us: more(|spent| spent.cpu_us),
            app_cpu_us: more(|spent| spent.app_cpu_us),
            generator_cpu_us: more(|spent| spent.generator_cpu_us),
            fsyncs: more(|spent| spent.fsyncs),
            entries: more(|spent| spent.entries),
            log_bytes: more(|spent| spent.log_bytes),
        }
    }
}

/// The resident memory of each node in MiB, if they were started here.
pub fn resident_mib(target: &TargetCluster) -> Option<Vec<u64>> {
    target.local_cluster().map(|cluster| cluster.pids().into_iter().map(|pid| resident_bytes(pid) >> 20).collect())
}
