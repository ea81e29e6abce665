//! One system's run within a round: the system is started, runs its trials, and is stopped again.

use std::time::Duration;

use anyhow::{Context, ensure};

use super::{
    killed_leader,
    results::{BenchmarkResults, Sample, format_thousands},
};
use crate::{
    generator::{Load, LoadStats, RequestGenerator},
    idempotency::{self, RecordSettings, new_shared_counter},
    keys::KEYS_MAX,
    measurement::{WARM_UP, lazy_sleep, measure},
    open_loop,
    options::Options,
    plan::{Rate, Trial, TrialGroup},
    systems::{
        System,
        apps::{AppMiddleware, Framework, SampleApp},
        running_system::RunningSystem,
    },
    usage::{ResourceMeter, resident_mib},
    workloads::{Workload, WorkloadKeys},
};

/// How often to poll whether a workload is ready to be measured.
const PREPARED_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The distance between the key ranges of successive rounds. They must not overlap, because a cluster at `--url`
/// remembers earlier rounds.
const KEYS_PER_ROUND: u32 = 100_000_000;

pub struct SystemRun<'a> {
    system: System,
    /// The app of the last trial. It is declared before `running`, so that it is dropped before its rate limiter is.
    app: Option<SampleApp>,
    running: Box<dyn RunningSystem>,
    options: &'a Options,
    /// The first key number of the current trial. No earlier trial has used keys from here on.
    first_key: u32,
    is_warm: bool,
}

impl SystemRun<'_> {
    pub async fn execute(
        system: System,
        group: &TrialGroup,
        round: u16,
        options: &Options,
        results: &mut BenchmarkResults,
    ) -> anyhow::Result<()> {
        let first_key = u32::from(round) % (KEYS_MAX / KEYS_PER_ROUND) * KEYS_PER_ROUND;
        let running = system.start(options).await?;
        let mut turn = SystemRun { system, app: None, running, options, first_key, is_warm: false };
        for trial in &group.trials {
            let workload = match trial {
                Trial::Throughput(workload, _) => *workload,
                Trial::Latency(..) | Trial::Kill(_) => Workload::ManyKeys,
            };
            if !group.only_defaults || workload.is_default_for(system) {
                turn.run_trial(*trial, results).await.with_context(|| workload.name())?;
            }
            turn.first_key = (turn.first_key + workload.key_count(options)) % KEYS_MAX;
        }
        Ok(())
    }

    async fn run_trial(&mut self, trial: Trial, results: &mut BenchmarkResults) -> anyhow::Result<()> {
        let system = self.system;
        let latest = |workload, connections| results.samples(workload, connections, system)?.last().copied();
        let half = |connections| {
            let maximum = latest(Workload::ManyKeys, connections).expect("the plan measures the maximum first");
            ((maximum.per_s / 2.0) as u32).max(1)
        };
        match trial {
            Trial::Throughput(workload, connections) => {
                // With a single node, every request already goes to its leader, so reuse the equivalent workload's
                // sample.
                let same = workload.any_node_variant().filter(|_| self.running.addresses().len() == 1);
                let sample = match (same.and_then(|same| latest(same, connections)), workload.framework()) {
                    (Some(sample), _) => Some(sample),
                    (_, Some(framework)) => self.measure_app_throughput(workload, framework, connections).await?,
                    (_, None) => self.measure_throughput(workload, connections).await?,
                };
                let Some(sample) = sample else {
                    eprintln!("  {}: this system has no such thing", workload.name());
                    return Ok(());
                };
                eprintln!("  {} at {connections} connections: {}/s", workload.name(), format_thousands(sample.per_s));
                results.throughput.entry((workload, connections)).or_default().entry(system).or_default().push(sample);
            }
            Trial::Latency(rate, connections) => {
                let per_s = if let Rate::PerSecond(per_s) = rate { per_s } else { half(connections) };
                let sample = self.measure_latency(per_s, connections).await?;
                eprintln!("  many keys at {}/s: p99 {:.1} ms", format_thousands(sample.per_s), sample.p99_ms);
                results.latency.entry(rate).or_default().entry(system).or_default().push(sample);
            }
            Trial::Kill(connections) => {
                let (per_s, requests) = (half(connections), self.many_keys_requests(connections));
                if let Some(target) = self
                    .running
                    .as_onceward()
                    .filter(|target| system.is_default_onceward() && target.local_cluster().is_some())
                {
                    results.kills.push((system, killed_leader::measure(target, per_s, requests).await?));
                }
            }
        }
        Ok(())
    }

    /// Measures the maximum throughput. Returns `None` if the system doesn't support the workload.
    async fn measure_throughput(&mut self, workload: Workload, connections: usize) -> anyhow::Result<Option<Sample>> {
        self.app = None;
        let mut keys = WorkloadKeys { leaders: self.leaders(workload).await?, ..self.workload_keys(workload) };
        keys.run.takes_raw = self.running.as_onceward().is_some_and(|target| target.takes_raw);
        let Some(requests) = workload.requests(&*self.running, &keys, connections) else { return Ok(None) };
        let mut addresses = self.running.addresses();
        if workload == Workload::Replays {
            idempotency::create_records(&addresses, keys.run, keys.count, |_| String::new()).await;
        }
        if !keys.leaders.is_empty() {
            addresses = keys.leaders.iter().map(|leader| addresses[*leader].clone()).collect();
        }
        let load = Load::start(&addresses, requests);
        while !workload.is_warmed_up(&keys, connections) {
            load.drive_until(lazy_sleep(PREPARED_POLL_INTERVAL)).await;
        }
        let warm_up = self.next_warm_up_duration();
        let (measured, spent) =
            measure(load, &self.running.meter(), warm_up, lazy_sleep(self.options.measurement_duration())).await;
        check_statuses(workload, &measured)?;
        if self.leaders(workload).await? != keys.leaders {
            eprintln!("  {}: a leader changed, so some requests were forwarded", workload.name());
        }
        let resident = self.running.as_onceward().and_then(|target| resident_mib(target)?.into_iter().max());
        let resident_mib = resident.map_or(f64::NAN, |mib| mib as f64);
        Ok(Some(Sample { resident_mib, ..Sample::from_throughput(&measured, &spent) }))
    }

    /// Measures the throughput of an app that uses this system as its limiter. Returns `None` if the system can't serve
    /// as one.
    async fn measure_app_throughput(
        &mut self,
        workload: Workload,
        framework: Framework,
        connections: usize,
    ) -> anyhow::Result<Option<Sample>> {
        let limiter = match (workload, self.running.app_middleware()) {
            (Workload::FastapiKeys | Workload::ExpressKeys, Some(AppMiddleware::Onceward)) => AppMiddleware::Keys,
            (Workload::FastapiKeys | Workload::ExpressKeys | Workload::Go, Some(AppMiddleware::Redis)) | (_, None) => {
                return Ok(None);
            }
            (_, Some(limiter)) => limiter,
        };
        let (keys, mut warm_up) = (self.workload_keys(workload), self.options.warm_up());
        let app = match self.app.take().filter(|app| (app.framework, app.limiter) == (framework, limiter)) {
            Some(app) => app,
            None => {
                // A new process needs a longer warm-up, to compile its code and open its connections.
                warm_up *= 2;
                SampleApp::start(framework, limiter, &self.running.addresses()).await?
            }
        };
        let app = self.app.insert(app);
        let requests = match workload {
            Workload::FastapiKeys | Workload::ExpressKeys => app.requests_with_keys(&keys, connections),
            _ => app.requests(&keys, connections),
        };
        let load = Load::start(std::slice::from_ref(&app.address), requests);
        let meter = ResourceMeter { app: Some(app.pid()), ..self.running.meter() };
        let (measured, spent) = measure(load, &meter, warm_up, lazy_sleep(self.options.measurement_duration())).await;
        app.check_responses(&measured)?;
        Ok(Some(Sample::from_throughput(&measured, &spent)))
    }

    /// Measures the latency under an open-loop load of `per_s` requests a second.
    async fn measure_latency(&mut self, per_s: u32, connections: usize) -> anyhow::Result<Sample> {
        self.app = None;
        let (warm_up, requests) = (self.next_warm_up_duration(), self.many_keys_requests(connections));
        let measured = open_loop::measure(
            &self.running.addresses(),
            requests,
            per_s,
            warm_up,
            self.options.measurement_duration(),
        )
        .await?;
        let Some(measured) = measured else { return Ok(Sample::too_slow(per_s.into())) };
        check_statuses(Workload::ManyKeys, &measured)?;
        Ok(Sample::from_latency(per_s.into(), &measured))
    }

    fn many_keys_requests(&self, connections: usize) -> Vec<Box<dyn RequestGenerator>> {
        let requests =
            Workload::ManyKeys.requests(&*self.running, &self.workload_keys(Workload::ManyKeys), connections);
        requests.expect("every system has limits")
    }

    fn workload_keys(&self, workload: Workload) -> WorkloadKeys {
        let (count, run) = (workload.key_count(self.options), RecordSettings::new(self.options));
        WorkloadKeys { first: self.first_key, count, run, numbers: new_shared_counter(), leaders: Vec::new() }
    }

    /// Returns the leader of each data shard if the workload is sent to the leaders, and otherwise an empty list.
    async fn leaders(&mut self, workload: Workload) -> anyhow::Result<Vec<usize>> {
        match self.running.as_onceward() {
            Some(target) if workload.any_node_variant().is_some() => target.leaders().await,
            _ => Ok(Vec::new()),
        }
    }

    /// Returns the warm-up time for the next trial. A freshly started system gets the full warm-up, however short the
    /// measurements are.
    fn next_warm_up_duration(&mut self) -> Duration {
        if std::mem::replace(&mut self.is_warm, true) { self.options.warm_up() } else { WARM_UP }
    }
}

/// Warns about unexpected statuses, because a system that returns them isn't doing the same work as the others. Fails
/// if no operation was decided, unless the system was merely overloaded.
fn check_statuses(workload: Workload, measured: &LoadStats) -> anyhow::Result<()> {
    let is_only_busy = measured.lost == 0 && measured.statuses.keys().all(|status| matches!(status, 503 | 504));
    ensure!(
        measured.decision_count() > 0 || is_only_busy,
        "nothing was decided; answers by status: {}",
        measured.status_summary()
    );
    if measured.lost > 0 || measured.statuses.keys().any(|status| !workload.expects_status(*status)) {
        eprintln!("  {}: there are unexpected answers; by status: {}", workload.name(), measured.status_summary());
    }
    Ok(())
}
