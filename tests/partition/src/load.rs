//! The load generator: the state that all clients of a run share, and the client. A client makes one call at a time, at
//! a steady rate and through any node, and records each call with its outcome.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use onceward_checkers::history::{CallOutcome, ClientCall, Operation, Record, Reply};
use onceward_tests::rng::SeededRng;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    recorder::Recorder,
    wire::{NodeAccess, ReceiverUrls, batches::Batch},
};

/// If a client is further behind than this, it skips the missed calls, so that an outage is not followed by a burst.
const BEHIND_MAX: Duration = Duration::from_secs(1);
/// How often a paused client checks whether it may continue.
const PAUSE_STEP: Duration = Duration::from_millis(50);

/// A switch that keeps all clients of a load from starting their next step. Clones share the switch.
#[derive(Clone, Default)]
pub struct Pause(Arc<AtomicBool>);

impl Pause {
    /// Pauses the clients until `work` is done.
    pub async fn during(&self, work: impl Future<Output = ()>) {
        self.0.store(true, Ordering::Relaxed);
        work.await;
        self.0.store(false, Ordering::Relaxed);
    }

    async fn wait_over(&self) {
        while self.0.load(Ordering::Relaxed) {
            tokio::time::sleep(PAUSE_STEP).await;
        }
    }
}

/// What all clients of a run share.
#[derive(Clone)]
pub struct Load {
    pub seed: u64,
    pub recorder: Recorder,
    pub targets: ReceiverUrls,
    /// When this is cancelled, every client ends after its current call.
    pub stop: CancellationToken,
    pub pause: Pause,
    /// The nodes, over links that may be cut.
    nodes: Vec<Arc<dyn NodeAccess>>,
    processes: Arc<AtomicU64>,
    workload: &'static str,
}

pub struct Client {
    pub rng: SeededRng,
    load: Arc<Load>,
    process: u64,
    every: Duration,
    next: Instant,
}

impl Load {
    pub fn new(seed: u64, nodes: Vec<Arc<dyn NodeAccess>>, targets: ReceiverUrls, recorder: Recorder) -> Arc<Load> {
        let (stop, pause) = (CancellationToken::new(), Pause::default());
        Arc::new(Load { seed, recorder, targets, stop, pause, nodes, processes: Arc::default(), workload: "" })
    }

    /// Returns a load for more clients of the same run, over other links to the same nodes. It must be stopped
    /// separately.
    pub fn with_nodes(&self, nodes: Vec<Arc<dyn NodeAccess>>) -> Arc<Load> {
        Arc::new(Load { stop: CancellationToken::new(), pause: Pause::default(), nodes, ..self.clone() })
    }

    /// The same load, for clients whose calls are recorded as those of a workload.
    pub fn for_workload(&self, workload: &'static str) -> Arc<Load> {
        Arc::new(Load { workload, ..self.clone() })
    }

    /// A client that makes `rate` steps a second. Its decisions depend on the seed and its name.
    pub fn client(self: &Arc<Load>, name: &str, rate: f64) -> Client {
        let mut rng = SeededRng::new(self.seed, name);
        let every = Duration::from_secs_f64(1.0 / rate);
        // Don't let all clients begin at the same moment.
        let next = Instant::now() + every.mul_f64(rng.below(1_000) as f64 / 1e3);
        Client { rng, process: self.new_process(), load: self.clone(), every, next }
    }

    fn new_process(&self) -> u64 {
        self.processes.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the node at index `at`, modulo the number of nodes, and its id.
    pub fn node(&self, at: u64) -> (u16, &dyn NodeAccess) {
        let index = usize::try_from(at).expect("64 bits") % self.nodes.len();
        (u16::try_from(index + 1).expect("few nodes"), self.nodes[index].as_ref())
    }
}

impl Client {
    /// Waits until the client's next step is due. Returns false if the run is over.
    pub async fn next_step(&mut self) -> bool {
        self.load.pause.wait_over().await;
        let now = Instant::now();
        if self.next + BEHIND_MAX < now {
            self.next = now;
        }
        let due = self.next;
        self.next += self.every.mul_f64(0.5 + self.rng.below(1_000) as f64 / 1e3);
        tokio::select! {
            () = self.load.stop.cancelled() => false,
            () = tokio::time::sleep_until(due) => !self.load.stop.is_cancelled(),
        }
    }

    pub fn is_stopped(&self) -> bool {
        self.load.stop.is_cancelled()
    }

    /// Sleeps, but not beyond the end of the run. Returns false if the run is over.
    pub async fn sleep(&self, pause: Duration) -> bool {
        tokio::select! {
            () = self.load.stop.cancelled() => false,
            () = tokio::time::sleep(pause) => true,
        }
    }

    pub async fn sleep_ms(&mut self, least: u64, most: u64) -> bool {
        let pause = Duration::from_millis(self.rng.between(least, most));
        self.sleep(pause).await
    }

    /// A name that no other call of the run uses.
    pub fn unique(&mut self, prefix: &str) -> String {
        format!("{prefix}-{}-{:08x}", self.process, self.rng.next_u64() as u32)
    }

    /// Makes a call through a random node.
    pub async fn call(&mut self, call: ClientCall) -> CallOutcome {
        let at = self.rng.next_u64() >> 1;
        self.call_at(at, call, false).await
    }

    /// Makes a call through the node at index `at`, modulo the number of nodes.
    pub async fn call_through(&mut self, at: u64, call: ClientCall) -> CallOutcome {
        self.call_at(at, call, false).await
    }

    /// Sends calls as one batch through a random node. They run at the same time, so each is recorded as the call of a
    /// process of its own.
    pub async fn batch(&mut self, calls: Vec<ClientCall>) -> Vec<CallOutcome> {
        let Load { recorder, targets, .. } = &*self.load;
        let (node, access) = self.load.node(self.rng.next_u64() >> 1);
        let invoked_us = recorder.now_us();
        let received = access.send_batch(Batch::of(targets, &calls), recorder).await;
        let ended_us = recorder.now_us();
        let outcomes = match received {
            Ok(received) => received.outcomes(&calls, ended_us),
            Err(outcome) => vec![(ended_us, outcome); calls.len()],
        };
        for (call, (returned_us, outcome)) in calls.into_iter().zip(outcomes.clone()) {
            let (process, last, batched) = (self.load.new_process(), false, true);
            let operation = Operation {
                process,
                node,
                invoked_us,
                returned_us,
                last,
                batched,
                workload: self.load.workload.into(),
                call,
                outcome,
            };
            recorder.record(Record::Operation(operation));
        }
        outcomes.into_iter().map(|(_, outcome)| outcome).collect()
    }

    /// Makes a call as a final read.
    pub async fn final_read(&mut self, call: ClientCall) -> CallOutcome {
        let at = self.rng.next_u64() >> 1;
        self.call_at(at, call, true).await
    }

    /// Retries a call on one node after the other until it is answered, at most `tries` times. Use it only for
    /// idempotent calls.
    pub async fn call_with_retries(&mut self, call: ClientCall, tries: u64) -> Option<Reply> {
        let first = self.rng.next_u64() >> 1;
        for at in 0..tries {
            match self.call_at(first + at, call.clone(), false).await {
                CallOutcome::Answered { reply } => return Some(reply),
                CallOutcome::Unexpected { .. } => return None,
                CallOutcome::Refused | CallOutcome::Unknown => {}
            }
            if !self.sleep_ms(20, 200).await {
                return None;
            }
        }
        None
    }

    async fn call_at(&mut self, at: u64, call: ClientCall, last: bool) -> CallOutcome {
        let load = self.load.clone();
        let (node, access) = load.node(at);
        let invoked_us = load.recorder.now_us();
        let outcome = access.perform(&load.targets, &call).await;
        let returned_us = load.recorder.now_us();
        let (process, batched) = (self.process, false);
        let operation = Operation {
            process,
            node,
            invoked_us,
            returned_us,
            last,
            batched,
            workload: load.workload.into(),
            call,
            outcome: outcome.clone(),
        };
        load.recorder.record(Record::Operation(operation));
        if outcome == CallOutcome::Unknown {
            self.process = load.new_process();
        }
        outcome
    }
}

/// A pool of key names that are retired after a number of uses, so that the history of each stays short enough to be
/// checked exactly.
pub struct KeyRotation {
    prefix: &'static str,
    uses_max: u64,
    slots: Mutex<Slots>,
}

struct Slots {
    /// How often the name in each slot was used, and its number.
    slots: Vec<(u64, u64)>,
    next: u64,
}

impl KeyRotation {
    /// Keeps `width` names at any time. Each is used at most `uses_max` times.
    pub fn new(prefix: &'static str, width: u64, uses_max: u64) -> KeyRotation {
        let slots = (0..width).map(|number| (0, number)).collect();
        KeyRotation { prefix, uses_max, slots: Mutex::new(Slots { slots, next: width }) }
    }

    /// Picks a name, and counts `uses` uses of it.
    pub fn take(&self, rng: &mut SeededRng, uses: u64) -> String {
        self.name(self.number(rng, uses))
    }

    pub fn name(&self, number: u64) -> String {
        format!("{}-{number}", self.prefix)
    }

    /// Counts extra uses of a name so that it is retired earlier, because its further history would show less.
    pub fn spend(&self, number: u64, uses: u64) {
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.slots.iter_mut().find(|slot| slot.1 == number) {
            slot.0 += uses;
        }
    }

    /// Like [`KeyRotation::take`], but returns the number of the name.
    pub fn number(&self, rng: &mut SeededRng, uses: u64) -> u64 {
        let mut slots = self.slots.lock();
        let at = usize::try_from(rng.below(slots.slots.len() as u64)).expect("an index fits");
        if slots.slots[at].0 + uses > self.uses_max {
            slots.slots[at] = (0, slots.next);
            slots.next += 1;
        }
        slots.slots[at].0 += uses;
        slots.slots[at].1
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn rotation_retires_a_key_before_it_exceeds_its_uses() {
        let (rotation, mut rng) = (KeyRotation::new("k", 3, 10), SeededRng::new(1, "rotation"));
        let mut used: BTreeMap<u64, u64> = BTreeMap::new();
        for _ in 0..1_000 {
            *used.entry(rotation.number(&mut rng, 3)).or_default() += 3;
        }
        assert_eq!(used.values().max(), Some(&9));
        let spent = *used.keys().last().unwrap();
        rotation.spend(spent, 10);
        assert!((0..100).all(|_| rotation.number(&mut rng, 1) != spent));
    }
}
