//! Messages to an endpoint whose receiver polls. The receiver dies now and then between reading and processing, see
//! [`Receivers::consume`].

use std::sync::Arc;

use onceward_checkers::history::ClientCall;
use tokio::task::JoinSet;

use super::{create_app, create_endpoint, spawn};
use crate::{
    load::{Client, Load},
    message::message,
    receivers::Receivers,
};

const CLIENTS: u32 = 4;
const APPS: u64 = 2;
/// Names that begin like this are those of endpoints whose receivers poll.
pub const ENDPOINT: &str = "polled";
/// How often a publish is tried. It takes effect only once.
const TRIES: u64 = 5;

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>, receivers: &Receivers) {
    let mut first = load.client("polling", 10.0);
    for app in (0..APPS).map(|app| format!("inbox-{app}")) {
        create_app(&mut first, &app).await;
        create_endpoint(&mut first, &app, ENDPOINT).await;
        receivers.add_polled_endpoint(&app, ENDPOINT);
    }
    spawn(load, "polling", CLIENTS, rate, clients, publish);
}

async fn publish(mut client: Client) {
    while client.next_step().await {
        let app = format!("inbox-{}", client.rng.below(APPS));
        let message = message(&app, &client.unique("event"));
        client.call_with_retries(ClientCall::Publish { app, message }, TRIES).await;
    }
}
