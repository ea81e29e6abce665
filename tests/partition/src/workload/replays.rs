//! Messages that come while an endpoint is disabled. Then it is enabled, and a job sends them all.

use std::sync::Arc;

use onceward_checkers::history::{ClientCall, Reply};
use tokio::task::JoinSet;

use super::spawn;
use crate::{
    load::{Client, Load},
    message::message,
};

const CLIENTS: u32 = 4;
const ENDPOINT: &str = "late";
/// How many messages each replay job sends.
const MESSAGES: u64 = 20;
/// How often a call is tried. All calls of this workload are safe to retry.
const TRIES: u64 = 6;

pub fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    spawn(load, "replays", CLIENTS, rate / (MESSAGES + 4) as f64, clients, replay);
}

async fn replay(mut client: Client) {
    while client.next_step().await {
        // An application is used once. So a call without an answer can't disable its endpoint again later on.
        drop(replay_once(&mut client).await);
    }
}

/// Disables a new endpoint, publishes to it, enables it and starts a replay job. Returns `None` if a call got no
/// response.
async fn replay_once(client: &mut Client) -> Option<Reply> {
    let app = client.unique("replay");
    let put = |client: &mut Client, disabled| ClientCall::PutEndpoint {
        app: app.clone(),
        endpoint: ENDPOINT.to_owned(),
        description: client.unique("late"),
        disabled,
    };
    client.call_with_retries(ClientCall::CreateApp { app: app.clone() }, TRIES).await?;
    let disable = put(client, true);
    client.call_with_retries(disable, TRIES).await?;
    for _ in 0..MESSAGES {
        let message = message(&app, &client.unique("event"));
        client.call_with_retries(ClientCall::Publish { app: app.clone(), message }, TRIES).await?;
    }
    let enable = put(client, false);
    client.call_with_retries(enable, TRIES).await?;
    client.call_with_retries(ClientCall::Recover { app, endpoint: ENDPOINT.to_owned() }, TRIES).await
}
