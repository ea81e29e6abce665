//! Keys that several clients want at once, with short leases. Clients complete, abandon, extend, die, repeat a call
//! after a lost answer, and wake up late as zombies with a token that may have been overtaken. Now and then a key is
//! deleted, as by an operator who settles it by hand.

use std::sync::Arc;

use onceward_checkers::history::{Call, Message, Reply};
use tokio::task::JoinSet;

use super::spawn;
use crate::load::{Client, Load, Rotation};

const CLIENTS: u32 = 16;
/// The most calls of an attempt, without retries.
const ATTEMPT_CALLS: u64 = 5;
const KEY_USES: u64 = 45;
/// How many uses an attempt counts for if it finds its key completed, because all later ones find the same.
const COMPLETED_USES: u64 = 10;
/// How many keys the clients compete for at a time.
const KEYS: u64 = 5;
const ACCOUNTS: u64 = 8;
/// How often a call is tried that takes effect only once.
const TRIES: u64 = 3;
/// How long completions are kept: longer than the run, or so short that a key is used several times.
pub(super) const TTL_MS: u64 = 86_400_000;
const SHORT_TTL_MS: u64 = 1_500;

pub fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let keys = Arc::new(Rotation::new("i", KEYS, KEY_USES));
    // An attempt makes about three calls.
    spawn(load, "idempotency", CLIENTS, rate / 3.0, clients, |client| use_keys(client, keys.clone()));
}

async fn use_keys(mut client: Client, keys: Arc<Rotation>) {
    while client.turn().await {
        let number = keys.number(&mut client.draw, ATTEMPT_CALLS);
        let attempt = Attempt {
            account: format!("acct-{}", number % ACCOUNTS),
            key: format!("i-{number}"),
            lease_ms: *client.draw.pick(&[100, 300, 700, 1_500]),
            ttl_ms: if number % 6 == 1 { SHORT_TTL_MS } else { TTL_MS },
            hold: number.is_multiple_of(4),
        };
        if number % 5 == 3 && client.draw.chance(15) {
            client.call(attempt.delete()).await;
            continue;
        }
        if attempt.run(&mut client).await == Seen::Completed {
            keys.spend(number, COMPLETED_USES);
        }
    }
}

/// What an attempt saw of its key.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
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
    async fn run(&self, client: &mut Client) -> Seen {
        if client.draw.chance(10) {
            client.call(self.read()).await;
            return Seen::Open;
        }
        let token = match self.begin(client).await {
            Some(Reply::Started { token }) => token,
            Some(Reply::Replayed { .. }) => return Seen::Completed,
            _ => return Seen::Open,
        };
        let seen = self.work(client, token).await;
        if client.draw.chance(50) {
            client.call(self.read()).await;
        }
        if client.draw.chance(20) {
            self.begin(client).await;
        }
        seen
    }

    /// Dies, sleeps too long, gives up or completes.
    async fn work(&self, client: &mut Client, token: u64) -> Seen {
        let (abandon, extend) = (self.abandon(token), self.extend(token));
        let (least_ms, most_ms) = match client.draw.below(100) {
            0..15 => return Seen::Open,
            // This client is a zombie: its lease has ended when it wakes up.
            15..45 => (self.lease_ms, self.lease_ms + 800),
            45..55 => {
                client.call(abandon).await;
                return Seen::Open;
            }
            55..70 => {
                client.call(extend).await;
                (self.lease_ms / 2, self.lease_ms)
            }
            _ => (0, 100),
        };
        if !client.sleep_ms(least_ms, most_ms).await {
            return Seen::Open;
        }
        match self.complete(client, token, Vec::new()).await {
            Some(Reply::Completed { .. } | Reply::AlreadyCompleted) => Seen::Completed,
            _ => Seen::Open,
        }
    }

    /// Begins the key. If the answer is lost, the call is repeated with the same attempt.
    pub async fn begin(&self, client: &mut Client) -> Option<Reply> {
        let fingerprint = if client.draw.chance(1) { "another request" } else { "the request" };
        let call = Call::Begin {
            account: self.account.clone(),
            key: self.key.clone(),
            fingerprint: fingerprint.to_owned(),
            attempt_id: client.unique("a"),
            lease_ms: self.lease_ms,
            ttl_ms: self.ttl_ms,
            hold: self.hold,
        };
        client.insist(call, TRIES).await
    }

    pub async fn complete(&self, client: &mut Client, token: u64, messages: Vec<Message>) -> Option<Reply> {
        // Some are large enough to be compressed.
        let body = client.unique("body").repeat(if token.is_multiple_of(16) { 80 } else { 1 });
        let call = Call::Complete { account: self.account.clone(), key: self.key.clone(), token, body, messages };
        client.insist(call, TRIES).await
    }

    fn abandon(&self, token: u64) -> Call {
        Call::Abandon { account: self.account.clone(), key: self.key.clone(), token }
    }

    fn extend(&self, token: u64) -> Call {
        let lease_ms = self.lease_ms;
        Call::Extend { account: self.account.clone(), key: self.key.clone(), token, lease_ms }
    }

    fn delete(&self) -> Call {
        Call::DeleteRecord { account: self.account.clone(), key: self.key.clone() }
    }

    pub fn read(&self) -> Call {
        Call::GetRecord { account: self.account.clone(), key: self.key.clone() }
    }
}
