//! A workload for tenant isolation. Owners check only their own buckets. Hostile clients keep checking the same buckets
//! together with a used-up one of their own, so that their checks are denied.

use std::sync::Arc;

use onceward_checkers::history::{ClientCall, Item, Mode, PolicyLimit};
use tokio::task::JoinSet;

use super::{set_up, spawn};
use crate::load::{Client, KeyRotation, Load};

const OWNERS: u32 = 3;
const HOSTILE: u32 = 6;
/// Half of the rate is for the owners, so that there are enough of their checks to judge.
const OWNERS_PART: f64 = 0.5;
/// How many tokens an owner takes from a bucket.
const USES: u64 = 10;
const USED_UP: &str = "used-up";

struct Policy {
    name: &'static str,
    terms: PolicyLimit,
    /// The cost that hostile clients try to take from an owner's bucket.
    cost: u64,
    buckets: KeyRotation,
}

impl Policy {
    fn check(&self, items: &[(&str, u64)]) -> ClientCall {
        let item =
            |(key, cost): &(&str, u64)| Item { policy: self.name.to_owned(), key: (*key).to_owned(), cost: *cost };
        ClientCall::Check { items: items.iter().map(item).collect(), mode: Mode::Enforce, request_id: None }
    }
}

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let policy = |name, terms, cost| Policy { name, terms, cost, buckets: KeyRotation::new("b", 2, USES) };
    let policies = Arc::new([
        policy("owned", PolicyLimit::bucket(1, 3_600_000_000, 2 * USES), USES),
        // The cost is the whole advance, so the leader holds it in memory.
        policy("owned-ahead", PolicyLimit::bucket(1, 3_000_000, 40).with_escrow(), 5),
    ]);
    let mut first = load.client("hostile", 10.0);
    for policy in policies.iter() {
        set_up(&mut first, ClientCall::PutPolicy { policy: policy.name.to_owned(), terms: policy.terms.clone() }).await;
        set_up(&mut first, policy.check(&[(USED_UP, policy.terms.burst)])).await;
    }
    spawn(load, "owners", OWNERS, rate * OWNERS_PART, clients, |client| run_owner(client, policies.clone()));
    spawn(load, "hostile", HOSTILE, rate * (1.0 - OWNERS_PART), clients, |client| {
        run_hostile(client, policies.clone())
    });
}

async fn run_owner(mut client: Client, policies: Arc<[Policy; 2]>) {
    while client.next_step().await {
        let policy = client.rng.pick(&policies[..]);
        let key = policy.buckets.take(&mut client.rng, 1);
        client.call(policy.check(&[(&key, 1)])).await;
    }
}

async fn run_hostile(mut client: Client, policies: Arc<[Policy; 2]>) {
    while client.next_step().await {
        let policy = client.rng.pick(&policies[..]);
        let key = policy.buckets.take(&mut client.rng, 0);
        client.call(policy.check(&[(&key, policy.cost), (USED_UP, policy.cost)])).await;
    }
}
