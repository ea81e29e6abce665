//! Keys use up monthly quotas, alone and together with a rate. A receiver is told of their thresholds.

use std::sync::Arc;

use onceward_checkers::history::Call;
use tokio::task::JoinSet;

use super::{meters, spawn};
use crate::load::{Client, Load, Rotation};

const CLIENTS: u32 = 6;
const CHECKS: &[&[&str]] = &[&["monthly"], &["monthly"], &["monthly-lenient"], &["monthly", "tier"]];

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    meters::create(load, "quotas", CHECKS).await;
    let keys = Arc::new(Rotation::new("subscriber", 4, 40));
    spawn(load, "quotas", CLIENTS, rate, clients, |client| ask(client, keys.clone()));
}

async fn ask(mut client: Client, keys: Arc<Rotation>) {
    while client.turn().await {
        let mut items = meters::charges(&mut client, CHECKS, &keys);
        match client.draw.below(20) {
            0 => meters::assign(&mut client, items.remove(0)).await,
            1 => meters::read_usage(&mut client, items.remove(0)).await,
            // Without a request_id, a check on several shards could leave any number of holds.
            2..11 if items.len() == 1 => {
                client.call(Call::Spend { items, request_id: None, lease_ms: None }).await;
            }
            _ => {
                let request_id = Some(client.unique("r"));
                client.insist(Call::Spend { items, request_id, lease_ms: None }, meters::TRIES).await;
            }
        }
    }
}
