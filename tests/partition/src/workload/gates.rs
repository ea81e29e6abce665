//! Payments through gates: several clients send the same request with the same idempotency key, as retries do. The
//! upstream counts its calls for each key.

use std::sync::Arc;

use onceward_checkers::history::ClientCall;
use tokio::task::JoinSet;

use super::spawn;
use crate::load::{Client, KeyRotation, Load};

const CLIENTS: u32 = 8;
/// How many keys the clients send at a time.
const KEYS: u64 = 3;
const KEY_USES: u64 = 12;
/// How often a request is tried while it gets no definite response.
const TRIES: u64 = 3;

pub fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let keys = Arc::new(KeyRotation::new("pay", KEYS, KEY_USES));
    spawn(load, "gates", CLIENTS, rate, clients, |client| pay(client, keys.clone()));
}

async fn pay(mut client: Client, keys: Arc<KeyRotation>) {
    while client.next_step().await {
        let key = keys.take(&mut client.rng, 1);
        client.call_with_retries(ClientCall::Pay { key }, TRIES).await;
    }
}
