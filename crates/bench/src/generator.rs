//! A closed-loop load generator: each connection sends its next request when the previous response arrives.

use std::{
    cell::Cell,
    collections::BTreeMap,
    rc::Rc,
    time::{Duration, Instant},
};

use hdrhistogram::Histogram;
use tokio::task::{JoinHandle, LocalSet, spawn_local};

use crate::connection::{Connection, Protocol};

/// The delay before reconnecting to a node that is down.
const RECONNECT_DELAY: Duration = Duration::from_millis(20);
const FIRST_RESULT_MAX: Duration = Duration::from_secs(30);

/// Generates the requests of one connection. Each request reuses the buffer of the previous one.
pub trait RequestGenerator: 'static {
    /// Returns the protocol that the requests are written in.
    fn protocol(&self) -> Protocol {
        Protocol::HTTP
    }

    fn next(&mut self) -> &[u8];

    /// Handles the response to the last request. Returns whether it completes an operation, because some operations
    /// take several requests.
    fn on_response(&mut self, _status: u16, _answer: &[u8]) -> bool {
        true
    }
}

impl RequestGenerator for Box<dyn RequestGenerator> {
    fn protocol(&self) -> Protocol {
        (**self).protocol()
    }

    fn next(&mut self) -> &[u8] {
        (**self).next()
    }

    fn on_response(&mut self, status: u16, response: &[u8]) -> bool {
        (**self).on_response(status, response)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LoadPhase {
    WarmUp,
    /// Measuring has started, but no operation has finished yet.
    Await,
    Measure,
    Stop,
}

/// A closed-loop load that runs until it is stopped.
pub struct Load {
    phase: Rc<Cell<LoadPhase>>,
    /// The number of connections opened so far, including reconnects.
    opened: Rc<Cell<usize>>,
    connections: Vec<JoinHandle<LoadStats>>,
    local: LocalSet,
}

/// The latencies, status counts and lost connections of a load.
pub struct LoadStats {
    /// The latency in microseconds of the operations whose status was 200, 201 or 429.
    pub latency_us: Histogram<u64>,
    pub statuses: BTreeMap<u16, u64>,
    pub lost: u64,
}

impl Load {
    /// Opens a connection for each request generator, spreads the connections over the addresses, and starts sending.
    pub fn start(addresses: &[String], requests: impl IntoIterator<Item = impl RequestGenerator>) -> Load {
        let phase = Rc::new(Cell::new(LoadPhase::WarmUp));
        let opened = Rc::<Cell<usize>>::default();
        let local = LocalSet::new();
        let entered = local.enter();
        let connections = (addresses.iter().cycle().zip(requests))
            .map(|(address, requests)| {
                spawn_local(run_connection(address.clone(), requests, phase.clone(), opened.clone()))
            })
            .collect();
        drop(entered);
        Load { phase, opened, connections, local }
    }

    /// Waits until every connection is open. That can take a while, because some servers start a process for each.
    pub async fn wait_until_connected(&self) {
        let all_open = async {
            while self.opened.get() < self.connections.len() {
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        };
        self.drive_until(all_open).await;
    }

    pub fn begin_measuring(&self) {
        self.phase.set(LoadPhase::Await);
    }

    /// Waits until the first operation has been measured. On a busy machine, one operation can take longer than a short
    /// measurement.
    pub async fn wait_for_first_result(&self) {
        let end = Instant::now() + FIRST_RESULT_MAX;
        while self.phase.get() == LoadPhase::Await && !self.connections.is_empty() && Instant::now() < end {
            self.drive_until(tokio::time::sleep(RECONNECT_DELAY)).await;
        }
    }

    /// Drives the load until the future `other` completes.
    pub async fn drive_until<T>(&self, other: impl Future<Output = T>) -> T {
        self.local.run_until(other).await
    }

    pub async fn stop(self) -> LoadStats {
        self.phase.set(LoadPhase::Stop);
        let mut total = LoadStats::new();
        self.local
            .run_until(async {
                for connection in self.connections {
                    total.merge(connection.await.expect("connections do not panic"));
                }
            })
            .await;
        total
    }
}

async fn run_connection(
    address: String,
    mut requests: impl RequestGenerator,
    phase: Rc<Cell<LoadPhase>>,
    opened: Rc<Cell<usize>>,
) -> LoadStats {
    let mut measured = LoadStats::new();
    let protocol = requests.protocol();
    let mut connection = None;
    let mut operation_began = None;
    let mut statuses = Vec::new();
    while phase.get() != LoadPhase::Stop {
        let open = match &mut connection {
            Some(open) => open,
            None => match Connection::open_with(&address, &protocol).await {
                Ok(open) => {
                    opened.set(opened.get() + 1);
                    connection.insert(open)
                }
                Err(_) => {
                    tokio::time::sleep(RECONNECT_DELAY).await;
                    continue;
                }
            },
        };
        let began = *operation_began.get_or_insert_with(Instant::now);
        let response = open.call(requests.next()).await;
        let measuring = matches!(phase.get(), LoadPhase::Await | LoadPhase::Measure);
        match response {
            Ok(status) => {
                if requests.on_response(status, open.response()) {
                    operation_began = None;
                    if measuring {
                        let took = began.elapsed();
                        (protocol.statuses)(status, open.response(), &mut statuses);
                        statuses.drain(..).for_each(|status| measured.on_response(status, took));
                    }
                }
            }
            Err(_) => {
                measured.lost += u64::from(measuring);
                operation_began = None;
                connection = None;
            }
        }
        if measuring && operation_began.is_none() {
            phase.set(LoadPhase::Measure);
        }
    }
    measured
}

impl LoadStats {
    pub fn new() -> LoadStats {
        let latency_us = Histogram::new_with_bounds(1, 60_000_000, 3).expect("bounds in order");
        LoadStats { latency_us, statuses: BTreeMap::new(), lost: 0 }
    }

    pub fn on_response(&mut self, status: u16, after: Duration) {
        *self.statuses.entry(status).or_default() += 1;
        if matches!(status, 200 | 201 | 429) {
            self.latency_us.saturating_record(after.as_micros() as u64);
        }
    }

    pub fn merge(&mut self, other: LoadStats) {
        self.latency_us.add(other.latency_us).expect("the same bounds");
        for (status, count) in other.statuses {
            *self.statuses.entry(status).or_default() += count;
        }
        self.lost += other.lost;
    }

    pub fn sum(parts: Vec<LoadStats>) -> LoadStats {
        let mut total = LoadStats::new();
        parts.into_iter().for_each(|part| total.merge(part));
        total
    }

    /// Returns the number of operations that got a decision (status 200, 201 or 429).
    pub fn decision_count(&self) -> u64 {
        self.latency_us.len()
    }

    /// Returns the latency in milliseconds at a quantile from 0 to 1.
    pub fn latency_ms_at(&self, quantile: f64) -> f64 {
        self.latency_us.value_at_quantile(quantile) as f64 / 1_000.0
    }

    /// Formats the number of responses with each status, and of lost connections.
    pub fn status_summary(&self) -> String {
        let statuses = self.statuses.iter().map(|(status, count)| format!("{status}: {count}"));
        let lost = (self.lost > 0).then(|| format!("connection lost: {}", self.lost));
        statuses.chain(lost).collect::<Vec<_>>().join(", ")
    }
}
