//! Idempotency records, and the requests that begin and complete them.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::{
    bodies,
    connection::{post, post_as},
    generator::{Load, Requests},
    keys::Draw,
    options::Options,
};

/// The default number of accounts, large enough that each shard has many.
pub const ACCOUNTS: u32 = 1_000;
/// The length of a SHA-256 in hexadecimal.
const FINGERPRINT_BYTES: usize = 64;
/// The default length of a stored body.
pub const BODY_BYTES: usize = 100;
/// The largest body that the client libraries send inside JSON. They send longer ones as raw bytes.
const JSON_BODY_BYTES_MAX: usize = 16 << 10;
/// The number of connections that create records during setup, when their creation isn't being measured.
const MAKERS: usize = 512;

/// Returns an id that makes the keys of this run unique, so that the same cluster can be measured twice.
pub fn run_id() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// The settings that all records of one measurement share.
#[derive(Clone, Copy)]
pub struct Run {
    pub id: u64,
    pub body_bytes: usize,
    pub accounts: u32,
    /// Whether the nodes accept a stored response body as raw bytes.
    pub takes_raw: bool,
}

impl Run {
    pub fn new(options: &Options) -> Run {
        Run { id: run_id(), body_bytes: options.body_bytes, accounts: ACCOUNTS, takes_raw: false }
    }
}

/// The contents of an idempotency record, which are the same for every system under test.
pub struct Record {
    pub account: String,
    pub key: String,
    number: u32,
    body_bytes: usize,
}

impl Record {
    pub fn new(run: Run, number: u32) -> Record {
        let (account, key) = (format!("account-{}", number % run.accounts), format!("{:x}-{number:09}", run.id));
        Record { account, key, number, body_bytes: run.body_bytes }
    }

    pub fn fingerprint(&self) -> String {
        noise(self.number, FINGERPRINT_BYTES, b"0123456789abcdef")
    }

    /// Returns the response to store, as JSON.
    pub fn response(&self) -> String {
        let body = bodies::escaped(self.number, self.body_bytes);
        format!("{{\"status\":201,\"headers\":{{\"content-type\":\"application/json\"}},\"body\":\"{body}\"}}")
    }

    fn names(&self) -> String {
        format!("\"account\":\"{}\",\"key\":\"{}\"", self.account, self.key)
    }

    pub fn begin_body(&self, more: &str) -> String {
        format!("{{{},\"fingerprint\":\"{}\"{more}}}", self.names(), self.fingerprint())
    }

    pub fn complete_body(&self, token: u64) -> String {
        format!("{{{},\"token\":{token},\"response\":{}}}", self.names(), self.response())
    }

    pub fn raw_completion(&self, token: u64) -> Vec<u8> {
        let response = r#"{"status":201,"headers":{"content-type":"application/json"}}"#;
        let (names, body) = (self.names(), bodies::plain(self.number, self.body_bytes));
        let body = format!("{{{names},\"token\":{token},\"response\":{response}}}\n{body}");
        post_as("application/octet-stream", "/v1/idempotency/complete", &body)
    }
}

/// Returns deterministic pseudo-random text that hardly compresses.
pub fn noise(number: u32, bytes: usize, alphabet: &[u8]) -> String {
    let mut draw = Draw::new(u64::from(number) + 1);
    let letter = |byte| char::from(alphabet[(usize::from(byte) * alphabet.len()) >> 8]);
    let mut text = String::with_capacity(bytes + 4);
    while text.len() < bytes {
        text.extend(draw.below(u32::MAX).to_le_bytes().map(letter));
    }
    text.truncate(bytes);
    text
}

/// Extracts the fencing token from the response to a `begin` that acquired the key.
fn token(response_bytes: &[u8]) -> Option<u64> {
    number_after("\"token\":", str::from_utf8(response_bytes).ok()?)
}

pub fn number_after(name: &str, text: &str) -> Option<u64> {
    let digits = text.split_once(name)?.1;
    digits.split(|char: char| !char.is_ascii_digit()).next()?.parse().ok()
}

/// A request generator that begins a key, completes it, and moves on to the next key.
struct Pairs<F> {
    run: Run,
    request: Vec<u8>,
    number: u32,
    /// Returns the number of the next key, and extra JSON fields for its `begin`. `None` means that the keys have run
    /// out, so the last one is used again.
    next: F,
    token: Option<u64>,
}

impl<F: FnMut() -> Option<(u32, String)> + 'static> Pairs<F> {
    fn new(run: Run, next: F) -> Pairs<F> {
        Pairs { run, request: Vec::new(), number: 0, next, token: None }
    }
}

impl<F: FnMut() -> Option<(u32, String)> + 'static> Requests for Pairs<F> {
    fn next(&mut self) -> &[u8] {
        self.request = match self.token {
            Some(token) if self.run.takes_raw && self.run.body_bytes > JSON_BODY_BYTES_MAX => {
                Record::new(self.run, self.number).raw_completion(token)
            }
            Some(token) => post("/v1/idempotency/complete", &Record::new(self.run, self.number).complete_body(token)),
            None => {
                let more = match (self.next)() {
                    Some((number, more)) => {
                        self.number = number;
                        more
                    }
                    None => String::new(),
                };
                post("/v1/idempotency/begin", &Record::new(self.run, self.number).begin_body(&more))
            }
        };
        &self.request
    }

    fn on_response(&mut self, status: u16, response_bytes: &[u8]) -> bool {
        self.token = match status {
            201 => token(response_bytes),
            _ => None,
        };
        self.token.is_none()
    }
}

/// Creates a counter for all connections to share, so that each number is used once.
pub fn counter() -> Rc<Cell<u32>> {
    Rc::default()
}

pub fn take(counter: &Cell<u32>) -> u32 {
    counter.replace(counter.get() + 1)
}

/// How a connection chooses the keys that it begins. It completes every key that it acquires.
#[derive(Clone, Copy)]
pub enum Pattern {
    /// Keys that haven't been used before.
    New,
    /// Unused keys with the given TTL.
    Expiring { ttl_ms: u64 },
    /// Keys drawn uniformly from the first `count`, which [`create_records`] has completed.
    Completed { count: u32, seed: u64 },
    /// The same keys as on all other connections, in the same order. Each `begin` waits for the connection that
    /// acquired the key.
    Shared,
}

impl Pattern {
    pub fn requests(self, run: Run, numbers: Rc<Cell<u32>>) -> Box<dyn Requests> {
        match self {
            Pattern::New => Box::new(Pairs::new(run, move || Some((take(&numbers), String::new())))),
            Pattern::Expiring { ttl_ms } => {
                Box::new(Pairs::new(run, move || Some((take(&numbers), format!(",\"ttl_ms\":{ttl_ms}")))))
            }
            Pattern::Completed { count, seed } => {
                let mut draw = Draw::new(seed);
                Box::new(Pairs::new(run, move || Some((draw.below(count), String::new()))))
            }
            Pattern::Shared => {
                let own = counter();
                Box::new(Pairs::new(run, move || Some((take(&own), ",\"wait_ms\":10000".to_owned()))))
            }
        }
    }
}

/// Returns a generator that begins and completes new keys, only for the accounts that `fits` accepts.
pub fn pairs_of(run: Run, numbers: Rc<Cell<u32>>, fits: impl Fn(&str) -> bool) -> Box<dyn Requests> {
    let is_fit: Vec<bool> = (0..run.accounts).map(|number| fits(&Record::new(run, number).account)).collect();
    let next = move || {
        let number = std::iter::repeat_with(|| take(&numbers)).find(|number| is_fit[*number as usize % is_fit.len()]);
        Some((number?, String::new()))
    };
    Box::new(Pairs::new(run, next))
}

/// Creates `count` completed records. `more` returns extra JSON fields for the `begin` of each.
pub async fn make(addresses: &[String], run: Run, count: u32, more: impl Fn(u32) -> String + Clone + 'static) {
    let counter = counter();
    let maker = |_| {
        let (counter, more) = (counter.clone(), more.clone());
        Pairs::new(run, move || {
            let number = take(&counter);
            (number < count).then(|| (number, more(number)))
        })
    };
    let load = Load::start(addresses, (0..MAKERS).map(maker));
    load.during(async {
        while counter.get() < count + MAKERS as u32 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    load.stop().await;
}
