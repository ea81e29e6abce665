//! The messages between nodes other than Raft's: methods 32–63 of the peer protocol, and their bodies. A body is
//! positional MessagePack after one version byte ([`onceward_core::codec`]), and golden files pin the encoding of each.

use std::time::Duration;

use onceward_core::{
    cluster::{Generation, Manifest, NodeEntry, NodeId, ShardId},
    codec,
    command::{Command, Reply},
    layout::Layout,
    query::{Answer, Query},
    time::{Downtime, ShardTime},
    trace::TraceContext,
};
use onceward_trace::Span;
use onceward_transport::{CallError, Links, Request, TrafficClass};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::protocol::outcome::{CommandOutcome, NotApplied};

/// How long another node may take to respond to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The first method code of this crate. Lower codes belong to Raft.
pub(crate) const FIRST_METHOD_CODE: u8 = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    /// Executes commands on shards that the receiver leads: [`ForwardBatch`] → [`ForwardResponse`].
    ForwardBatch,
    /// Runs a linearizable query, using Raft's ReadIndex: [`Query`] → [`QueryResponse`].
    Query,
    /// Reads the receiver's shard clock: any bytes → [`ClockReading`].
    Clock,
    /// Fetches the receiver's identity and state: no body → [`ProbeResponse`].
    Probe,
    /// Makes the receiver a member of the sender's cluster: [`Adoption`] → no body.
    Adoption,
    /// Fetches the voters and learners of a shard, with their generations: no body → [`ShardMembers`].
    ShardMembers,
    /// Runs a rate-limit check on a shard that the receiver leads: `CheckCommand` → [`WireOutcome`]. Most checks are
    /// answered at once, so they aren't batched with the commands of [`ForwardBatch`].
    Check,
    /// Waits until the receiver has applied the given revision of the gates: `u64` → `bool`.
    Gates,
    /// Carries an opaque request that one node's server sends to all others, see
    /// [`crate::ClusterCalls::query_all_nodes`]: bytes → bytes.
    Broadcast,
    /// Wraps another call with a trace context: [`TracedCall`] → the response of the inner call.
    TracedCall,
    /// Fetches the reason why the receiver is not ready: no body → `Option<String>`.
    Readiness,
    /// Makes the receiver mark its data directory with a format, which locks out older builds: `Format` → no body.
    MarkFormat,
    /// Holds tokens in the memory of a shard's leader: (`HoldId`, `Vec<CheckItem>`) → `MemoryHoldReply`.
    HoldAhead,
    /// Ends a hold in the leader's memory: (`HoldId`, whether its tokens are spent) → whether the hold existed.
    SettleAhead,
    /// Fetches the receiver's health and leaderships for the planner: no body → `NodeReport`.
    Report,
    /// Makes the receiver hand a shard's leadership to the given node: `NodeId` → no body.
    HandOver,
    /// Runs one step of reading a shard for a backup: `ExportRequest` → `ExportResponse`.
    Export,
    /// Works like `HoldAhead`, for a check that has already seen enough tokens on all its shards.
    HoldAfterPrecheck,
    /// Fetches the settings that must match on all nodes: no body → `CommonSettings`.
    CommonSettings,
    /// Fetches the notices that only the receiver knows, such as its stalled moves: no body → `Vec<String>`.
    Notices,
    /// Exchanges latency measurements: the sender's `LatencyReport` → the receiver's.
    Speed,
    /// Measures a round trip: any bytes → no body.
    Ping,
    /// Fetches health reports: the nodes that the sender can't reach itself → `Vec<GossipEntry>`.
    Gossip,
    /// Makes the receiver relay a call to a third node: `Relay` → that node's response, or `None` if the outcome is
    /// unknown.
    Relay,
    /// Delivers a call that the sender relays for a third node: `Relayed` → the response of the inner call.
    Relayed,
    /// Fetches the receiver's evidence on whether another node may heal itself: `WitnessRequest` → `WitnessResponse`.
    Witness,
    /// Orders the receiver to quarantine its damaged data directory: `QuarantineOrder` → no body.
    Quarantine,
}

impl Method {
    pub(crate) const fn code(self) -> u8 {
        FIRST_METHOD_CODE + self as u8
    }

    pub(crate) fn from_code(code: u8) -> Option<Method> {
        const ALL: [Method; 27] = [
            Method::ForwardBatch,
            Method::Query,
            Method::Clock,
            Method::Probe,
            Method::Adoption,
            Method::ShardMembers,
            Method::Check,
            Method::Gates,
            Method::Broadcast,
            Method::TracedCall,
            Method::Readiness,
            Method::MarkFormat,
            Method::HoldAhead,
            Method::SettleAhead,
            Method::Report,
            Method::HandOver,
            Method::Export,
            Method::HoldAfterPrecheck,
            Method::CommonSettings,
            Method::Notices,
            Method::Speed,
            Method::Ping,
            Method::Gossip,
            Method::Relay,
            Method::Relayed,
            Method::Witness,
            Method::Quarantine,
        ];
        ALL.into_iter().find(|method| method.code() == code)
    }
}

/// A call together with the caller's trace context, so that the receiver's spans belong to the same trace.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TracedCall {
    pub parent: TraceContext,
    pub method: u8,
    pub body: bytes::Bytes,
}

impl TracedCall {
    /// Wraps a request with the context of `span`, if that span is being traced.
    pub(crate) fn wrap(span: &Span, request: Request) -> Request {
        let Some(parent) = span.context() else { return request };
        let body = encode(&TracedCall { parent, method: request.method, body: request.body });
        Request { method: Method::TracedCall.code(), body, ..request }
    }
}

/// A batch of commands, each with the time that is left until its deadline.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardBatch {
    pub items: Vec<ForwardItem>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardItem {
    pub shard: ShardId,
    pub remaining_ms: u32,
    pub command: Command,
}

/// One part of the streamed response to forwarded commands. It has the outcomes of some of them, each with its index in
/// the request. Parts follow until every command has an outcome.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardResponse {
    pub outcomes: Vec<(u16, WireOutcome)>,
}

/// The serializable form of a [`CommandOutcome`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "it lives for one message")]
pub(crate) enum WireOutcome {
    Applied(Reply),
    NotLeader { hint: Option<NodeId> },
    NoQuorum,
    Overloaded,
    DeadlinePassed,
    Unknown,
    DiskLow,
}

impl From<CommandOutcome<Reply>> for WireOutcome {
    fn from(outcome: CommandOutcome<Reply>) -> Self {
        match outcome {
            CommandOutcome::Applied(reply) => WireOutcome::Applied(reply),
            CommandOutcome::NotApplied(NotApplied::NotLeader { hint }) => WireOutcome::NotLeader { hint },
            // The last two can't occur here: only the sender's router refuses a command for its format, and only a
            // query can be unreadable.
            CommandOutcome::NotApplied(
                NotApplied::NoQuorum | NotApplied::NeedsUpgrade { .. } | NotApplied::Unreadable,
            ) => WireOutcome::NoQuorum,
            CommandOutcome::NotApplied(NotApplied::Overloaded) => WireOutcome::Overloaded,
            CommandOutcome::NotApplied(NotApplied::DeadlinePassed) => WireOutcome::DeadlinePassed,
            CommandOutcome::NotApplied(NotApplied::DiskLow) => WireOutcome::DiskLow,
            CommandOutcome::Unknown => WireOutcome::Unknown,
        }
    }
}

impl From<WireOutcome> for CommandOutcome<Reply> {
    fn from(outcome: WireOutcome) -> Self {
        match outcome {
            WireOutcome::Applied(reply) => CommandOutcome::Applied(reply),
            WireOutcome::NotLeader { hint } => CommandOutcome::NotApplied(NotApplied::NotLeader { hint }),
            WireOutcome::NoQuorum => CommandOutcome::NotApplied(NotApplied::NoQuorum),
            WireOutcome::Overloaded => CommandOutcome::NotApplied(NotApplied::Overloaded),
            WireOutcome::DeadlinePassed => CommandOutcome::NotApplied(NotApplied::DeadlinePassed),
            WireOutcome::DiskLow => CommandOutcome::NotApplied(NotApplied::DiskLow),
            WireOutcome::Unknown => CommandOutcome::Unknown,
        }
    }
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueryRequest {
    pub query: Query,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum QueryResponse {
    Answer(Box<Answer>),
    NotLeader { hint: Option<NodeId> },
    NoQuorum,
}

/// A replica's reading of its shard clock. `living` is its running clock, which it has only if it has received an entry
/// since its process started. `guess` is an estimate from stored times and its wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockReading {
    /// The term of the last log entry that these readings are based on.
    pub log_term: Option<u64>,
    pub living: Option<ShardTime>,
    pub guess: ShardTime,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downtime: Option<Downtime>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProbeResponse {
    pub wall_ms: u64,
    pub incarnation: u128,
    /// The node's cluster, or `None` while it is on standby with an empty data directory.
    pub cluster_id: Option<u128>,
    pub http_address: String,
    pub peer_address: String,
    /// Whether the node's disk is nearly full, so that it should not lead.
    #[serde(default)]
    pub disk_is_low: bool,
}

impl ProbeResponse {
    /// Builds the manifest entry for the node that sent this response.
    pub(crate) fn to_node_entry(&self, id: NodeId, generation: Generation) -> NodeEntry {
        NodeEntry {
            id,
            generation,
            incarnation: self.incarnation,
            http_address: self.http_address.clone(),
            peer_address: self.peer_address.clone(),
        }
    }
}

/// The request that makes a standby node a member. Its manifest lists the receiver, with the generation that it gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Adoption {
    pub manifest: Manifest,
    /// The stored layout, or `None` while the cluster still has its initial one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<Layout>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardMembers {
    pub led_here: bool,
    /// The voters, as [`onceward_core::cluster::MemberId`]s packed into integers.
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
}

pub(crate) fn encode<T: Serialize>(value: &T) -> bytes::Bytes {
    codec::encode(value)
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    codec::decode(body).map_err(|error| format!("malformed body: {error}"))
}

/// Fetches a node's identity and state, or returns `None` if it doesn't respond.
pub(crate) async fn probe(links: &dyn Links, node: NodeId) -> Option<ProbeResponse> {
    call_and_decode(links, node, Method::Probe).await
}

/// Calls a method that takes no body, and decodes the response. Returns `None` if the call fails.
pub(crate) async fn call_and_decode<T: DeserializeOwned>(links: &dyn Links, node: NodeId, method: Method) -> Option<T> {
    decode(&call(links, node, method).await.ok()?).ok()
}

pub(crate) async fn call(links: &dyn Links, node: NodeId, method: Method) -> Result<bytes::Bytes, CallError> {
    call_with_body(links, node, method, bytes::Bytes::new()).await
}

pub(crate) async fn call_with_body(
    links: &dyn Links,
    node: NodeId,
    method: Method,
    body: bytes::Bytes,
) -> Result<bytes::Bytes, CallError> {
    let request = Request {
        class: TrafficClass::Control,
        method: method.code(),
        shard: ShardId::SYSTEM,
        body,
        timeout: PROBE_TIMEOUT,
    };
    links.call(node, request).await
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use onceward_core::limits::{CheckCommand, CheckItem, Decision, HoldId, ItemResult, MemoryHoldReply};

    use super::*;
    use crate::routing::forward::BorrowedCheck;

    fn manifest() -> Manifest {
        let entry = NodeEntry {
            id: NodeId(1),
            generation: Generation(2),
            incarnation: 3,
            http_address: "h:1".to_owned(),
            peer_address: "p:1".to_owned(),
        };
        Manifest { cluster_id: 7, data_shards: 8, nodes: vec![entry], format: onceward_core::format::Format::TWO }
    }

    fn check() -> CheckCommand {
        let item = CheckItem::new("api", "k", 1);
        CheckCommand { items: vec![item], request_id: None }
    }

    /// Returns a sample body of each message type, named by its method code.
    fn bodies() -> Vec<(String, bytes::Bytes)> {
        let name = |method: Method, what: &str| format!("{} {what}", method.code());
        let outcomes = vec![
            WireOutcome::Applied(Reply::Expire { removed: 1 }),
            WireOutcome::NotLeader { hint: Some(NodeId(2)) },
            WireOutcome::NoQuorum,
            WireOutcome::Overloaded,
            WireOutcome::DeadlinePassed,
            WireOutcome::Unknown,
            WireOutcome::DiskLow,
        ];
        let items = vec![ForwardItem { shard: ShardId(1), remaining_ms: 250, command: Command::Check(check()) }];
        let probed = ProbeResponse {
            wall_ms: 1,
            incarnation: 2,
            cluster_id: Some(3),
            http_address: "h:1".to_owned(),
            peer_address: "p:1".to_owned(),
            disk_is_low: false,
        };
        let parent = TraceContext { trace_id: 7, span_id: 9 };
        let traced = TracedCall { parent, method: Method::Check.code(), body: encode(&check()) };
        vec![
            (name(Method::ForwardBatch, "request"), encode(&ForwardBatch { items })),
            (
                name(Method::ForwardBatch, "answer"),
                encode(&ForwardResponse { outcomes: (0..).zip(outcomes).collect() }),
            ),
            (name(Method::Query, "request"), encode(&QueryRequest { query: Query::Policy { name: "api".to_owned() } })),
            (name(Method::Query, "answer"), encode(&QueryResponse::Answer(Box::new(Answer::SyncedRevision(5))))),
            (name(Method::Query, "not leader"), encode(&QueryResponse::NotLeader { hint: None })),
            (name(Method::Query, "no quorum"), encode(&QueryResponse::NoQuorum)),
            (
                name(Method::Clock, "answer"),
                encode(&ClockReading { log_term: Some(4), living: None, guess: ShardTime(9), downtime: None }),
            ),
            (name(Method::Probe, "answer"), encode(&probed)),
            (name(Method::Adoption, "request"), encode(&Adoption { manifest: manifest(), layout: None })),
            (
                name(Method::ShardMembers, "answer"),
                encode(&ShardMembers { led_here: true, voters: vec![1, 65538], learners: vec![] }),
            ),
            (name(Method::Check, "request"), encode(&check())),
            (name(Method::Check, "answer"), encode(&WireOutcome::Applied(Reply::Expire { removed: 1 }))),
            (name(Method::Gates, "request"), encode(&7_u64)),
            (name(Method::Gates, "answer"), encode(&true)),
            (name(Method::TracedCall, "request"), encode(&traced)),
        ]
    }

    fn assert_golden(path: &str, bodies: Vec<(String, bytes::Bytes)>) {
        let mut now = String::new();
        for (name, body) in bodies {
            let hex: String = body.iter().map(|byte| format!("{byte:02x}")).collect();
            writeln!(now, "{name}: {hex}").unwrap();
        }
        if std::env::var_os("ONCEWARD_WRITE_GOLDEN").is_some() {
            std::fs::write(path, &now).unwrap();
        }
        let golden = std::fs::read_to_string(path).unwrap();
        assert_eq!(now, golden, "nodes of different builds would misunderstand each other");
    }

    #[test]
    fn peer_messages_match_the_golden_file() {
        assert_golden("golden/wire.txt", bodies());
    }

    #[test]
    fn in_memory_hold_messages_of_format_3_match_the_golden_file() {
        let result = |remaining| ItemResult {
            allowed: true,
            exempt: false,
            limit: 20,
            remaining,
            retry_after_us: Some(0),
            reset_after_us: 500_000,
            window_us: 10_000_000,
            more_after_us: Some(500_000),
            ..ItemResult::default()
        };
        let held = MemoryHoldReply::Held { taken: vec![result(18)], untaken: vec![result(19)] };
        let denied = Decision { allowed: false, results: vec![ItemResult { allowed: false, ..result(0) }] };
        let bodies = [
            (Method::HoldAhead, "request", encode(&(HoldId(5), check().items))),
            (Method::HoldAhead, "held", encode(&held)),
            (Method::HoldAhead, "denied", encode(&MemoryHoldReply::Denied(denied))),
            (Method::HoldAhead, "ask the log", encode(&MemoryHoldReply::NeedsLog)),
            (Method::SettleAhead, "request", encode(&(HoldId(5), true))),
            (Method::SettleAhead, "answer", encode(&true)),
        ];
        let named = bodies.map(|(method, what, body)| (format!("{} {what}", method.code()), body));
        assert_golden("golden/format-3/wire.txt", named.into());
    }

    #[test]
    fn export_messages_of_format_3_match_the_golden_file() {
        use crate::services::export::{ExportRequest, ExportResponse};
        let bodies = [
            ("begin", encode(&ExportRequest::Begin { id: 7, bytes_per_s: 1 << 20 })),
            ("next", encode(&ExportRequest::Next { id: 7 })),
            ("end", encode(&ExportRequest::End { id: 7 })),
            ("begun", encode(&ExportResponse::Begun { term: 2, index: 300 })),
            ("piece", encode(&ExportResponse::Piece("rows".into()))),
            ("ended", encode(&ExportResponse::Ended)),
        ];
        let named = bodies.map(|(what, body)| (format!("{} {what}", Method::Export.code()), body));
        assert_golden("golden/format-3/export.txt", named.into());
    }

    #[test]
    fn clock_reading_with_downtime_matches_the_golden_file() {
        let since = onceward_core::time::ShardAndWallTime { stamp: ShardTime(5), wall_ms: 6 };
        let downtime = Some(Downtime { since, until_ms: 7 });
        let reading = ClockReading { log_term: Some(4), living: None, guess: ShardTime(9), downtime };
        let bodies = [("request", encode(&true)), ("answer", encode(&reading))];
        let named = bodies.map(|(what, body)| (format!("{} {what}", Method::Clock.code()), body));
        assert_golden("golden/format-4/clock.txt", named.into());
    }

    #[test]
    fn prechecked_hold_messages_of_format_4_match_the_golden_file() {
        let awaits = MemoryHoldReply::AwaitsHolds(Decision { allowed: false, results: Vec::new() });
        let bodies = [("request", encode(&(HoldId(5), check().items))), ("awaits holds", encode(&awaits))];
        let named = bodies.map(|(what, body)| (format!("{} {what}", Method::HoldAfterPrecheck.code()), body));
        assert_golden("golden/format-4/wire.txt", named.into());
    }

    #[test]
    fn latency_reports_match_the_golden_file() {
        use crate::cluster::speeds::{LatencyReport, SlowComponent};
        let (sync, round_trip) = (Duration::from_millis(1_300), Duration::from_micros(7));
        let named = [None, Some(SlowComponent::Disk), Some(SlowComponent::Links)].map(|part| {
            let speed = LatencyReport { sync, round_trip, slow: part.map(|part| (part, "why".to_owned())) };
            (format!("{} {part:?}", Method::Speed.code()), encode(&speed))
        });
        assert_golden("golden/format-5/speed.txt", named.into());
    }

    #[test]
    fn gossip_and_relay_messages_match_the_golden_file() {
        use onceward_transport::Hello;

        use crate::cluster::mesh::{gossip::GossipEntry, map::*, relays::*};
        let link = |node, fault| (NodeId(node), LinkLatency { least_ms: 3, most_ms: 400, fault });
        let links = [link(2, None), link(3, Some(LinkFault::Silent)), link(4, Some(LinkFault::OnlyHeartbeats))].into();
        let (node, health) = (NodeId(1), NodeHealth { links, load_ms: 5, is_slow: true, ..NodeHealth::default() });
        let from = Hello {
            version: 5,
            cluster_id: Some(7),
            node,
            generation: Generation(2),
            incarnation: 3,
            introduction: None,
        };
        let bodies = [
            (Method::Gossip, encode(&vec![GossipEntry { node, hops: 2, health }])),
            (Method::Relay, encode(&RelayRequest { to: node, method: 9, body: "body".into() })),
            (Method::Relayed, encode(&RelayedCall { from, introduction: None, method: 9, body: "body".into() })),
        ];
        assert_golden(
            "golden/format-6/mesh.txt",
            bodies.map(|(it, body)| (format!("{} {it:?}", it.code()), body)).into(),
        );
    }

    #[test]
    fn healing_messages_of_format_7_match_the_golden_file() {
        use crate::cluster::healing::{quarantine::QuarantineOrder, witnesses};
        let named = [
            ("question", encode(&witnesses::WitnessRequest { about: NodeId(2), verify_for: Some(3) })),
            ("answer", encode(&witnesses::WitnessResponse { hears_it: true, is_damaged: false, has_verified: true })),
            ("set-aside", encode(&QuarantineOrder { incarnation: 3, is_dry_run: true })),
        ];
        assert_golden("golden/format-7/healing.txt", named.map(|(name, body)| (name.to_owned(), body)).into());
    }

    #[test]
    fn borrowed_check_has_the_same_encoding_as_the_owned_command() {
        for request_id in [None, Some("req-1")] {
            let command = CheckCommand { request_id: request_id.map(str::to_owned), ..check() };
            assert_eq!(encode(&BorrowedCheck { items: &command.items, request_id }), encode(&command));
        }
    }

    #[test]
    fn every_method_is_found_by_its_code() {
        for code in FIRST_METHOD_CODE..FIRST_METHOD_CODE + 27 {
            assert_eq!(Method::from_code(code).map(Method::code), Some(code));
        }
        assert_eq!(Method::from_code(FIRST_METHOD_CODE + 27), None);
    }
}
