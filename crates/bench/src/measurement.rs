//! Measurement code that workloads and scenarios share: writing random keys into requests, and measuring a load.

use std::time::Duration;

use crate::{
    connection::{Protocol, build_check_request},
    generator::{Load, LoadStats, RequestGenerator},
    keys::{KEY_BYTES, KEY_PLACEHOLDER, Xorshift, write_key},
    systems::{onceward::check_body, running_system::Limit},
    usage::{ResourceMeter, ResourceUsage},
};

pub const WARM_UP: Duration = Duration::from_secs(1);
/// How long to wait for the elections, snapshots and compactions of earlier work to finish.
pub const SETTLE_TIME: Duration = Duration::from_secs(5);

/// A request generator that writes random keys into a prebuilt request.
pub struct RandomKeyRequests<F> {
    protocol: Protocol,
    request: Vec<u8>,
    slots: Vec<usize>,
    keys: Vec<u32>,
    draw: F,
}

impl<F: FnMut(&mut [u32]) + 'static> RandomKeyRequests<F> {
    /// Creates a generator that writes a key wherever `request` has a [`KEY_PLACEHOLDER`].
    pub fn new(protocol: Protocol, request: Vec<u8>, draw: F) -> RandomKeyRequests<F> {
        let slots = request.windows(KEY_BYTES).enumerate().filter(|(_, bytes)| *bytes == KEY_PLACEHOLDER.as_bytes());
        let slots: Vec<usize> = slots.map(|(at, _)| at).collect();
        RandomKeyRequests { protocol, request, keys: vec![0; slots.len()], slots, draw }
    }
}

impl<F: FnMut(&mut [u32]) + 'static> RequestGenerator for RandomKeyRequests<F> {
    fn protocol(&self) -> Protocol {
        self.protocol.clone()
    }

    fn next(&mut self) -> &[u8] {
        (self.draw)(&mut self.keys);
        for (slot, key) in self.slots.iter().zip(&self.keys) {
            write_key(*key, &mut self.request[*slot..]);
        }
        &self.request
    }
}

/// Returns a generator for each connection of a scenario's background load: checks of uniformly random keys.
pub fn uniform_checks(limit: &Limit, keys: u32, connections: usize) -> Vec<impl RequestGenerator + use<>> {
    let request = build_check_request(&check_body([(limit, KEY_PLACEHOLDER)]));
    let connection = |mut draw: Xorshift| {
        RandomKeyRequests::new(Protocol::HTTP, request.clone(), move |slots| slots[0] = draw.next_below(keys))
    };
    (1..=connections as u64).map(Xorshift::new).map(connection).collect()
}

/// Warms up, measures the load while `meanwhile` runs, and stops it.
pub async fn measure(
    load: Load,
    meter: &ResourceMeter,
    warm_up: Duration,
    meanwhile: impl Future<Output = ()>,
) -> (LoadStats, ResourceUsage) {
    load.wait_until_connected().await;
    load.drive_until(lazy_sleep(warm_up)).await;
    let before = load.drive_until(meter.read()).await;
    load.begin_measuring();
    load.drive_until(meanwhile).await;
    load.wait_for_first_result().await;
    let after = load.drive_until(meter.read()).await;
    (load.stop().await, before.usage_until(&after))
}

/// Sleeps for `length`. Unlike tokio's `sleep`, it counts from its first poll.
pub async fn lazy_sleep(length: Duration) {
    tokio::time::sleep(length).await;
}
