//! The calls that clients make, with a file for each mechanism. A workload sets up what it needs, and then makes calls
//! until the run is over. It remembers nothing: the final reads follow from the history.

pub mod ahead;
pub mod bans;
pub mod batches;
pub mod billing;
pub mod fresh;
pub mod gates;
pub mod hostile;
pub mod idempotency;
pub mod limits;
pub mod local;
mod meters;
pub mod ordered;
pub mod plans;
pub mod polling;
pub mod publishing;
pub mod quotas;
pub mod receiving;
pub mod registers;
pub mod replays;
pub mod reservations;
pub mod slots;
pub mod webhooks;

use std::{future::Future, sync::Arc};

use onceward_checkers::history::{ClientCall, Reply};
use tokio::task::JoinSet;

use self::webhooks::ALWAYS_FAILING;
use crate::{
    load::{Client, Load},
    receivers::Receivers,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Workload {
    Limits,
    Ahead,
    Fresh,
    Idempotency,
    Publishing,
    Webhooks,
    Registers,
    Hostile,
    Gates,
    Ordered,
    Replays,
    Polling,
    Plans,
    Quotas,
    Reservations,
    Slots,
    Batches,
    Local,
    Receiving,
    Billing,
    Bans,
}

impl Workload {
    pub const ALL: [Workload; 21] = [
        Workload::Limits,
        Workload::Ahead,
        Workload::Fresh,
        Workload::Idempotency,
        Workload::Publishing,
        Workload::Webhooks,
        Workload::Registers,
        Workload::Hostile,
        Workload::Gates,
        Workload::Ordered,
        Workload::Replays,
        Workload::Polling,
        Workload::Plans,
        Workload::Quotas,
        Workload::Reservations,
        Workload::Slots,
        Workload::Batches,
        Workload::Local,
        Workload::Receiving,
        Workload::Billing,
        Workload::Bans,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Workload::Limits => "limits",
            Workload::Ahead => "ahead",
            Workload::Fresh => "fresh",
            Workload::Idempotency => "idempotency",
            Workload::Publishing => "publishing",
            Workload::Webhooks => "webhooks",
            Workload::Registers => "registers",
            Workload::Hostile => "hostile",
            Workload::Gates => "gates",
            Workload::Ordered => "ordered",
            Workload::Replays => "replays",
            Workload::Polling => "polling",
            Workload::Plans => "plans",
            Workload::Quotas => "quotas",
            Workload::Reservations => "reservations",
            Workload::Slots => "slots",
            Workload::Batches => "batches",
            Workload::Local => "local",
            Workload::Receiving => "receiving",
            Workload::Billing => "billing",
            Workload::Bans => "bans",
        }
    }

    /// Returns the workload's weight in the total call rate.
    const fn share(self) -> f64 {
        match self {
            Workload::Limits => 4.0,
            Workload::Idempotency => 3.0,
            Workload::Publishing | Workload::Webhooks | Workload::Gates | Workload::Replays => 1.0,
            Workload::Plans | Workload::Quotas | Workload::Reservations | Workload::Slots => 1.0,
            Workload::Batches | Workload::Local | Workload::Receiving | Workload::Billing => 1.0,
            Workload::Ordered | Workload::Polling | Workload::Bans => 0.5,
            Workload::Ahead | Workload::Fresh | Workload::Registers | Workload::Hostile => 2.0,
        }
    }
}

/// Reads `limits,webhooks` or `all`.
pub fn parse(names: &str) -> Result<Vec<Workload>, String> {
    if names == "all" {
        return Ok(Workload::ALL.to_vec());
    }
    names.split(',').map(|name| one(name.trim())).collect()
}

fn one(name: &str) -> Result<Workload, String> {
    let found = Workload::ALL.into_iter().find(|workload| workload.name() == name);
    let all = Workload::ALL.map(Workload::name).join(", ");
    found.ok_or_else(|| format!("there is no workload {name:?}; the workloads are {all}, and all"))
}

/// Sets up the workloads and starts all clients, with about `rate` calls per second in all.
pub async fn start(workloads: &[Workload], rate: f64, load: &Arc<Load>, receivers: &Receivers) -> JoinSet<()> {
    let shares: f64 = workloads.iter().map(|workload| workload.share()).sum();
    let mut clients = JoinSet::new();
    for workload in workloads {
        let (load, rate) = (&load.for_workload(workload.name()), rate * workload.share() / shares);
        match workload {
            Workload::Limits => limits::start(load, rate, &mut clients).await,
            Workload::Ahead => ahead::start(load, rate, &mut clients).await,
            Workload::Fresh => fresh::start(load, rate, &mut clients).await,
            Workload::Idempotency => idempotency::start(load, rate, &mut clients),
            Workload::Publishing => publishing::start(load, rate, &mut clients).await,
            Workload::Webhooks => {
                let endpoints = webhooks::start(load, rate, &mut clients).await;
                receivers.fail_permanently(ALWAYS_FAILING, ALWAYS_FAILING).await;
                clients.spawn(receivers.clone().misbehave(endpoints, load.seed, load.stop.clone()));
            }
            Workload::Registers => registers::start(load, rate, &mut clients).await,
            Workload::Hostile => hostile::start(load, rate, &mut clients).await,
            Workload::Gates => gates::start(load, rate, &mut clients),
            Workload::Receiving => receiving::start(load, rate, &mut clients, receivers),
            Workload::Ordered => ordered::start(load, rate, &mut clients).await,
            Workload::Replays => replays::start(load, rate, &mut clients),
            Workload::Polling => polling::start(load, rate, &mut clients, receivers).await,
            Workload::Plans => plans::start(load, rate, &mut clients).await,
            Workload::Quotas => quotas::start(load, rate, &mut clients).await,
            Workload::Reservations => reservations::start(load, rate, &mut clients).await,
            Workload::Billing => billing::start(load, rate, &mut clients).await,
            Workload::Bans => bans::start(load, rate, &mut clients).await,
            Workload::Slots => slots::start(load, rate, &mut clients).await,
            Workload::Batches => batches::start(load, rate, &mut clients).await,
            Workload::Local => local::start(load, rate, &mut clients).await,
        }
    }
    clients
}

/// Starts `count` clients of one kind, which together make `rate` steps per second.
fn spawn<F>(
    load: &Arc<Load>,
    name: &str,
    count: u32,
    rate: f64,
    clients: &mut JoinSet<()>,
    client: impl Fn(Client) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    for n in 0..count {
        clients.spawn(client(load.client(&format!("{name} {n}"), rate / f64::from(count))));
    }
}

/// Repeats a call of the set-up until it is answered.
async fn set_up(client: &mut Client, call: ClientCall) -> Reply {
    /// The number of tries. No nemesis has begun yet, so if the set-up needs more, something is broken.
    const TRIES: u64 = 100;
    client
        .call_with_retries(call.clone(), TRIES)
        .await
        .unwrap_or_else(|| panic!("the set-up is not answered: {call:?}"))
}

async fn create_app(client: &mut Client, app: &str) {
    set_up(client, ClientCall::CreateApp { app: app.to_owned() }).await;
}

async fn create_endpoint(client: &mut Client, app: &str, endpoint: &str) {
    let call = ClientCall::PutEndpoint {
        app: app.to_owned(),
        endpoint: endpoint.to_owned(),
        description: "set up".to_owned(),
        disabled: false,
    };
    set_up(client, call).await;
}
