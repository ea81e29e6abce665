//! Keys that are completed with messages: by their owner, by two clients that both believe to be it, by a client whose
//! account has no application, and by one that uses the event id of another message. Then the record and the messages
//! are read through other nodes.

use std::sync::Arc;

use onceward_checkers::history::{ClientCall, Message, Reply};
use tokio::task::JoinSet;

use super::{
    create_app, create_endpoint,
    idempotency::{Attempt, TTL_MS},
    spawn,
};
use crate::{
    load::{Client, KeyRotation, Load},
    message::{conflicting_message, message},
};

const CLIENTS: u32 = 8;
const APPS: u64 = 3;
const ENDPOINT: &str = "orders";
const ATTEMPT_CALLS: u64 = 8;
const KEY_USES: u64 = 40;
/// How often a publish is tried. It takes effect only once.
const TRIES: u64 = 3;

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let mut first = load.client("publishing", 10.0);
    for app in 0..APPS {
        create_app(&mut first, &format!("shop-{app}")).await;
        create_endpoint(&mut first, &format!("shop-{app}"), ENDPOINT).await;
    }
    let keys = Arc::new(KeyRotation::new("p", 6, KEY_USES));
    // An attempt makes about five calls.
    spawn(load, "publishing", CLIENTS, rate / 5.0, clients, |client| publish(client, keys.clone()));
}

async fn publish(mut client: Client, keys: Arc<KeyRotation>) {
    while client.next_step().await {
        let number = keys.number(&mut client.rng, ATTEMPT_CALLS);
        let account = match number % 16 {
            // This account has no application, so its completions with messages are refused as a whole.
            0 => "nobody".to_owned(),
            _ => format!("shop-{}", number % APPS),
        };
        let lease_ms = *client.rng.pick(&[150, 600, 1_500]);
        let attempt = Attempt { account, key: format!("p-{number}"), lease_ms, ttl_ms: TTL_MS, hold: false };
        let token = match attempt.begin(&mut client).await {
            Some(Reply::Started { token }) => token,
            Some(Reply::Replayed { .. }) => {
                keys.spend(number, KEY_USES / 2);
                continue;
            }
            _ => continue,
        };
        let late = if client.rng.chance(40) { attempt.lease_ms + 500 } else { 50 };
        if !client.sleep_ms(0, late).await {
            return;
        }
        let messages = messages(&mut client, &attempt.account);
        if client.rng.chance(10) {
            let mut wrong = messages.clone();
            if let Some(last) = wrong.last_mut() {
                let sent = ClientCall::Publish { app: last.app.clone(), message: last.clone() };
                client.call_with_retries(sent, TRIES).await;
                *last = conflicting_message(last);
            }
            attempt.complete(&mut client, token, wrong).await;
        }
        attempt.complete(&mut client, token, messages.clone()).await;
        client.call(attempt.read()).await;
        for Message { app, event_id, .. } in messages {
            client.call(ClientCall::GetMessage { app, event_id }).await;
        }
    }
}

fn messages(client: &mut Client, app: &str) -> Vec<Message> {
    let count = client.rng.between(1, 3);
    (0..count).map(|_| message(app, &client.unique("done"))).collect()
}
