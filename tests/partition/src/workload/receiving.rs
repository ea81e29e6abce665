//! Webhooks from a provider: each event is sent several times through the gates of different nodes, now and then after
//! a forgery.

use std::sync::Arc;

use onceward_checkers::history::Call;
use tokio::task::JoinSet;

use super::spawn;
use crate::{
    load::{Client, Load, Rotation},
    receivers::Receivers,
};

const CLIENTS: u32 = 6;
/// How many events the clients send at a time, and how often each is sent.
const EVENTS: u64 = 3;
const COPIES: u64 = 3;

pub fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>, receivers: &Receivers) {
    let events = Arc::new(Rotation::new("event", EVENTS, COPIES));
    spawn(load, "receiving", CLIENTS, rate, clients, |client| send(client, events.clone(), receivers.clone()));
}

async fn send(mut client: Client, events: Arc<Rotation>, receivers: Receivers) {
    while client.turn().await {
        let event_id = events.take(&mut client.draw, 1);
        if client.draw.chance(10) {
            receivers.refuse_event_once(&event_id);
        }
        let (copy, forged) = (client.draw.draw() >> 32, client.draw.chance(10));
        client.call(Call::Receive { event_id, copy, forged }).await;
    }
}
