//! Customers use a quota that keeps its periods. They buy credits and change their plans, and the quota is edited
//! meanwhile.

use std::sync::Arc;

use onceward_checkers::history::{Charge, ClientCall, Lease, Reply};
use tokio::task::JoinSet;

use super::{
    meters::{self, TRIES},
    spawn,
};
use crate::load::{Client, KeyRotation, Load};

pub const POLICY: &str = "billed";
const CLIENTS: u32 = 10;
const CALLS_PER_TURN: f64 = 1.5;

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    meters::create(load, "billing", &[&[POLICY]]).await;
    let keys = Arc::new(KeyRotation::new("payer", 6, 30));
    spawn(load, "billing", CLIENTS, rate / CALLS_PER_TURN, clients, |client| act(client, keys.clone()));
}

async fn act(mut client: Client, keys: Arc<KeyRotation>) {
    while client.next_step().await {
        let number = keys.number(&mut client.rng, 1);
        let (policy, key, cost) = (POLICY.to_owned(), keys.name(number), client.rng.between(1, 8));
        let item = Charge { policy: policy.clone(), key: key.clone(), cost, plan: None, reserve: false };
        match client.rng.below(100) {
            0 => {
                let mut meter = meters::meter(POLICY);
                meter.default.limit = client.rng.between(0, 20);
                client.call(ClientCall::PutMeter { policy, meter }).await;
            }
            1..8 => meters::assign(&mut client, item).await,
            8..20 => {
                // A payment is reported several times.
                let amount = client.rng.between(5, 8);
                client
                    .call_with_retries(
                        ClientCall::AddCredits { policy, key, id: format!("payment-{amount}"), amount },
                        TRIES,
                    )
                    .await;
            }
            20..35 => {
                // The earlier keys are idle by now.
                let key = keys.name(client.rng.between(0, number));
                client.call(ClientCall::GetPeriods { policy, key }).await;
            }
            35..60 => {
                drop(client.call(ClientCall::Spend { items: vec![item], request_id: None, lease_ms: None }).await)
            }
            _ => {
                let other = Charge { key: keys.take(&mut client.rng, 1), ..item.clone() };
                let other = Some(other).filter(|other| other.key != key && client.rng.chance(25));
                reserve_and_settle(&mut client, [item].into_iter().chain(other).collect()).await;
            }
        }
    }
}

async fn reserve_and_settle(client: &mut Client, mut items: Vec<Charge>) {
    items.iter_mut().for_each(|item| item.reserve = true);
    let (request_id, lease_ms) = (client.unique("r"), Some(*client.rng.pick(&[300, 3_000])));
    let check = ClientCall::Spend { items: items.clone(), request_id: Some(request_id.clone()), lease_ms };
    if matches!(client.call_with_retries(check, TRIES).await, Some(Reply::Counted { allowed: false, .. }))
        || !client.sleep_ms(0, 1_000).await
    {
        return;
    }
    let real = |Charge { policy, key, cost, .. }| Lease { policy, key, cost: Some(client.rng.between(0, 2 * cost)) };
    let items = items.into_iter().map(real).collect();
    client.call_with_retries(ClientCall::Settle { items, request_id }, TRIES).await;
}
