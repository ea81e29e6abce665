//! Webhooks from a provider: each event is sent several times through the gates of different nodes, now and then after
//! a forgery. It has three subscribers, and meanwhile the route gets other secrets and paths.

use std::{sync::Arc, time::Duration};

use onceward_checkers::history::ClientCall;
use onceward_tests::client::ApiClient;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::spawn;
use crate::{
    load::{Client, KeyRotation, Load},
    receivers::Receivers,
    wire::events::{self, RouteEdits, SECOND, THIRD},
};

const CLIENTS: u32 = 6;
/// How many events the clients send at a time, and how often each is sent.
const EVENTS: u64 = 3;
const COPIES: u64 = 4;
const EDITS_PER_S: f64 = 0.5;
const EDIT_WAIT_MAX: Duration = Duration::from_secs(5);

pub fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>, receivers: &Receivers) {
    let events = Arc::new(KeyRotation::new("event", EVENTS, COPIES));
    spawn(load, "receiving", CLIENTS, rate, clients, |client| send(client, events.clone(), receivers.clone()));
}

async fn send(mut client: Client, events: Arc<KeyRotation>, receivers: Receivers) {
    while client.next_step().await {
        let subscriber = *client.rng.pick(&["", SECOND, THIRD]);
        let event_id = events.take(&mut client.rng, 1) + subscriber;
        if client.rng.chance(10) {
            receivers.app_state.lock().failing.insert(event_id.clone());
        }
        let (copy, forged) = (client.rng.next_u64() >> 32, client.rng.chance(10));
        client.call(ClientCall::Receive { event_id, copy, forged }).await;
    }
}

/// Edits the route repeatedly, and applies each stored edit to the mock upstream as well.
pub async fn edit_route(load: Arc<Load>, nodes: Vec<ApiClient>, receivers: Receivers) {
    let mut editor = load.client("editor of the route", EDITS_PER_S);
    loop {
        let is_last = !editor.next_step().await;
        let next = RouteEdits(receivers.app_state.lock().edits.0 + 1);
        let node = editor.rng.pick(&nodes);
        let gate = events::gate(&receivers.app_url(), next);
        // After a restore, an edit may drop a secret without a successor. That strands nothing, because the oldest
        // secret has verified the same events.
        let path = format!("{}?force=true", events::GATE);
        let written = timeout(EDIT_WAIT_MAX, node.try_json("PUT", &path, &gate)).await;
        if !matches!(written, Ok(Ok(response)) if (200..300).contains(&response.status)) {
            sleep(Duration::from_millis(100)).await;
            continue;
        }
        receivers.app_state.lock().edits = next;
        // Always end with a new edit, because a restore may have undone the earlier ones. Also finish a rotation,
        // because waiting events keep the old secret for as long as the route has it.
        if is_last && !next.is_rotating() {
            return;
        }
    }
}
