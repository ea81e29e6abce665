//! The history of a test run: the clients' calls and their responses, the requests that receivers got, the injected
//! faults, and what observers saw of the cluster. Each [`Record`] is one line of `history.jsonl`.
//!
//! Times are microseconds since the start of the run, on the monotonic clock of the process that records.

mod availability;
mod meters;
mod nodes;
mod rates;

use std::{
    collections::BTreeMap,
    io::{self, BufRead, Write},
};

use serde::{Deserialize, Serialize};

pub use self::availability::{LastingFault, Probe, Saturation};
pub use self::meters::{Allowance, Charge, Closed, Count, KeyPeriod, Lease, Meter, MeterKind, Threshold, WallClock};
pub use self::nodes::{Members, Start};
pub use self::rates::parse_rate;

/// The name prefix of endpoints that get their messages one at a time, in order.
pub const ORDERED: &str = "fifo";

/// One line of a history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "record", rename_all = "snake_case")]
pub enum Record {
    Run(Run),
    Operation(Operation),
    Delivery(Delivery),
    StateHash(StateHash),
    Nemesis(Nemesis),
    Isolation(Isolation),
    Leader(Leader),
    Recovery(Recovery),
    LastingFault(LastingFault),
    Saturation(Saturation),
    ApiCall(UpstreamCall),
    Replica(Replica),
    Restore(Restore),
    WallClock(WallClock),
    Threshold(Threshold),
    Closed(Closed),
    Start(Start),
    Members(Members),
    HandOver(ForwardedEvent),
}

/// The first record: the parameters of the run, so that it can be repeated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Run {
    pub seed: u64,
    pub nodes: u16,
    pub data_shards: u16,
    /// The nemesis as named on the command line, or the simulation's equivalent.
    pub nemesis: String,
    pub workload: String,
    pub duration_ms: u64,
    /// The output of a command like `git describe`, or empty.
    pub version: String,
    /// For people to read, in RFC 3339. Empty in a simulation.
    pub started_at: String,
    /// The command that repeats the run.
    #[serde(default)]
    pub command: String,
}

impl Run {
    /// Returns whether some nodes ran an older build, or acted like one.
    pub fn is_mixed(&self) -> bool {
        self.command.split(' ').any(|word| word == "--old" || word == "--old-format")
    }
}

impl Record {
    /// Writes the record as a line of `history.jsonl`.
    pub fn write(&self, mut to: impl Write) -> io::Result<()> {
        serde_json::to_writer(&mut to, self)?;
        to.write_all(b"\n")
    }
}

/// A call of one client to one node, and its outcome.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// A logical client, which makes one call at a time. If the outcome of a call is unknown, the client ends, and the
    /// next one gets another number.
    pub process: u64,
    /// The node that got the call.
    pub node: u16,
    pub invoked_us: u64,
    /// When the response arrived. For [`CallOutcome::Unknown`], when the client gave up, but the call may take effect
    /// even later.
    pub returned_us: u64,
    /// Whether this is a final read, made after everything has healed and while nothing else is going on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub last: bool,
    /// Whether this is a check of a batch. The checks of one batch have the same node and `invoked_us`, and each ends
    /// when its line arrives.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub batched: bool,
    /// The workload that made the call, if that is known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub workload: String,
    pub call: ClientCall,
    pub outcome: CallOutcome,
}

impl Operation {
    /// Returns the latest time at which the call can have taken effect, or `u64::MAX` if its outcome is unknown.
    pub fn effective_until_us(&self) -> u64 {
        if self.reply().is_some() { self.returned_us } else { u64::MAX }
    }

    /// Whether the call can have taken effect at all.
    pub fn may_have_applied(&self) -> bool {
        self.outcome != CallOutcome::Refused
    }

    pub fn reply(&self) -> Option<&Reply> {
        match &self.outcome {
            CallOutcome::Answered { reply } => Some(reply),
            CallOutcome::Refused | CallOutcome::Unknown | CallOutcome::Unexpected { .. } => None,
        }
    }
}

/// How a call ended, in the classes of the HTTP contract.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "class", rename_all = "snake_case")]
pub enum CallOutcome {
    /// Answered with a definite statement about the state: 200, 404, 409, 422 or 429.
    Answered { reply: Reply },
    /// 503, or never sent: definitely not applied.
    Refused,
    /// 504, or the connection was lost: it may be applied once, at any time after its start.
    Unknown,
    /// Anything else. A client must never see it.
    Unexpected { status: u16, body: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "snake_case")]
pub enum ClientCall {
    /// A rate-limit check.
    Check {
        items: Vec<Item>,
        mode: Mode,
        request_id: Option<String>,
    },
    Refund {
        policy: String,
        key: String,
        cost: u64,
        request_id: String,
    },
    Reset {
        policy: String,
        key: String,
    },
    Ban {
        policy: String,
        key: String,
        ban_ms: u64,
    },
    PutPolicy {
        policy: String,
        terms: PolicyLimit,
    },
    GetPolicy {
        policy: String,
    },
    DeletePolicy {
        policy: String,
    },
    /// Creates or replaces a meter: a policy for the tests of plans, quotas, reservations and slots.
    PutMeter {
        policy: String,
        meter: Meter,
    },
    /// Creates the operational endpoint that is notified of crossed thresholds and closed periods.
    WatchThresholds,
    /// Assigns a plan to a key. `None` removes the assignment.
    Assign {
        policy: String,
        key: String,
        plan: Option<String>,
    },
    /// A check of meters. It names each policy and key once.
    Spend {
        items: Vec<Charge>,
        request_id: Option<String>,
        lease_ms: Option<u64>,
    },
    ExtendLeases {
        items: Vec<Lease>,
        request_id: String,
        lease_ms: u64,
    },
    Settle {
        items: Vec<Lease>,
        request_id: String,
    },
    GetUsage {
        policy: String,
        key: String,
    },
    GetPeriods {
        policy: String,
        key: String,
    },
    AddCredits {
        policy: String,
        key: String,
        id: String,
        amount: u64,
    },
    /// Begins an attempt on an idempotency key.
    Begin {
        account: String,
        key: String,
        fingerprint: String,
        attempt_id: String,
        lease_ms: u64,
        ttl_ms: u64,
        hold: bool,
    },
    /// Completes an idempotency key. `body` is unique for each attempt to complete it.
    Complete {
        account: String,
        key: String,
        token: u64,
        body: String,
        messages: Vec<Message>,
    },
    Abandon {
        account: String,
        key: String,
        token: u64,
    },
    Extend {
        account: String,
        key: String,
        token: u64,
        lease_ms: u64,
    },
    /// Deletes the record, so that the key behaves as if it had never been used.
    DeleteRecord {
        account: String,
        key: String,
    },
    GetRecord {
        account: String,
        key: String,
    },
    /// A request with an idempotency key, through a gate.
    Pay {
        key: String,
    },
    /// A provider sends a webhook to a gate. The copies of an event have different bytes.
    Receive {
        /// Identifies the event together with its subscriber.
        event_id: String,
        copy: u64,
        /// Whether the request is signed with a wrong secret.
        forged: bool,
    },
    /// Creates a webhook application. This call and the following ones identify applications, endpoints and messages by
    /// the names that the client chose.
    CreateApp {
        app: String,
    },
    /// Creates or replaces an endpoint. `description` is the value of the register.
    PutEndpoint {
        app: String,
        endpoint: String,
        description: String,
        disabled: bool,
    },
    GetEndpoint {
        app: String,
        endpoint: String,
    },
    DeleteEndpoint {
        app: String,
        endpoint: String,
    },
    /// Redelivers every message that failed, or that was published while the endpoint was disabled.
    Recover {
        app: String,
        endpoint: String,
    },
    /// Makes one more attempt to deliver a message. Clients call this only for a message that was exhausted.
    Resend {
        app: String,
        endpoint: String,
        event_id: String,
    },
    /// Asks which exhausted message blocks the queue of an ordered endpoint. The call searches one page of its
    /// messages, and `iterator` is `None` for the newest page.
    GetBlocker {
        app: String,
        endpoint: String,
        iterator: Option<String>,
    },
    Publish {
        app: String,
        message: Message,
    },
    GetMessage {
        app: String,
        event_id: String,
    },
    /// Reads the state of a message at one endpoint.
    GetDelivery {
        app: String,
        endpoint: String,
        event_id: String,
    },
    /// Reads the number of attempts of a delivery.
    GetAttempts {
        app: String,
        endpoint: String,
        event_id: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Item {
    pub policy: String,
    pub key: String,
    pub cost: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    Enforce,
    Peek,
    Shadow,
}

/// The limit of a rate-limit policy: its algorithm, rate, burst and options.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PolicyLimit {
    pub algorithm: Algorithm,
    /// How many tokens are refilled or admitted per window.
    pub amount: u64,
    pub window_us: u64,
    /// The capacity of a token bucket. For a sliding window it equals `amount`.
    pub burst: u64,
    /// `local`, `allow` or `deny`.
    pub on_unavailable: String,
    /// Whether checks may be answered from memory (`escrow: "auto"`). Then a change of leaders may cost a bucket some
    /// tokens.
    #[serde(default)]
    pub escrow: bool,
    /// Per-key limits that replace the policy's own.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub overrides: BTreeMap<String, Override>,
    /// A key that is refused is banned for this long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ban_ms: Option<u64>,
}

/// The limit of one key. Its fields mean the same as those of [`PolicyLimit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Override {
    pub amount: u64,
    pub window_us: u64,
    pub burst: u64,
}

impl PolicyLimit {
    /// Returns a token bucket that is never answered from memory, and that refuses while its shard is unavailable.
    pub fn bucket(amount: u64, window_us: u64, burst: u64) -> PolicyLimit {
        let (algorithm, on_unavailable, overrides) = (Algorithm::TokenBucket, "deny".to_owned(), BTreeMap::new());
        PolicyLimit { algorithm, amount, window_us, burst, on_unavailable, escrow: false, overrides, ban_ms: None }
    }

    /// Returns a sliding window that is otherwise like [`PolicyLimit::bucket`].
    pub fn window(amount: u64, window_us: u64) -> PolicyLimit {
        PolicyLimit { algorithm: Algorithm::SlidingWindow, ..PolicyLimit::bucket(amount, window_us, amount) }
    }

    /// Returns this limit with `escrow: "auto"`, so that checks may be answered from memory.
    pub fn with_escrow(self) -> PolicyLimit {
        PolicyLimit { escrow: true, ..self }
    }

    /// Returns this limit with the defaults of a policy: `escrow: "auto"` and `on_unavailable: "local"`.
    pub fn with_defaults(self) -> PolicyLimit {
        PolicyLimit { on_unavailable: "local".to_owned(), ..self.with_escrow() }
    }

    /// Returns the effective limit of a key, with its override applied and the list of overrides emptied. `None` stands
    /// for a key that has no override.
    pub fn for_key(&self, key: Option<&str>) -> PolicyLimit {
        let terms = PolicyLimit { overrides: BTreeMap::new(), ..self.clone() };
        match key.and_then(|key| self.overrides.get(key)) {
            Some(&Override { amount, window_us, burst }) => PolicyLimit { amount, window_us, burst, ..terms },
            None => terms,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Algorithm {
    TokenBucket,
    SlidingWindow,
}

/// A published message. The payload contains its `event_id`, so that a delivery names it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    /// The application that publishes it. For the messages of a completion, this is the key's account.
    pub app: String,
    pub event_id: String,
    /// The digest of the payload's bytes, in hexadecimal.
    pub digest: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub enum Reply {
    Checked {
        allowed: bool,
        results: Vec<ItemResult>,
    },
    /// 422 for a check, refund or settlement whose cost differs from the first one with the same id.
    Mismatch,
    /// Something that the call is about does not exist.
    NotFound,
    Refunded,
    Reset,
    Banned,
    /// `revision` is that of the stored policy. `pending` means 202: some shard doesn't have the policy yet.
    Policy {
        terms: PolicyLimit,
        revision: u64,
        pending: bool,
    },
    Deleted,
    /// `pending` means 202: some shard doesn't have the policy yet.
    Stored {
        pending: bool,
    },
    /// The answer to a check of meters, an extension or a settlement.
    Counted {
        allowed: bool,
        results: Vec<Count>,
    },
    Usage {
        algorithm: String,
        count: Count,
    },
    Periods {
        periods: Vec<KeyPeriod>,
    },
    Started {
        token: u64,
    },
    InProgress,
    Replayed {
        status: u16,
        body: String,
    },
    FingerprintMismatch,
    Indeterminate,
    /// `messages` are the ids of the messages that were published with it, in order.
    Completed {
        messages: Vec<String>,
    },
    AlreadyCompleted,
    Fenced,
    Abandoned,
    Extended,
    /// `state` is `in_progress`, `completed` or `indeterminate`. Only a completed record has a `body`.
    Record {
        state: String,
        body: Option<String>,
    },
    /// A completion that was refused because of one of its messages. Nothing was changed.
    MessageRefused {
        code: String,
    },
    AppCreated,
    Endpoint {
        description: String,
        disabled: bool,
    },
    /// A job has been started to redeliver the messages.
    Recovering,
    /// The message is scheduled for another attempt.
    Resending,
    /// The message that the API shows with `"blocking": true`. If this page has none, `next` is the iterator of the
    /// next page. If both are `None`, the queue is not blocked.
    Blocker {
        event_id: Option<String>,
        next: Option<String>,
    },
    /// The answer to a publish, or to reading a message. Only a read has a `digest`.
    Message {
        id: String,
        digest: Option<String>,
    },
    /// 409: the event id was used with other content, or the lease has ended.
    Conflict,
    /// The status of one message at one endpoint, in Svix's numbers: 0 success, 1 pending, 2 fail, 3 sending.
    DeliveryStatus {
        status: u8,
    },
    Attempts {
        count: u64,
    },
    /// The upstream's response, which says how many calls it has had with this idempotency key.
    Paid {
        calls: u64,
    },
    Received {
        message_id: String,
        duplicate: bool,
    },
    Unverified,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ItemResult {
    pub allowed: bool,
    pub limit: u64,
    pub remaining: u64,
    pub retry_after_ms: Option<u64>,
    /// Whether `on_unavailable` decided. Such a result is checked against the node's share of the limit, not the whole
    /// limit.
    pub degraded: bool,
    /// Whether the check was denied because the key is banned.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub banned: bool,
}

/// A request that a receiver got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    pub at_us: u64,
    pub app: String,
    pub endpoint: String,
    /// `webhook-id`.
    pub message_id: String,
    pub event_id: String,
    /// `onceward-sequence`.
    pub sequence: u64,
    pub digest: String,
    /// Whether the signature was valid.
    pub signed: bool,
    /// The status of the answer. `None` if the receiver hung or died.
    pub answered: Option<u16>,
}

/// A request with an idempotency key that reached the upstream of a gate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpstreamCall {
    pub at_us: u64,
    pub key: String,
}

/// An inbound webhook event that a gate forwarded to its upstream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedEvent {
    pub at_us: u64,
    pub event_id: String,
    pub message_id: String,
    /// The number of the copy of the event whose bytes were forwarded. `None` if the bytes match no copy.
    pub copy: Option<u64>,
    /// Whether all signatures were made with secrets of the event's own subscriber.
    pub signed: bool,
    /// Whether the upstream verified the event and responded with 2xx.
    pub accepted: bool,
}

/// The state of a replica at an index, as reported by `GET /v1/cluster?state_hash=true`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash {
    pub at_us: u64,
    pub node: u16,
    pub shard: u16,
    pub applied_index: u64,
    pub hash: String,
}

/// The replica of a shard that a node says it has, recorded whenever an observer sees a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub at_us: u64,
    pub node: u16,
    pub shard: u16,
    /// The serial that tells this replica from earlier ones of its shard. `None` if the node has no replica of the
    /// shard.
    pub serial: Option<u16>,
}

/// A restore: a backup was taken, the cluster kept running and was destroyed, and a new cluster was created from the
/// backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The backup has everything that was acknowledged before this time.
    pub backup_from_us: u64,
    /// The backup has nothing that was asked for after this time.
    pub backup_until_us: u64,
    /// A time at which the old cluster was gone and no node of the new one was running yet.
    pub at_us: u64,
    /// Until this time, one node may have been the whole new cluster.
    pub formed_us: u64,
}

/// A fault that was injected into the cluster, from its start until it was undone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nemesis {
    pub from_us: u64,
    pub until_us: u64,
    pub name: String,
    /// The nodes or links, for people to read.
    pub target: String,
    /// Counts of events during the fault that show that it had an effect. The run fails if some kind of nemesis never
    /// had one.
    pub effects: Vec<Effect>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Effect {
    /// For example `leaders_changed`, `refused`, `in_flight` or `frames_dropped`.
    pub name: String,
    pub count: u64,
}

/// A time in which a node reached no other node. All its answers in that time are given without a majority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Isolation {
    pub from_us: u64,
    pub until_us: u64,
    pub node: u16,
}

impl Isolation {
    /// Returns whether the isolated node got the call, which began and ended during the isolation.
    pub fn covers(&self, operation: &Operation) -> bool {
        operation.node == self.node && operation.invoked_us >= self.from_us && operation.returned_us <= self.until_us
    }
}

/// The leader of a shard, recorded whenever an observer sees a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    pub at_us: u64,
    pub shard: u16,
    pub term: u64,
    pub node: Option<u16>,
}

/// How long the cluster took to recover, measured by probes of every shard through every node that should serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// When the leader was lost, or when the nemesis ended.
    pub from_us: u64,
    pub took_us: u64,
    pub after: RecoveryFrom,
    pub nemesis: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryFrom {
    /// A leader was lost. The recovery ends with the first success on each of its shards.
    LeaderLoss,
    /// Everything was healed. The recovery ends when every shard serves through every node.
    Healing,
}

/// A whole run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct History {
    pub run: Option<Run>,
    pub operations: Vec<Operation>,
    pub deliveries: Vec<Delivery>,
    pub state_hashes: Vec<StateHash>,
    pub nemeses: Vec<Nemesis>,
    pub isolations: Vec<Isolation>,
    pub leaders: Vec<Leader>,
    pub recoveries: Vec<Recovery>,
    pub lasting_faults: Vec<LastingFault>,
    pub saturations: Vec<Saturation>,
    pub upstream_calls: Vec<UpstreamCall>,
    pub replicas: Vec<Replica>,
    pub restores: Vec<Restore>,
    pub wall_clocks: Vec<WallClock>,
    pub thresholds: Vec<Threshold>,
    pub closed: Vec<Closed>,
    pub starts: Vec<Start>,
    pub members: Vec<Members>,
    pub forwarded_events: Vec<ForwardedEvent>,
}

impl History {
    /// Reads `history.jsonl`. If the last line is incomplete, the recorder died while it wrote it, and the line is
    /// ignored.
    pub fn read(mut lines: impl BufRead) -> io::Result<History> {
        let (mut history, mut line) = (History::default(), String::new());
        for number in 1.. {
            line.clear();
            if lines.read_line(&mut line)? == 0 {
                break;
            }
            match serde_json::from_str(&line) {
                Ok(record) => history.push(record),
                Err(_) if !line.ends_with('\n') => break,
                Err(error) => {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, format!("line {number}: {error}")));
                }
            }
        }
        Ok(history)
    }

    pub fn push(&mut self, record: Record) {
        match record {
            Record::Run(run) => self.run = Some(run),
            Record::Operation(operation) => self.operations.push(operation),
            Record::Delivery(delivery) => self.deliveries.push(delivery),
            Record::StateHash(hash) => self.state_hashes.push(hash),
            Record::Nemesis(nemesis) => self.nemeses.push(nemesis),
            Record::LastingFault(fault) => self.lasting_faults.push(fault),
            Record::Saturation(saturation) => self.saturations.push(saturation),
            Record::Isolation(isolation) => self.isolations.push(isolation),
            Record::Leader(leader) => self.leaders.push(leader),
            Record::Recovery(recovery) => self.recoveries.push(recovery),
            Record::ApiCall(call) => self.upstream_calls.push(call),
            Record::Replica(replica) => self.replicas.push(replica),
            Record::Restore(restore) => self.restores.push(restore),
            Record::WallClock(clock) => self.wall_clocks.push(clock),
            Record::Closed(closed) => self.closed.push(closed),
            Record::Threshold(threshold) => self.thresholds.push(threshold),
            Record::Start(start) => self.starts.push(start),
            Record::Members(members) => self.members.push(members),
            Record::HandOver(hand_over) => self.forwarded_events.push(hand_over),
        }
    }

    /// Counts the restores before this time. The records of one cluster have the same count.
    pub(crate) fn restores_before(&self, us: u64) -> usize {
        self.restores.iter().filter(|restore| restore.at_us < us).count()
    }
}

impl FromIterator<Record> for History {
    fn from_iter<I: IntoIterator<Item = Record>>(records: I) -> History {
        let mut history = History::default();
        records.into_iter().for_each(|record| history.push(record));
        history
    }
}
