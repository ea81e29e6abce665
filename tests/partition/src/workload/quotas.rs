//! Keys use up monthly quotas, alone and together with a rate. A receiver is notified of their thresholds.

use std::sync::Arc;

use onceward_checkers::history::{Charge, ClientCall};
use tokio::task::JoinSet;

use super::{meters, spawn};
use crate::load::{Client, KeyRotation, Load};

const CLIENTS: u32 = 6;
const CHECKS: &[&[&str]] = &[&["monthly"], &["monthly"], &["monthly-lenient"], &["monthly", "tier"]];

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    meters::create(load, "quotas", CHECKS).await;
    let keys = Arc::new(KeyRotation::new("subscriber", 4, 40));
    spawn(load, "quotas", CLIENTS, rate, clients, |client| run_client(client, keys.clone()));
}

async fn run_client(mut client: Client, keys: Arc<KeyRotation>) {
    while client.next_step().await {
        let mut items = meters::charges(&mut client, CHECKS, &keys);
        match client.rng.below(20) {
            0 => meters::assign(&mut client, items.remove(0)).await,
            1 => meters::read_usage(&mut client, items.remove(0)).await,
            2..6 => check_new_keys(&mut client).await,
            6..13 if items.len() == 1 => {
                client.call(ClientCall::Spend { items, request_id: None, lease_ms: None }).await;
            }
            _ => {
                let request_id = Some(client.unique("r"));
                client.call_with_retries(ClientCall::Spend { items, request_id, lease_ms: None }, meters::TRIES).await;
            }
        }
    }
}

/// Checks three keys that nobody else uses, with or without a request_id and a retry. Their usage shows whether it took
/// all or nothing.
async fn check_new_keys(client: &mut Client) {
    let new = |key| Charge { policy: "monthly".to_owned(), key, cost: 1, plan: None, reserve: false };
    let items: Vec<Charge> = (0..3).map(|_| new(client.unique("visitor"))).collect();
    for item in &items {
        meters::read_usage(client, item.clone()).await;
    }
    let id = client.unique("r");
    let request_id = client.rng.chance(50).then_some(id);
    let tries = if request_id.is_some() { client.rng.between(1, meters::TRIES) } else { 1 };
    client.call_with_retries(ClientCall::Spend { items: items.clone(), request_id, lease_ms: None }, tries).await;
    for item in items {
        meters::read_usage(client, item).await;
    }
}
