//! A workload of idempotency keys that several clients compete for, with short leases. Clients complete, abandon,
//! extend, die, retry after a lost response, and wake up late as zombies with a fencing token that may be stale. Now
//! and then a key is deleted, as by an operator who settles it by hand. Other clients compete for the same keys in
//! batches.

use std::sync::Arc;

use onceward_checkers::history::{CallOutcome, ClientCall, Message, Reply};
use tokio::task::JoinSet;

use super::spawn;
use crate::load::{Client, KeyRotation, Load};

const CLIENTS: u32 = 16;
const BATCHING_CLIENTS: u32 = 4;
/// The most keys that one batch begins.
const BATCH_KEYS_MAX: u64 = 5;
/// The most calls of an attempt, without retries.
const ATTEMPT_CALLS: u64 = 5;
const KEY_USES: u64 = 45;
/// How many uses an attempt counts for if it finds its key completed, because all later ones find the same.
const COMPLETED_USES: u64 = 10;
/// How many keys the clients compete for at a time.
const KEYS: u64 = 5;
const ACCOUNTS: u64 = 8;
/// How often an idempotent call is tried.
const TRIES: u64 = 3;
/// How long completions are kept: longer than the run, or so short that a key is used several times.
pub(super) const TTL_MS: u64 = 86_400_000;
const SHORT_TTL_MS: u64 = 1_500;

pub fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let keys = Arc::new(KeyRotation::new("i", KEYS, KEY_USES));
    // An attempt makes about three calls.
    spawn(load, "idempotency", CLIENTS, rate / 3.0, clients, |client| use_keys(client, keys.clone()));
    // A turn makes about four calls, so these are a fifth of all.
    let work = |client| use_keys_in_batches(client, keys.clone());
    spawn(load, "batches of keys", BATCHING_CLIENTS, rate / 16.0, clients, work);
}

/// Runs a client that sends batches. Each batch begins some keys, completes those that the previous batch has begun,
/// and retries that batch's refused or unknown calls once.
async fn use_keys_in_batches(mut client: Client, keys: Arc<KeyRotation>) {
    let mut due: Vec<(Attempt, ClientCall, bool)> = Vec::new();
    while client.next_step().await {
        for _ in 0..client.rng.between(1, BATCH_KEYS_MAX) {
            let number = keys.number(&mut client.rng, ATTEMPT_CALLS);
            let attempt = Attempt::at(number, &mut client);
            let begin = attempt.begin_call(&mut client);
            due.push((attempt, begin, false));
        }
        let outcomes = client.batch(due.iter().map(|(_, call, _)| call.clone()).collect()).await;
        for ((attempt, call, is_repeated), outcome) in std::mem::take(&mut due).into_iter().zip(outcomes) {
            match outcome {
                CallOutcome::Answered { reply: Reply::Started { token } } => {
                    let complete = attempt.complete_call(&mut client, token, Vec::new());
                    due.push((attempt, complete, false));
                }
                CallOutcome::Refused | CallOutcome::Unknown if !is_repeated => due.push((attempt, call, true)),
                _ => {}
            }
        }
    }
}

async fn use_keys(mut client: Client, keys: Arc<KeyRotation>) {
    while client.next_step().await {
        let number = keys.number(&mut client.rng, ATTEMPT_CALLS);
        let attempt = Attempt::at(number, &mut client);
        if number % 5 == 3 && client.rng.chance(15) {
            client.call(attempt.delete()).await;
            continue;
        }
        if attempt.run(&mut client).await == KeyState::Completed {
            keys.spend(number, COMPLETED_USES);
        }
    }
}

/// What an attempt saw of its key.
#[derive(Debug, PartialEq, Eq)]
enum KeyState {
    Open,
    Completed,
}

/// The work of one client on one key, from its start to any end.
pub(super) struct Attempt {
    pub account: String,
    pub key: String,
    pub lease_ms: u64,
    pub ttl_ms: u64,
    pub hold: bool,
}

impl Attempt {
    /// An attempt at the key with this number.
    fn at(number: u64, client: &mut Client) -> Attempt {
        Attempt {
            account: format!("acct-{}", number % ACCOUNTS),
            key: format!("i-{number}"),
            lease_ms: *client.rng.pick(&[100, 300, 700, 1_500]),
            ttl_ms: if number % 6 == 1 { SHORT_TTL_MS } else { TTL_MS },
            hold: number.is_multiple_of(4),
        }
    }

    async fn run(&self, client: &mut Client) -> KeyState {
        if client.rng.chance(10) {
            client.call(self.read()).await;
            return KeyState::Open;
        }
        let token = match self.begin(client).await {
            Some(Reply::Started { token }) => token,
            Some(Reply::Replayed { .. }) => return KeyState::Completed,
            _ => return KeyState::Open,
        };
        let seen = self.work(client, token).await;
        if client.rng.chance(50) {
            client.call(self.read()).await;
        }
        if client.rng.chance(20) {
            self.begin(client).await;
        }
        seen
    }

    /// Simulates the work under a lease. At random, the client dies, sleeps past its lease, abandons the key, extends
    /// the lease, or completes in time.
    async fn work(&self, client: &mut Client, token: u64) -> KeyState {
        let (abandon, extend) = (self.abandon(token), self.extend(token));
        let (least_ms, most_ms) = match client.rng.below(100) {
            0..15 => return KeyState::Open,
            // This client is a zombie: its lease has ended when it wakes up.
            15..45 => (self.lease_ms, self.lease_ms + 800),
            45..55 => {
                client.call(abandon).await;
                return KeyState::Open;
            }
            55..70 => {
                client.call(extend).await;
                (self.lease_ms / 2, self.lease_ms)
            }
            _ => (0, 100),
        };
        if !client.sleep_ms(least_ms, most_ms).await {
            return KeyState::Open;
        }
        match self.complete(client, token, Vec::new()).await {
            Some(Reply::Completed { .. } | Reply::AlreadyCompleted) => KeyState::Completed,
            _ => KeyState::Open,
        }
    }

    /// Begins the key. If the answer is lost, the call is repeated with the same attempt.
    pub async fn begin(&self, client: &mut Client) -> Option<Reply> {
        let call = self.begin_call(client);
        client.call_with_retries(call, TRIES).await
    }

    fn begin_call(&self, client: &mut Client) -> ClientCall {
        let fingerprint = if client.rng.chance(1) { "another request" } else { "the request" };
        ClientCall::Begin {
            account: self.account.clone(),
            key: self.key.clone(),
            fingerprint: fingerprint.to_owned(),
            attempt_id: client.unique("a"),
            lease_ms: self.lease_ms,
            ttl_ms: self.ttl_ms,
            hold: self.hold,
        }
    }

    pub async fn complete(&self, client: &mut Client, token: u64, messages: Vec<Message>) -> Option<Reply> {
        let call = self.complete_call(client, token, messages);
        client.call_with_retries(call, TRIES).await
    }

    fn complete_call(&self, client: &mut Client, token: u64, messages: Vec<Message>) -> ClientCall {
        // Some are large enough to be compressed.
        let body = client.unique("body").repeat(if token.is_multiple_of(16) { 80 } else { 1 });
        ClientCall::Complete { account: self.account.clone(), key: self.key.clone(), token, body, messages }
    }

    fn abandon(&self, token: u64) -> ClientCall {
        ClientCall::Abandon { account: self.account.clone(), key: self.key.clone(), token }
    }

    fn extend(&self, token: u64) -> ClientCall {
        let lease_ms = self.lease_ms;
        ClientCall::Extend { account: self.account.clone(), key: self.key.clone(), token, lease_ms }
    }

    fn delete(&self) -> ClientCall {
        ClientCall::DeleteRecord { account: self.account.clone(), key: self.key.clone() }
    }

    pub fn read(&self) -> ClientCall {
        ClientCall::GetRecord { account: self.account.clone(), key: self.key.clone() }
    }
}
