//! A workload of checks that a leader answers from memory before they are logged. The buckets have few tokens and are
//! checked until none is left, so a single token too many is noticed. Some checks span shards and are held in memory.
//! Some have a request id, and so wait for their log entries. One policy and its overrides change all the time.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use onceward_checkers::history::{CallOutcome, ClientCall, Item, Mode, Override, PolicyLimit, Reply};
use tokio::task::JoinSet;

use super::{set_up, spawn};
use crate::load::{Client, KeyRotation, Load};

const CLIENTS: u32 = 12;
const TOKENS: u64 = 8;
/// How many checks each bucket gets, which is more than it has tokens.
const USES: u64 = 16;
/// A leader may answer a token ahead only if the rate brings it back within this time.
const REFILL_US: u64 = 15_000_000;
/// A policy with the lowest rate that allows an advance, so that a single token too many is noticed.
const SLOW: &str = "ahead-slow";
/// Like `SLOW`, with an advance of two tokens.
const WIDE: &str = "ahead-wide";
/// A policy that refills too slowly for an advance. Its leader only denies from memory.
const HOURLY: &str = "ahead-hourly";
/// A policy whose few buckets are nearly always empty, so that multi-bucket checks with one of them must release their
/// holds.
const STEADY: &str = "ahead-steady";
/// A policy with a large advance, which refills within a leader's lease.
const FAST: &str = "ahead-fast";
const WINDOW: &str = "ahead-window";
/// How many changes a policy gets before the workload moves on to another one. Each change with an unknown outcome
/// leaves less to check.
const CHANGES: u64 = 10;
const CHANGES_PER_SECOND: f64 = 1.0;

fn slow() -> PolicyLimit {
    PolicyLimit::bucket(1, REFILL_US, TOKENS).with_escrow()
}

fn policies() -> [(String, PolicyLimit); 7] {
    [
        (SLOW.to_owned(), slow()),
        (WIDE.to_owned(), PolicyLimit::bucket(2, REFILL_US, 2 * TOKENS).with_escrow()),
        (HOURLY.to_owned(), PolicyLimit::bucket(TOKENS, 3_600_000_000, TOKENS).with_escrow()),
        (STEADY.to_owned(), PolicyLimit::bucket(1, 6_000_000, TOKENS).with_escrow()),
        (FAST.to_owned(), PolicyLimit::bucket(20, 1_000_000, 80).with_escrow()),
        (WINDOW.to_owned(), PolicyLimit::window(16, 30_000_000).with_escrow()),
        (changing(0), slow()),
    ]
}

fn changing(number: u64) -> String {
    format!("ahead-changing-{number}")
}

/// What all clients of this workload share.
struct Shared {
    slow: KeyRotation,
    wide: KeyRotation,
    hourly: KeyRotation,
    changed: KeyRotation,
    /// The number of the policy that is being changed.
    changing: AtomicU64,
}

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let mut first = load.client("ahead", 10.0);
    for (policy, terms) in policies() {
        set_up(&mut first, ClientCall::PutPolicy { policy, terms }).await;
    }
    let shared = Arc::new(Shared {
        slow: KeyRotation::new("b", 2, USES),
        wide: KeyRotation::new("w", 1, 2 * USES),
        hourly: KeyRotation::new("h", 1, USES),
        changed: KeyRotation::new("c", 2, USES),
        changing: AtomicU64::default(),
    });
    spawn(load, "ahead", CLIENTS, rate, clients, |client| run_client(client, shared.clone()));
    clients.spawn(change(load.client("changes ahead", CHANGES_PER_SECOND), shared));
}

fn item(policy: &str, key: String) -> Item {
    Item { policy: policy.to_owned(), key, cost: 1 }
}

async fn run_client(mut client: Client, shared: Arc<Shared>) {
    while client.next_step().await {
        let changing = changing(shared.changing.load(Ordering::Relaxed));
        let (policy, keys) = match client.rng.below(20) {
            0..9 => (SLOW, &shared.slow),
            9..14 => (WIDE, &shared.wide),
            14..19 => (changing.as_str(), &shared.changed),
            _ => (HOURLY, &shared.hourly),
        };
        let number = keys.number(&mut client.rng, 0);
        let (counted, lasting) = (item(policy, keys.name(number)), long_lived(&mut client));
        // Buckets are placed by their keys, so different keys are usually on different shards.
        let (items, is_use) = match client.rng.below(10) {
            // Only a bucket that is always checked alone can show that a crash has cost it nothing.
            share if share < 5 || policy == HOURLY => (vec![counted], true),
            5..8 => (vec![counted, lasting], client.rng.chance(50)),
            _ => (vec![lasting], false),
        };
        let mode = if client.rng.chance(5) { Mode::Peek } else { Mode::Enforce };
        let request_id = (mode == Mode::Enforce && client.rng.chance(15)).then(|| client.unique("r"));
        let outcome = client.call(ClientCall::Check { items, mode, request_id }).await;
        // Refused checks don't count as uses. So a bucket stays in use while its shard has no leader, and later shows
        // what the previous leader left.
        if is_use && outcome != CallOutcome::Refused {
            keys.spend(number, 1);
        }
    }
}

/// Returns one of the buckets that are used during the whole run.
fn long_lived(client: &mut Client) -> Item {
    let policy = *client.rng.pick(&[STEADY, FAST, FAST, WINDOW]);
    item(policy, format!("k-{}", client.rng.below(2)))
}

/// Changes the rate of a policy, and gives a key in use an override until the next change. The rates are nearly the
/// same, so a token that a change forgets is noticed.
async fn change(mut client: Client, shared: Arc<Shared>) {
    for count in 0.. {
        if !client.next_step().await {
            return;
        }
        let mut terms = PolicyLimit { window_us: *client.rng.pick(&[REFILL_US, 14_000_000]), ..slow() };
        if client.rng.chance(70) {
            let own = Override { amount: 1, window_us: 13_000_000, burst: client.rng.between(TOKENS - 1, TOKENS) };
            terms.overrides.insert(shared.changed.take(&mut client.rng, 0), own);
        }
        let number = count / CHANGES;
        let outcome = client.call(ClientCall::PutPolicy { policy: changing(number), terms }).await;
        if let CallOutcome::Answered { reply: Reply::Policy { .. } } = outcome {
            shared.changing.store(number, Ordering::Relaxed);
        }
    }
}
