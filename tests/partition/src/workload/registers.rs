//! Policies and endpoints as registers. Many clients write, read and delete them through all nodes, and write every
//! value only once.

use std::sync::Arc;

use onceward_checkers::history::{Call, PolicyLimit};
use tokio::task::JoinSet;

use super::{create_app, spawn};
use crate::load::{Client, Load, Rotation};

const CLIENTS: u32 = 12;
const USES: u64 = 45;
/// An application has a limited number of endpoints. So the registers belong to this many applications.
const APPS: u64 = 24;

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let mut first = load.client("registers", 10.0);
    for app in 0..APPS {
        create_app(&mut first, &format!("registers-{app}")).await;
    }
    let policies = Arc::new(Rotation::new("register", 2, USES));
    let endpoints = Arc::new(Rotation::new("register", 3, USES));
    spawn(load, "registers", CLIENTS, rate, clients, |client| {
        use_registers(client, policies.clone(), endpoints.clone())
    });
}

async fn use_registers(mut client: Client, policies: Arc<Rotation>, endpoints: Arc<Rotation>) {
    while client.next_step().await {
        let call = if client.draw.chance(40) {
            let name = policies.take(&mut client.draw, 1);
            policy(&mut client, name)
        } else {
            let number = endpoints.number(&mut client.draw, 1);
            endpoint(&mut client, format!("registers-{}", number % APPS), format!("register-{number}"))
        };
        client.call(call).await;
    }
}

fn policy(client: &mut Client, policy: String) -> Call {
    match client.draw.below(100) {
        0..3 => Call::DeletePolicy { policy },
        // Every change goes to all shards, so it costs more than it seems.
        3..30 => Call::PutPolicy { policy, terms: unique_terms(client) },
        _ => Call::GetPolicy { policy },
    }
}

fn unique_terms(client: &mut Client) -> PolicyLimit {
    let amount = client.draw.between(1, 1_000_000_000);
    PolicyLimit::bucket(amount, 3_600_000_000, client.draw.between(1, 1_000_000_000))
}

fn endpoint(client: &mut Client, app: String, endpoint: String) -> Call {
    match client.draw.below(100) {
        0..3 => Call::DeleteEndpoint { app, endpoint },
        3..45 => {
            let description = client.unique("value");
            Call::PutEndpoint { app, endpoint, description, disabled: false }
        }
        _ => Call::GetEndpoint { app, endpoint },
    }
}
