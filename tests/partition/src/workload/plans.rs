//! Keys use up their rates while their plans change to and fro, by assignments and by checks that name a plan.

use std::sync::Arc;

use onceward_checkers::history::ClientCall;
use tokio::task::JoinSet;

use super::{meters, spawn};
use crate::load::{Client, KeyRotation, Load};

const CLIENTS: u32 = 6;
const CHECKS: &[&[&str]] = &[&["tier"], &["tier-ahead"], &["tier-window"], &["tier-ahead", "tier-window"]];

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    meters::create(load, "plans", CHECKS).await;
    let keys = Arc::new(KeyRotation::new("customer", 2, 100));
    spawn(load, "plans", CLIENTS, rate, clients, |client| run_client(client, keys.clone()));
}

async fn run_client(mut client: Client, keys: Arc<KeyRotation>) {
    while client.next_step().await {
        let mut items = meters::charges(&mut client, CHECKS, &keys);
        match client.rng.below(20) {
            0..3 => meters::assign(&mut client, items.remove(0)).await,
            3 => meters::read_usage(&mut client, items.remove(0)).await,
            _ => drop(client.call(ClientCall::Spend { items, request_id: None, lease_ms: None }).await),
        }
    }
}
