//! Policies and endpoints as registers. Many clients write, read and delete them through all nodes, and write every
//! value only once.

use std::sync::Arc;

use onceward_checkers::history::{ClientCall, PolicyLimit};
use tokio::task::JoinSet;

use super::{create_app, spawn};
use crate::load::{Client, KeyRotation, Load};

const CLIENTS: u32 = 12;
const USES: u64 = 45;
/// An application has a limited number of endpoints. So the registers belong to this many applications.
const APPS: u64 = 24;

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let mut first = load.client("registers", 10.0);
    for app in 0..APPS {
        create_app(&mut first, &format!("registers-{app}")).await;
    }
    let policies = Arc::new(KeyRotation::new("register", 2, USES));
    let endpoints = Arc::new(KeyRotation::new("register", 3, USES));
    spawn(load, "registers", CLIENTS, rate, clients, |client| {
        use_registers(client, policies.clone(), endpoints.clone())
    });
}

async fn use_registers(mut client: Client, policies: Arc<KeyRotation>, endpoints: Arc<KeyRotation>) {
    while client.next_step().await {
        let call = if client.rng.chance(40) {
            let name = policies.take(&mut client.rng, 1);
            policy(&mut client, name)
        } else {
            let number = endpoints.number(&mut client.rng, 1);
            endpoint(&mut client, format!("registers-{}", number % APPS), format!("register-{number}"))
        };
        client.call(call).await;
    }
}

fn policy(client: &mut Client, policy: String) -> ClientCall {
    match client.rng.below(100) {
        0..3 => ClientCall::DeletePolicy { policy },
        // Every change goes to all shards, so it costs more than it seems.
        3..30 => ClientCall::PutPolicy { policy, terms: unique_terms(client) },
        _ => ClientCall::GetPolicy { policy },
    }
}

fn unique_terms(client: &mut Client) -> PolicyLimit {
    let amount = client.rng.between(1, 1_000_000_000);
    PolicyLimit::bucket(amount, 3_600_000_000, client.rng.between(1, 1_000_000_000))
}

fn endpoint(client: &mut Client, app: String, endpoint: String) -> ClientCall {
    match client.rng.below(100) {
        0..3 => ClientCall::DeleteEndpoint { app, endpoint },
        3..45 => {
            let description = client.unique("value");
            ClientCall::PutEndpoint { app, endpoint, description, disabled: false }
        }
        _ => ClientCall::GetEndpoint { app, endpoint },
    }
}
