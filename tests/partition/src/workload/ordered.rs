//! Messages to ordered (FIFO) endpoints. Their receivers stop now and then, and leaders die meanwhile. An exhausted
//! message blocks its queue, so one client looks for such messages and resends them, as an operator would.

use std::sync::Arc;

use onceward_checkers::history::{CallOutcome, ClientCall, Reply};
use tokio::task::JoinSet;

use super::{create_app, create_endpoint, spawn};
use crate::{
    load::{Client, Load},
    message::message,
};

const CLIENTS: u32 = 6;
const APPS: u64 = 3;
/// Names that begin like this are those of ordered endpoints, see [`onceward_checkers::history::ORDERED`].
const ENDPOINT: &str = "fifo";
/// How often a publish is tried. It takes effect only once.
const TRIES: u64 = 5;
/// How many queues the operator looks at in a second.
const OPERATOR_RATE: f64 = 2.0;

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let mut first = load.client("ordered", 10.0);
    for app in (0..APPS).map(|app| format!("line-{app}")) {
        create_app(&mut first, &app).await;
        create_endpoint(&mut first, &app, ENDPOINT).await;
    }
    spawn(load, "ordered", CLIENTS, rate, clients, publish);
    clients.spawn(operate(load.client("operator", OPERATOR_RATE)));
}

async fn publish(mut client: Client) {
    while client.next_step().await {
        let app = format!("line-{}", client.rng.below(APPS));
        let message = message(&app, &client.unique("event"));
        client.call_with_retries(ClientCall::Publish { app, message }, TRIES).await;
    }
}

async fn operate(mut client: Client) {
    while client.next_step().await {
        let app = format!("line-{}", client.rng.below(APPS));
        resend_blocker(&mut client, &app, ENDPOINT).await;
    }
}

/// Resends the message that blocks the endpoint's queue, if the API shows one.
pub async fn resend_blocker(client: &mut Client, app: &str, endpoint: &str) {
    let (app, endpoint) = (app.to_owned(), endpoint.to_owned());
    let mut iterator = None;
    let event_id = loop {
        match client.call(ClientCall::GetBlocker { app: app.clone(), endpoint: endpoint.clone(), iterator }).await {
            CallOutcome::Answered { reply: Reply::Blocker { event_id: Some(event_id), .. } } => break event_id,
            CallOutcome::Answered { reply: Reply::Blocker { next: Some(next), .. } } => iterator = Some(next),
            _ => return,
        }
    };
    client.call(ClientCall::Resend { app, endpoint, event_id }).await;
}
