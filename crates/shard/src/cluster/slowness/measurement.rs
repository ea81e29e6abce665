//! Measures the latency of a disk sync and of the round trips to the other nodes, and exchanges the results with them.
//! An idle cluster in which no node is slow measures nothing.

use std::{sync::Arc, time::Duration};

use futures::future::{join, join_all};
use onceward_core::{
    cluster::{NodeId, ShardId},
    seams::Clock,
};
use onceward_storage::{Family, LogWrite, LogWriter, WriteSet, keys};
use onceward_transport::{Request, TrafficClass};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until, timeout},
};
use tracing::{info, warn};

use super::detector::{SlowMeasurement, SlownessDetector};
use crate::{
    cluster::{
        mesh::{RECOVERY_PERIOD, SAMPLE_INTERVAL},
        speeds::{LatencyReport, SlowComponent},
    },
    context::MemberContext,
    protocol::wire::{self, Method},
    routing::liveness::estimate_overload_delay,
};

const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Measures this node's latencies until it stops. `place` identifies its disk in messages.
pub(crate) async fn run(context: Arc<MemberContext>, writer: LogWriter, place: String) {
    let mut probe =
        DiskProbe { writer, clock: context.clock.clone(), running: None, last: Duration::ZERO, submitted: 0 };
    let (me, mut detector, mut due) = (context.me.node, SlownessDetector::default(), Instant::now());
    loop {
        due = Instant::now().max(due + SAMPLE_INTERVAL);
        sleep_until(due).await;
        let (lateness, nodes) = (due.elapsed(), context.other_members());
        let is_at_rest = (probe.is_idle() || nodes.is_empty()) && context.speeds.slow().is_empty();
        if is_at_rest && !detector.needs_samples() {
            continue;
        }
        let (sync, responses) = join(
            probe.measure_sync_latency(),
            join_all(nodes.iter().map(|node| exchange_latency_reports(&context, *node))),
        )
        .await;
        let (round_trips, others): (Vec<Duration>, Vec<LatencyReport>) = responses.into_iter().flatten().unzip();
        let round_trip = round_trips.into_iter().min().unwrap_or_default();
        // Subtract the delay from this node's own load. That is no reason to give up leaderships, because the load
        // would follow them.
        let load_delay = estimate_overload_delay(lateness);
        let was_slow = detector.slow.is_some();
        detector.record(
            &LatencyReport { sync, round_trip: round_trip.saturating_sub(load_delay), slow: None },
            &others,
            Instant::now(),
        );
        let slow = detector.slow.map(|finding| (finding.part, slowness_message(me, &place, finding)));
        match (was_slow, &slow) {
            (false, Some((_, sentence))) => warn!("{sentence}"),
            (true, None) => info!("the node is no longer slower than the others"),
            _ => {}
        }
        context.speeds.set_slow_now(detector.is_slow_now());
        context.speeds.record(me, LatencyReport { sync, round_trip, slow });
    }
}

fn slowness_message(node: NodeId, place: &str, SlowMeasurement { part, own, others, .. }: SlowMeasurement) -> String {
    let what = match part {
        SlowComponent::Disk => format!("The disk of node {node} ({place}) is slow: a write"),
        SlowComponent::Links => format!("The links of node {node} are slow: a round trip"),
    };
    let (own, others, well) = (own.as_millis(), others.as_millis().max(1), RECOVERY_PERIOD.as_secs());
    format!(
        "{what} took {own} ms, and {others} ms on other nodes. \
         It leaves leading to them until it has been well for {well} s."
    )
}

/// Sends this node's latency report to `node`. Returns the round-trip time, and that node's report.
async fn exchange_latency_reports(context: &MemberContext, node: NodeId) -> Option<(Duration, LatencyReport)> {
    let (method, body) = (Method::Speed.code(), wire::encode(&context.speeds.last(context.me.node)));
    let request =
        Request { class: TrafficClass::Control, method, shard: ShardId::SYSTEM, body, timeout: EXCHANGE_TIMEOUT };
    let began = Instant::now();
    let speed: LatencyReport = wire::decode(&context.links.call(node, request).await.ok()?).ok()?;
    context.speeds.record(node, speed.clone());
    Some((began.elapsed(), speed))
}

/// Measures the disk's sync latency by sending one small write at a time through the log writer. The end time is taken
/// on the writer's thread, so that waiting for a processor isn't counted.
struct DiskProbe {
    writer: LogWriter,
    clock: Arc<dyn Clock>,
    /// The start time of the running write, and the channel on which its end time arrives, both in microseconds.
    running: Option<(u64, oneshot::Receiver<u64>)>,
    last: Duration,
    /// The log writer's count of submitted writes after the last probe. If it hasn't changed, the node is idle.
    submitted: u64,
}

impl DiskProbe {
    fn is_idle(&self) -> bool {
        self.running.is_none() && self.writer.submitted() == self.submitted
    }

    /// Returns how long a synced write takes. If the write outlasts one sampling interval, it returns the time so far,
    /// or the previous result if that is greater.
    async fn measure_sync_latency(&mut self) -> Duration {
        let (began_us, mut ended) = self.running.take().unwrap_or_else(|| self.submit_probe_write());
        let until = |us: u64| Duration::from_micros(us.saturating_sub(began_us));
        if let Ok(ended_us) = timeout(SAMPLE_INTERVAL, &mut ended).await {
            self.last = ended_us.map_or(self.last, until);
            return self.last;
        }
        self.running = Some((began_us, ended));
        self.last.max(until(self.clock.monotonic_us()))
    }

    fn submit_probe_write(&mut self) -> (u64, oneshot::Receiver<u64>) {
        let (began_us, clock, (end_sender, ended)) =
            (self.clock.monotonic_us(), self.clock.clone(), oneshot::channel());
        let mut set = WriteSet::new();
        set.delete(Family::RaftMeta, keys::disk_probe());
        // Ignore errors. The writer reports its own, and the receiver is gone only when the node stops.
        let done = Box::new(move |_| _ = end_sender.send(clock.monotonic_us()));
        self.writer.submit(LogWrite { set, synced: true, done: Some(done) });
        self.submitted = self.writer.submitted();
        (began_us, ended)
    }
}
