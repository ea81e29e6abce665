//! Messages to several applications with several endpoints each. Their receivers fail, hang, restart and answer slowly.
//! One endpoint never works, and one is disabled and enabled again. Now and then a publisher sends an event twice with
//! different contents.

use std::sync::Arc;

use onceward_checkers::history::ClientCall;
use tokio::task::JoinSet;

use super::{create_app, create_endpoint, spawn};
use crate::{
    load::{Client, Load},
    message::{conflicting_message, message},
};

const CLIENTS: u32 = 8;
const APPS: u64 = 3;
const ENDPOINTS: u64 = 2;
/// The only endpoint of this application is disabled and enabled.
const TOGGLED: (&str, &str) = ("hook-toggled", "e-0");
/// The name of an application and its only endpoint, whose receiver responds to all requests with 500. The API must
/// show its messages as exhausted.
pub const ALWAYS_FAILING: &str = "grave";
/// How often a publish is tried. It takes effect only once.
const TRIES: u64 = 5;

/// Returns the endpoints, by application and name, whose receivers may fail now and then.
pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) -> Vec<(String, String)> {
    let mut first = load.client("webhooks", 10.0);
    let mut endpoints = Vec::new();
    for app in (0..APPS).map(|app| format!("hook-{app}")) {
        create_app(&mut first, &app).await;
        for endpoint in (0..ENDPOINTS).map(|endpoint| format!("e-{endpoint}")) {
            create_endpoint(&mut first, &app, &endpoint).await;
            endpoints.push((app.clone(), endpoint));
        }
    }
    for (app, endpoint) in [TOGGLED, (ALWAYS_FAILING, ALWAYS_FAILING)] {
        create_app(&mut first, app).await;
        create_endpoint(&mut first, app, endpoint).await;
    }
    spawn(load, "webhooks", CLIENTS, rate / 1.4, clients, publish);
    clients.spawn(toggle(load.client("toggle", 0.3)));
    endpoints
}

async fn publish(mut client: Client) {
    while client.next_step().await {
        let app = match client.rng.below(40) {
            0 => ALWAYS_FAILING.to_owned(),
            1..7 => TOGGLED.0.to_owned(),
            _ => format!("hook-{}", client.rng.below(APPS)),
        };
        let event_id = client.unique("event");
        let sent = message(&app, &event_id);
        let call = ClientCall::Publish { app: app.clone(), message: sent.clone() };
        client.call_with_retries(call.clone(), TRIES).await;
        match client.rng.below(10) {
            // This publisher repeats a call although it got the answer.
            0 => drop(client.call(call).await),
            1 => drop(
                client.call_with_retries(ClientCall::Publish { message: conflicting_message(&sent), app }, TRIES).await,
            ),
            2..5 => drop(client.call(ClientCall::GetMessage { app, event_id }).await),
            _ => {}
        }
    }
}

async fn toggle(mut client: Client) {
    let (app, endpoint) = TOGGLED;
    let mut disabled = false;
    while client.next_step().await {
        disabled = !disabled;
        let call = ClientCall::PutEndpoint {
            app: app.to_owned(),
            endpoint: endpoint.to_owned(),
            description: client.unique("toggled"),
            disabled,
        };
        client.call_with_retries(call, TRIES).await;
    }
}
