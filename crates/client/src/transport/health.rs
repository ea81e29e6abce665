//! Which nodes answer, so that calls can avoid the others.
//!
//! A node counts as silent only while a probe is waiting for it, and the first sign of life ends that.

use std::{
    sync::{Arc, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use reqwest::Method;
use tokio::{task::JoinSet, time::sleep};

use super::{Failure, Terms, Transport};

/// For this long after a failure, calls try the other nodes first.
const AVOID_FOR: Duration = Duration::from_secs(1);
/// A silent node gets a new probe this often, because a connection may be lost for good.
const PROBE_EVERY: Duration = Duration::from_secs(1);
/// Each of these probes waits this long, so that a node that is very slow is still heard.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The probes stop if no call has avoided the node for this long, for example because the client was dropped.
const WATCH_IDLE_MAX: Duration = Duration::from_secs(60);
/// A timeout has this many steps. A stall of the process uses up only one of them.
const LISTEN_STEPS: u32 = 5;

#[derive(Default)]
pub(super) struct Health {
    /// It grows whenever the node sends something.
    pub heard: u64,
    /// About how many idle connections to the node there may be.
    pub kept: usize,
    failed_at: Option<Instant>,
    /// For how long the node has sent nothing although it was asked.
    silence: Duration,
    is_watched: bool,
    /// For how long the node has been watched since a call last avoided it.
    idle: Duration,
}

impl Health {
    pub(super) fn note_request(&mut self) {
        self.kept = self.kept.saturating_sub(1);
    }

    pub(super) fn note_answer(&mut self) {
        self.kept += 1;
        self.note_life();
    }

    pub(super) fn note_life(&mut self) {
        (self.heard, self.failed_at, self.silence) = (self.heard + 1, None, Duration::ZERO);
    }

    pub(super) fn note_failure(&mut self) {
        self.failed_at = Some(Instant::now());
    }

    fn is_avoided(&mut self) -> bool {
        self.idle = Duration::ZERO;
        self.is_watched || self.failed_at.is_some_and(|at| at.elapsed() < AVOID_FOR)
    }
}

/// Waits for this much time in which the thread could have received an answer.
pub(super) async fn listen(time: Duration) {
    for _ in 0..LISTEN_STEPS {
        sleep(time / LISTEN_STEPS).await;
    }
}

impl Transport {
    pub(super) fn health(&self, node: usize) -> MutexGuard<'_, Health> {
        self.nodes[node].health.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node, or the next one if it has just failed or lets a probe wait.
    pub(super) fn healthy_from(&self, node: usize) -> usize {
        let mut in_turn = (node..self.nodes.len()).chain(0..node);
        in_turn.find(|node| !self.health(*node).is_avoided()).unwrap_or(node)
    }

    /// The failure that a call would meet, if the node has been silent for its whole timeout already.
    pub(super) fn known_silence(&self, node: usize, timeout: Duration) -> Option<Failure> {
        let is_silent = self.health(node).silence >= timeout;
        is_silent.then(|| Failure { may_have_arrived: false, ..Failure::timed_out(timeout).at(&self.nodes[node].name) })
    }

    /// Notes that a node was asked for `time` in vain, unless it has been heard since the count was `heard`.
    pub(super) fn note_silence(self: &Arc<Self>, node: usize, heard: u64, time: Duration) {
        let mut health = self.health(node);
        if health.heard == heard {
            health.silence = health.silence.max(time);
            drop(health);
            self.watch(node);
        }
    }

    /// Probes the node for as long as it is silent.
    pub(super) fn watch(self: &Arc<Self>, node: usize) {
        let mut health = self.health(node);
        if !std::mem::replace(&mut health.is_watched, true) {
            self.runtime.spawn(watch(self.clone(), node, health.heard));
        }
    }

    pub(super) async fn probe(&self, node: usize) -> Result<(), Failure> {
        let request = self.request(node, Method::GET, "/livez", &Terms { token: None, timeout: PROBE_TIMEOUT });
        self.exchange(node, request).await.map(drop)
    }
}

/// It ends when the node is heard, when probes fail instead of waiting, or when no call needs the node.
async fn watch(transport: Arc<Transport>, node: usize, heard: u64) {
    let (mut probes, mut silence) = (JoinSet::new(), Duration::ZERO);
    let probe = || {
        let transport = transport.clone();
        async move { drop(tokio::time::timeout(PROBE_TIMEOUT, transport.probe(node)).await) }
    };
    loop {
        probes.spawn(probe());
        let none_waits = async {
            while probes.join_next().await.is_some() {}
            // A host that is cut off fails all connections at once from time to time, and lets the next one wait again.
            if transport.health(node).heard == heard {
                probes.spawn(probe());
                probes.join_next().await;
            }
        };
        let is_silent = tokio::select! {
            biased;
            () = none_waits => false,
            () = listen(PROBE_EVERY) => true,
        };
        let mut health = transport.health(node);
        health.idle = health.idle.saturating_add(PROBE_EVERY);
        if !is_silent || health.heard != heard || health.idle > WATCH_IDLE_MAX {
            (health.silence, health.idle, health.is_watched) = (Duration::ZERO, Duration::ZERO, false);
            return;
        }
        silence += PROBE_EVERY;
        health.silence = health.silence.max(silence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stall_of_the_process_is_no_time_of_listening() {
        let listening = tokio::spawn(listen(Duration::from_millis(50)));
        tokio::task::yield_now().await;
        std::thread::sleep(Duration::from_millis(100));
        sleep(Duration::from_millis(1)).await;
        assert!(!listening.is_finished());
        listening.await.unwrap();
    }
}
