//! Keys are banned by a policy when they use up its tokens, or by a person under a policy that is answered from memory.
//! The buckets refill within a second, so only the ban refuses them afterwards.

use std::sync::Arc;

use onceward_checkers::history::{ClientCall, Item, Mode, PolicyLimit};
use tokio::task::JoinSet;

use super::{set_up, spawn};
use crate::load::{Client, Load};

const CLIENTS: u32 = 4;
const BY_POLICY: &str = "bans-by-policy";
const BY_PERSON: &str = "bans-by-person";
const TOKENS: u64 = 8;
const DAY_MS: u64 = 86_400_000;

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let mut first = load.client("bans", 10.0);
    let terms = PolicyLimit::bucket(TOKENS, 1_000_000, TOKENS).with_escrow();
    for (policy, ban_ms) in [(BY_POLICY, Some(DAY_MS)), (BY_PERSON, None)] {
        let terms = PolicyLimit { ban_ms, ..terms.clone() };
        set_up(&mut first, ClientCall::PutPolicy { policy: policy.to_owned(), terms }).await;
    }
    spawn(load, "bans", CLIENTS, rate, clients, run_client);
}

/// Bans a new key now and then, and checks the earlier ones in between.
async fn run_client(mut client: Client) {
    let mut banned: Vec<Item> = Vec::new();
    while client.next_step().await {
        if banned.is_empty() || client.rng.chance(20) {
            banned.push(ban(&mut client).await);
        }
        let item = if client.rng.chance(50) { banned.last() } else { Some(client.rng.pick(&banned)) };
        let mut items = Vec::from_iter(item.cloned());
        if client.rng.chance(20) {
            // Another key is usually on another shard.
            items.push(Item { policy: BY_PERSON.to_owned(), key: client.unique("k"), cost: 1 });
        }
        match client.rng.chance(20) {
            true => drop(client.batch(vec![check(items)]).await),
            false => _ = client.call(check(items)).await,
        }
    }
}

async fn ban(client: &mut Client) -> Item {
    let (policy, key) = (*client.rng.pick(&[BY_POLICY, BY_PERSON]), client.unique("k"));
    let cost = if policy == BY_POLICY { TOKENS } else { 1 };
    let item = Item { policy: policy.to_owned(), key: key.clone(), cost };
    client.call(check(vec![item.clone()])).await;
    let call = match policy {
        BY_POLICY => check(vec![item.clone()]),
        _ => ClientCall::Ban { policy: policy.to_owned(), key, ban_ms: *client.rng.pick(&[5_000, DAY_MS]) },
    };
    client.call(call).await;
    item
}

fn check(items: Vec<Item>) -> ClientCall {
    ClientCall::Check { items, mode: Mode::Enforce, request_id: None }
}
