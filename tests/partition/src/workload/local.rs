//! Checks of rates and policies with the default settings, which each node decides locally while a shard is
//! unavailable. A client that gets such a degraded response stays with the node, and checks until the node's share is
//! used up. Half of the keys are new. The others last for the whole run, so they show whether a later outage wrongly
//! refills a share.

use std::sync::Arc;

use onceward_checkers::history::{CallOutcome, ClientCall, Item, Mode, PolicyLimit, Reply};
use tokio::task::JoinSet;

use super::{set_up, spawn};
use crate::load::{Client, Load};

/// Many clients, because a call to a node that is cut off may take two seconds.
const CLIENTS: u32 = 12;
const HOUR_US: u64 = 3_600_000_000;
const RATES: [&str; 2] = ["=1000/h", "=100/s"];
/// A sliding window whose limit is raised and lowered all the time, which must not refill a node's share.
const CHANGING: &str = "local-changing";
const CHANGING_LIMITS: [u64; 2] = [60, 30];
const CHANGES_PER_SECOND: f64 = 0.25;
/// A share that is not used up after this many calls refills faster than the node answers.
const CALLS_MAX: usize = 5;

fn policies() -> [(&'static str, PolicyLimit); 4] {
    [
        ("local-window", PolicyLimit::window(1_000, HOUR_US)),
        ("local-slow", PolicyLimit::bucket(1_000, HOUR_US, 1_000)),
        ("local-fast", PolicyLimit::bucket(10, 1_000_000, 20)),
        (CHANGING, PolicyLimit::window(CHANGING_LIMITS[1], HOUR_US)),
    ]
}

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let mut first = load.client("local", 10.0);
    for (policy, terms) in policies() {
        set_up(&mut first, ClientCall::PutPolicy { policy: policy.to_owned(), terms: terms.with_defaults() }).await;
    }
    let names: Vec<&str> = policies().into_iter().map(|(name, _)| name).chain(RATES).collect();
    spawn(load, "local", CLIENTS, rate, clients, |client| run_client(client, names.clone()));
    clients.spawn(change(load.client("changes of a local policy", CHANGES_PER_SECOND)));
}

async fn run_client(mut client: Client, policies: Vec<&str>) {
    while client.next_step().await {
        let policy = *client.rng.pick(&policies);
        let key = if client.rng.chance(50) { client.unique("k") } else { format!("lasting-{}", client.rng.below(3)) };
        let (node, mut cost) = (client.rng.next_u64() >> 1, 1);
        for _ in 0..CALLS_MAX {
            let items = vec![Item { policy: policy.to_owned(), key: key.clone(), cost }];
            let outcome =
                client.call_through(node, ClientCall::Check { items, mode: Mode::Enforce, request_id: None }).await;
            let Some(remaining) = left_of_share(&outcome).filter(|_| !client.is_stopped()) else { break };
            cost = remaining.max(1);
        }
    }
}

/// Returns the reported remaining tokens, if the node admitted the check locally.
fn left_of_share(outcome: &CallOutcome) -> Option<u64> {
    let CallOutcome::Answered { reply: Reply::Checked { allowed: true, results } } = outcome else { return None };
    results.first().filter(|result| result.degraded).map(|result| result.remaining)
}

async fn change(mut client: Client) {
    for limit in CHANGING_LIMITS.into_iter().cycle() {
        if !client.next_step().await {
            return;
        }
        let terms = PolicyLimit::window(limit, HOUR_US).with_defaults();
        client.call(ClientCall::PutPolicy { policy: CHANGING.to_owned(), terms }).await;
    }
}
