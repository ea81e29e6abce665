//! Checks in batches, and the same checks alone. A batch mixes checks that are answered from memory with those that
//! wait for the log: policies and rates, one key and several, request ids and quotas. A request id may come again in
//! the same batch, in a later one, or alone.

use std::{collections::VecDeque, sync::Arc};

use onceward_checkers::history::{ClientCall, Item, Mode, PolicyLimit};
use tokio::task::JoinSet;

use super::{meters, set_up, spawn};
use crate::load::{Client, KeyRotation, Load};

const CLIENTS: u32 = 4;
/// The weight of one step in the call rate. A step makes about five checks, which cost the cluster less than as many
/// calls.
const CALLS_PER_TURN: f64 = 3.0;
const HOUR_US: u64 = 3_600_000_000;
/// A policy whose checks wait for the log, so that its buckets are checked exactly.
const EXACT: &str = "batch-exact";
/// A policy with the lowest rate that allows an advance, so that a single token too many is noticed.
const AHEAD: &str = "batch-ahead";
/// Two policies that are checked together. The second is soon empty, so the holds on the first must be released.
const HELD: &str = "batch-held";
const DRY: &str = "batch-dry";
const RATE: &str = "=10/min";
const QUOTAS: &[&[&str]] = &[&["monthly"], &["monthly-lenient"], &["monthly", "tier"]];
/// How many checks with a request id a client remembers.
const REMEMBERED: usize = 4;

/// The keys of all clients of this workload. Each is asked for more than it has.
struct Keys {
    exact: KeyRotation,
    ahead: KeyRotation,
    held: KeyRotation,
    rated: KeyRotation,
    quotas: KeyRotation,
}

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let mut first = load.client("batches", 10.0);
    for (policy, terms) in [
        (EXACT, PolicyLimit::bucket(1, HOUR_US, 16)),
        (AHEAD, PolicyLimit::bucket(1, 15_000_000, 8).with_defaults()),
        (HELD, PolicyLimit::bucket(1, HOUR_US, 12)),
        (DRY, PolicyLimit::bucket(1, HOUR_US, 1)),
    ] {
        set_up(&mut first, ClientCall::PutPolicy { policy: policy.to_owned(), terms }).await;
    }
    meters::create(load, "quotas of batches", QUOTAS).await;
    let keys = Arc::new(Keys {
        exact: KeyRotation::new("e", 3, 24),
        ahead: KeyRotation::new("a", 2, 16),
        held: KeyRotation::new("m", 2, 30),
        rated: KeyRotation::new("r", 2, 16),
        quotas: KeyRotation::new("batched", 2, 24),
    });
    spawn(load, "batches", CLIENTS, rate / CALLS_PER_TURN, clients, |client| run_client(client, keys.clone()));
}

async fn run_client(mut client: Client, keys: Arc<Keys>) {
    let mut identified = VecDeque::new();
    while client.next_step().await {
        let size = match client.rng.below(100) {
            0..30 => None,
            30..98 => Some(client.rng.between(1, 10)),
            _ => Some(50),
        };
        let drawn = std::iter::repeat_with(|| draw(&mut client, &keys, &mut identified));
        let mut calls: Vec<ClientCall> = drawn.take(size.unwrap_or(1) as usize).collect();
        match size {
            Some(_) => drop(client.batch(calls).await),
            None => drop(client.call(calls.remove(0)).await),
        }
    }
}

/// Returns a new random check, or repeats one of the earlier checks with a request id in `identified`.
fn draw(client: &mut Client, keys: &Keys, identified: &mut VecDeque<ClientCall>) -> ClientCall {
    if !identified.is_empty() && client.rng.chance(12) {
        return client.rng.pick(identified.make_contiguous()).clone();
    }
    let request_id = client.rng.chance(25).then(|| client.unique("r"));
    let call = match client.rng.chance(20) {
        true => spend(client, &keys.quotas, request_id),
        false => check(client, keys, request_id),
    };
    if matches!(call, ClientCall::Check { request_id: Some(_), .. } | ClientCall::Spend { request_id: Some(_), .. }) {
        identified.push_front(call.clone());
        identified.truncate(REMEMBERED);
    }
    call
}

fn spend(client: &mut Client, keys: &KeyRotation, request_id: Option<String>) -> ClientCall {
    let items = meters::charges(client, QUOTAS, keys);
    // Without a request_id, a check on several shards could leave any number of holds.
    let request_id = request_id.or_else(|| (items.len() > 1).then(|| client.unique("r")));
    ClientCall::Spend { items, request_id, lease_ms: None }
}

fn check(client: &mut Client, keys: &Keys, request_id: Option<String>) -> ClientCall {
    let draw = &mut client.rng;
    let item = |policy: &str, key, cost| Item { policy: policy.to_owned(), key, cost };
    let items = match draw.below(20) {
        0..6 => vec![item(EXACT, keys.exact.take(draw, 1), draw.between(1, 2))],
        6..11 => vec![item(AHEAD, keys.ahead.take(draw, 1), 1)],
        11..14 => vec![item(RATE, keys.rated.take(draw, 1), 1)],
        14..16 => vec![item(AHEAD, keys.ahead.take(draw, 1), 1), item(RATE, keys.rated.take(draw, 1), 1)],
        16..18 => vec![item(HELD, keys.held.take(draw, 1), 1)],
        _ => vec![item(HELD, keys.held.take(draw, 1), 1), item(DRY, format!("k-{}", draw.below(5)), 1)],
    };
    let mode = if request_id.is_none() && draw.chance(5) { Mode::Peek } else { Mode::Enforce };
    ClientCall::Check { items, mode, request_id }
}
