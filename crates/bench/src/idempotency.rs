//! Idempotency records, and the requests that begin and complete them.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::{
    bodies,
    connection::{post_request, post_request_with_media_type},
    generator::{Load, RequestGenerator},
    keys::Xorshift,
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
const SETUP_CONNECTIONS: usize = 512;

/// Returns an id that makes the keys of this run unique, so that the same cluster can be measured twice.
pub fn run_id() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// The settings that all records of one measurement share.
#[derive(Clone, Copy)]
pub struct RecordSettings {
    pub id: u64,
    pub body_bytes: usize,
    pub accounts: u32,
    /// Whether the nodes accept a stored response body as raw bytes.
    pub takes_raw: bool,
}

impl RecordSettings {
    pub fn new(options: &Options) -> RecordSettings {
        RecordSettings { id: run_id(), body_bytes: options.body_bytes, accounts: ACCOUNTS, takes_raw: false }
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
    pub fn new(run: RecordSettings, number: u32) -> Record {
        let (account, key) = (format!("account-{}", number % run.accounts), format!("{:x}-{number:09}", run.id));
        Record { account, key, number, body_bytes: run.body_bytes }
    }

    pub fn fingerprint(&self) -> String {
        random_text(self.number, FINGERPRINT_BYTES, b"0123456789abcdef")
    }

    /// Returns the response to store, as JSON.
    pub fn response(&self) -> String {
        let body = bodies::escaped_invoice(self.number, self.body_bytes);
        format!("{{\"status\":201,\"headers\":{{\"content-type\":\"application/json\"}},\"body\":\"{body}\"}}")
    }

    fn account_and_key_fields(&self) -> String {
        format!("\"account\":\"{}\",\"key\":\"{}\"", self.account, self.key)
    }

    pub fn begin_body(&self, more: &str) -> String {
        format!("{{{},\"fingerprint\":\"{}\"{more}}}", self.account_and_key_fields(), self.fingerprint())
    }

    pub fn complete_body(&self, token: u64) -> String {
        format!("{{{},\"token\":{token},\"response\":{}}}", self.account_and_key_fields(), self.response())
    }

    pub fn raw_complete_request(&self, token: u64) -> Vec<u8> {
        let response = r#"{"status":201,"headers":{"content-type":"application/json"}}"#;
        let (names, body) = (self.account_and_key_fields(), bodies::plain_invoice(self.number, self.body_bytes));
        let body = format!("{{{names},\"token\":{token},\"response\":{response}}}\n{body}");
        post_request_with_media_type("application/octet-stream", "/v1/idempotency/complete", &body)
    }
}

/// Returns deterministic pseudo-random text that hardly compresses.
pub fn random_text(number: u32, bytes: usize, alphabet: &[u8]) -> String {
    let mut draw = Xorshift::new(u64::from(number) + 1);
    let letter = |byte| char::from(alphabet[(usize::from(byte) * alphabet.len()) >> 8]);
    let mut text = String::with_capacity(bytes + 4);
    while text.len() < bytes {
        text.extend(draw.next_below(u32::MAX).to_le_bytes().map(letter));
    }
    text.truncate(bytes);
    text
}

/// Extracts the fencing token from the response to a `begin` that acquired the key.
fn parse_fencing_token(response_bytes: &[u8]) -> Option<u64> {
    number_after("\"token\":", str::from_utf8(response_bytes).ok()?)
}

pub fn number_after(name: &str, text: &str) -> Option<u64> {
    let digits = text.split_once(name)?.1;
    digits.split(|char: char| !char.is_ascii_digit()).next()?.parse().ok()
}

/// A request generator that begins a key, completes it, and moves on to the next key.
struct BeginCompleteRequests<F> {
    run: RecordSettings,
    request: Vec<u8>,
    number: u32,
    /// Returns the number of the next key, and extra JSON fields for its `begin`. `None` means that the keys have run
    /// out, so the last one is used again.
    next: F,
    token: Option<u64>,
}

impl<F: FnMut() -> Option<(u32, String)> + 'static> BeginCompleteRequests<F> {
    fn new(run: RecordSettings, next: F) -> BeginCompleteRequests<F> {
        BeginCompleteRequests { run, request: Vec::new(), number: 0, next, token: None }
    }
}

impl<F: FnMut() -> Option<(u32, String)> + 'static> RequestGenerator for BeginCompleteRequests<F> {
    fn next(&mut self) -> &[u8] {
        self.request = match self.token {
            Some(token) if self.run.takes_raw && self.run.body_bytes > JSON_BODY_BYTES_MAX => {
                Record::new(self.run, self.number).raw_complete_request(token)
            }
            Some(token) => {
                post_request("/v1/idempotency/complete", &Record::new(self.run, self.number).complete_body(token))
            }
            None => {
                let more = match (self.next)() {
                    Some((number, more)) => {
                        self.number = number;
                        more
                    }
                    None => String::new(),
                };
                post_request("/v1/idempotency/begin", &Record::new(self.run, self.number).begin_body(&more))
            }
        };
        &self.request
    }

    fn on_response(&mut self, status: u16, response_bytes: &[u8]) -> bool {
        self.token = match status {
            201 => parse_fencing_token(response_bytes),
            _ => None,
        };
        self.token.is_none()
    }
}

/// Creates a counter for all connections to share, so that each number is used once.
pub fn new_shared_counter() -> Rc<Cell<u32>> {
    Rc::default()
}

pub fn next_number(counter: &Cell<u32>) -> u32 {
    counter.replace(counter.get() + 1)
}

/// How a connection chooses the keys that it begins. It completes every key that it acquires.
#[derive(Clone, Copy)]
pub enum KeyPattern {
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

impl KeyPattern {
    pub fn requests(self, run: RecordSettings, numbers: Rc<Cell<u32>>) -> Box<dyn RequestGenerator> {
        match self {
            KeyPattern::New => {
                Box::new(BeginCompleteRequests::new(run, move || Some((next_number(&numbers), String::new()))))
            }
            KeyPattern::Expiring { ttl_ms } => Box::new(BeginCompleteRequests::new(run, move || {
                Some((next_number(&numbers), format!(",\"ttl_ms\":{ttl_ms}")))
            })),
            KeyPattern::Completed { count, seed } => {
                let mut draw = Xorshift::new(seed);
                Box::new(BeginCompleteRequests::new(run, move || Some((draw.next_below(count), String::new()))))
            }
            KeyPattern::Shared => {
                let own = new_shared_counter();
                Box::new(BeginCompleteRequests::new(run, move || {
                    Some((next_number(&own), ",\"wait_ms\":10000".to_owned()))
                }))
            }
        }
    }
}

/// A source of records whose keys haven't been used before.
pub struct NewRecords {
    run: RecordSettings,
    numbers: Rc<Cell<u32>>,
    /// For each account, whether its records are wanted.
    is_wanted: Vec<bool>,
}

impl NewRecords {
    /// `fits` must accept at least one account.
    pub fn of_accounts(run: RecordSettings, numbers: Rc<Cell<u32>>, fits: impl Fn(&str) -> bool) -> NewRecords {
        let is_wanted = (0..run.accounts).map(|number| fits(&Record::new(run, number).account)).collect();
        NewRecords { run, numbers, is_wanted }
    }

    fn next_number(&self) -> u32 {
        loop {
            let number = next_number(&self.numbers);
            if self.is_wanted[number as usize % self.is_wanted.len()] {
                return number;
            }
        }
    }

    pub fn take(&self, count: usize) -> Vec<Record> {
        (0..count).map(|_| Record::new(self.run, self.next_number())).collect()
    }

    /// Returns a generator that begins and completes one record after the other.
    pub fn into_requests(self) -> Box<dyn RequestGenerator> {
        Box::new(BeginCompleteRequests::new(self.run, move || Some((self.next_number(), String::new()))))
    }
}

/// Creates `count` completed records. `more` returns extra JSON fields for the `begin` of each.
pub async fn create_records(
    addresses: &[String],
    run: RecordSettings,
    count: u32,
    more: impl Fn(u32) -> String + Clone + 'static,
) {
    let counter = new_shared_counter();
    let maker = |_| {
        let (counter, more) = (counter.clone(), more.clone());
        BeginCompleteRequests::new(run, move || {
            let number = next_number(&counter);
            (number < count).then(|| (number, more(number)))
        })
    };
    let load = Load::start(addresses, (0..SETUP_CONNECTIONS).map(maker));
    load.drive_until(async {
        while counter.get() < count + SETUP_CONNECTIONS as u32 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    load.stop().await;
}
