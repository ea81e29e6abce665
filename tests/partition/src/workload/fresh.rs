//! Many keys, each of which is used once, left alone for a moment, and then used up. A leader answers the first check
//! of a key from memory, and usually never logs it. So whenever a leader dies, there are keys of which only it knew,
//! and its successor is asked for all that they have.

use std::{sync::Arc, time::Duration};

use onceward_checkers::history::{CallOutcome, ClientCall, Item, Mode, PolicyLimit, Reply};
use tokio::{task::JoinSet, time::Instant};

use super::{set_up, spawn};
use crate::load::{Client, Load};

const CLIENTS: u32 = 8;
/// About this many calls use a key up, and each key takes two turns.
const CALLS_PER_TURN: f64 = 2.0;
/// The longest pause between the first use of a key and the next. It is longer than it takes to elect a leader and to
/// be sure that the previous one has stopped answering.
const PAUSE_MS_MAX: u64 = 6_000;
/// After a call without an answer, the key waits this long.
const RETRY: Duration = Duration::from_millis(300);
/// A bucket that is not empty after this many calls refills faster than the cluster answers.
const CALLS_MAX: usize = 6;

struct Policy {
    name: &'static str,
    terms: PolicyLimit,
    /// The most that a leader may admit from memory.
    advance: u64,
    /// The longest time between the first use of a key and the others.
    pause_ms_max: u64,
}

fn policies() -> [Policy; 4] {
    let policy = |name, terms: PolicyLimit, advance, pause_ms_max| Policy {
        name,
        terms: terms.with_escrow(),
        advance,
        pause_ms_max,
    };
    [
        // These two have the lowest rate that allows their advance, so a single token too many is noticed.
        policy("fresh-small", PolicyLimit::bucket(1, 15_000_000, 5), 1, PAUSE_MS_MAX),
        policy("fresh-large", PolicyLimit::bucket(2, 15_000_000, 16), 2, PAUSE_MS_MAX),
        policy("fresh-window", PolicyLimit::window(16, 15_000_000), 1, PAUSE_MS_MAX),
        // This policy soon refills what a crash has cost. A previous leader that still answers then admits too much.
        policy("fresh-brisk", PolicyLimit::bucket(2, 1_000_000, 8), 1, 0),
    ]
}

/// A key that was used, and is not used up yet.
struct PendingKey {
    policy: &'static str,
    key: String,
    due: Instant,
}

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let mut first = load.client("fresh", 10.0);
    for Policy { name, terms, .. } in policies() {
        set_up(&mut first, ClientCall::PutPolicy { policy: name.to_owned(), terms }).await;
    }
    spawn(load, "fresh", CLIENTS, rate / CALLS_PER_TURN, clients, run_client);
}

async fn run_client(mut client: Client) {
    let policies = policies();
    let mut waiting: Vec<PendingKey> = Vec::new();
    while client.next_step().await {
        let begun = match waiting.iter().position(|begun| begun.due <= Instant::now()) {
            Some(at) => waiting.remove(at),
            None => {
                let policy = client.rng.pick(&policies);
                let Some(begun) = begin(&mut client, policy).await else { continue };
                begun
            }
        };
        if begun.due > Instant::now() {
            waiting.push(begun);
        } else if use_up(&mut client, &begun).await.is_none() {
            waiting.push(PendingKey { due: Instant::now() + RETRY, ..begun });
        }
    }
}

/// Takes the advance of a new key. `None` means that the check was not answered.
async fn begin(client: &mut Client, policy: &Policy) -> Option<PendingKey> {
    let key = client.unique("k");
    checked(client.call(check(policy.name, &key, policy.advance)).await)?;
    let pause = Duration::from_millis(client.rng.between(0, policy.pause_ms_max));
    Some(PendingKey { policy: policy.name, key, due: Instant::now() + pause })
}

/// Takes one token, and then all that is said to remain, until a check is denied. `None` means that one was not
/// answered.
async fn use_up(client: &mut Client, begun: &PendingKey) -> Option<()> {
    let mut cost = 1;
    for _ in 0..CALLS_MAX {
        let node = client.rng.next_u64() >> 1;
        let outcome = client.call_through(node, check(begun.policy, &begun.key, cost)).await;
        if outcome == CallOutcome::Unknown {
            // The node may be a leader that is cut off, and still has its lease. What it has sent to its log is lost.
            client.call_through(node, check(begun.policy, &begun.key, 1)).await;
        }
        let (allowed, remaining) = checked(outcome)?;
        if !allowed {
            break;
        }
        cost = remaining.max(1);
    }
    Some(())
}

fn check(policy: &str, key: &str, cost: u64) -> ClientCall {
    let items = vec![Item { policy: policy.to_owned(), key: key.to_owned(), cost }];
    ClientCall::Check { items, mode: Mode::Enforce, request_id: None }
}

/// Returns whether the cost was admitted, and what remains.
fn checked(outcome: CallOutcome) -> Option<(bool, u64)> {
    match outcome {
        CallOutcome::Answered { reply: Reply::Checked { allowed, results } } => {
            Some((allowed, results.first()?.remaining))
        }
        _ => None,
    }
}
