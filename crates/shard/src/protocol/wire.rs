//! The messages between nodes besides those of Raft: methods 32–63 of the peer protocol, and the formats of their
//! bodies. Positional MessagePack behind one version byte ([`onceward_core::codec`]); the golden files pin every shape.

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
use onceward_transport::{CallError, Lane, Links, Request};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::protocol::outcome::{NotApplied, Outcome};

/// How long another node may take to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Methods below this one belong to consensus.
pub(crate) const METHODS_FROM: u8 = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    /// Commands for shards that the receiver leads: [`Forward`] → [`Forwarded`].
    Forward,
    /// A query answered behind ReadIndex: [`Query`] → [`Queried`].
    Query,
    /// The receiver's shard clock: nothing, or whether the sender can read a [`Downtime`] → [`ClockReading`].
    Clock,
    /// The receiver's identity and state: nothing → [`Probed`].
    Probe,
    /// A member adopts the receiver into the cluster: [`Adopt`] → nothing.
    Adopt,
    /// The voters and learners of a shard, with their generations: nothing → [`Members`].
    Members,
    /// A check on a shard that the receiver leads: `CheckCommand` → [`WireOutcome`]. Most are answered at once, so they
    /// don't travel with the commands of [`Forward`].
    Check,
    /// Waits until the receiver uses the gates of a revision: `u64` → `bool`.
    Gates,
    /// What the server on one node asks the servers on the others, see [`crate::Node::ask_all`]: bytes → bytes.
    Ask,
    /// A call that is traced: [`Traced`] → what the call in it answers.
    Traced,
    /// Why the receiver is not ready: nothing → `Option<String>`. The release of format 2 refuses it.
    Readiness,
    /// The receiver marks its directory with a format: `Format` → nothing.
    Mark,
    /// From format 3 on, a hold in the memory of a shard's leader: (`HoldId`, `Vec<CheckItem>`) → `HeldAhead`.
    HoldAhead,
    /// From format 3 on, the end of such a hold: (`HoldId`, whether it is spent) → whether there was one.
    SettleAhead,
    /// From format 3 on, what a planner needs to know of the receiver: nothing → `Report`.
    Report,
    /// From format 3 on, the receiver hands a shard to a node: `NodeId` → nothing.
    HandOver,
    /// From format 3 on, a step of reading a shard for a backup: `ExportCall` → `Exported`.
    Export,
    /// From format 4 on, the same as `HoldAhead` for a check that has found room on all its shards.
    HoldAfterLook,
    /// Nothing → the receiver's `CommonSettings`. Releases up to format 3 refuse this and the next one.
    CommonSettings,
    /// The notices that only the receiver knows, such as its stalled moves: nothing → `Vec<String>`.
    Notices,
    /// The sender's `Speed` → the receiver's. Releases up to format 4 refuse it.
    Speed,
    /// Any bytes → nothing. Releases up to format 5 refuse this and the next three.
    Ping,
    /// The nodes that the sender can't ask → `Vec<Rumour>`.
    Gossip,
    /// A call for a third node: `Relay` → what that node answers, or `None` if that is unknown.
    Relay,
    /// A call of a third node: `Relayed` → what the call in it answers.
    Relayed,
    /// From format 7 on, what the receiver knows that bears on a node's healing: `Question` → `Answer`.
    Witness,
    /// From format 7 on, the receiver gives its damaged directory up: `SetAside` → nothing.
    SetAside,
}

impl Method {
    pub(crate) const fn code(self) -> u8 {
        METHODS_FROM + self as u8
    }

    pub(crate) fn from_code(code: u8) -> Option<Method> {
        const ALL: [Method; 27] = [
            Method::Forward,
            Method::Query,
            Method::Clock,
            Method::Probe,
            Method::Adopt,
            Method::Members,
            Method::Check,
            Method::Gates,
            Method::Ask,
            Method::Traced,
            Method::Readiness,
            Method::Mark,
            Method::HoldAhead,
            Method::SettleAhead,
            Method::Report,
            Method::HandOver,
            Method::Export,
            Method::HoldAfterLook,
            Method::CommonSettings,
            Method::Notices,
            Method::Speed,
            Method::Ping,
            Method::Gossip,
            Method::Relay,
            Method::Relayed,
            Method::Witness,
            Method::SetAside,
        ];
        ALL.into_iter().find(|method| method.code() == code)
    }
}

/// A call and the span that it is a part of. So the receiver's spans belong to the same trace.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Traced {
    pub parent: TraceContext,
    pub method: u8,
    pub body: bytes::Bytes,
}

impl Traced {
    /// Makes a request a part of this span, if it is traced.
    pub(crate) fn wrap(span: &Span, request: Request) -> Request {
        let Some(parent) = span.context() else { return request };
        let body = encode(&Traced { parent, method: request.method, body: request.body });
        Request { method: Method::Traced.code(), body, ..request }
    }
}

/// A batch of commands, each with the time that is left until its deadline.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Forward {
    pub items: Vec<ForwardItem>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardItem {
    pub shard: ShardId,
    pub remaining_ms: u32,
    pub command: Command,
}

/// The outcomes of some of the items, each with its index in the request. An answer comes in several parts until every
/// item is answered.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Forwarded {
    pub outcomes: Vec<(u16, WireOutcome)>,
}

/// [`Outcome`] between nodes.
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

impl From<Outcome<Reply>> for WireOutcome {
    fn from(outcome: Outcome<Reply>) -> Self {
        match outcome {
            Outcome::Applied(reply) => WireOutcome::Applied(reply),
            Outcome::NotApplied(NotApplied::NotLeader { hint }) => WireOutcome::NotLeader { hint },
            // Only the sender's router refuses a command for its format, and only a query is unreadable.
            Outcome::NotApplied(NotApplied::NoQuorum | NotApplied::NeedsUpgrade { .. } | NotApplied::Unreadable) => {
                WireOutcome::NoQuorum
            }
            Outcome::NotApplied(NotApplied::Overloaded) => WireOutcome::Overloaded,
            Outcome::NotApplied(NotApplied::DeadlinePassed) => WireOutcome::DeadlinePassed,
            Outcome::NotApplied(NotApplied::DiskLow) => WireOutcome::DiskLow,
            Outcome::Unknown => WireOutcome::Unknown,
        }
    }
}

impl From<WireOutcome> for Outcome<Reply> {
    fn from(outcome: WireOutcome) -> Self {
        match outcome {
            WireOutcome::Applied(reply) => Outcome::Applied(reply),
            WireOutcome::NotLeader { hint } => Outcome::NotApplied(NotApplied::NotLeader { hint }),
            WireOutcome::NoQuorum => Outcome::NotApplied(NotApplied::NoQuorum),
            WireOutcome::Overloaded => Outcome::NotApplied(NotApplied::Overloaded),
            WireOutcome::DeadlinePassed => Outcome::NotApplied(NotApplied::DeadlinePassed),
            WireOutcome::DiskLow => Outcome::NotApplied(NotApplied::DiskLow),
            WireOutcome::Unknown => Outcome::Unknown,
        }
    }
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueryRequest {
    pub query: Query,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Queried {
    Answer(Box<Answer>),
    NotLeader { hint: Option<NodeId> },
    NoQuorum,
}

/// A replica's shard clock: `living` if it has received an entry since its process started. `guess` is estimated from
/// what it stored and its wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockReading {
    /// The term of the last entry that the clocks are based on.
    pub log_term: Option<u64>,
    pub living: Option<ShardTime>,
    pub guess: ShardTime,
    /// Older releases can't read this field, so it is sent only on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downtime: Option<Downtime>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probed {
    pub wall_ms: u64,
    pub incarnation: u128,
    /// `None` while the node stands by with an empty directory.
    pub cluster_id: Option<u128>,
    pub http_address: String,
    pub peer_address: String,
    /// Its disk is nearly full, so it should not lead.
    #[serde(default)]
    pub disk_is_low: bool,
}

impl Probed {
    /// The manifest entry of the node that sent this.
    pub(crate) fn entry(&self, id: NodeId, generation: Generation) -> NodeEntry {
        NodeEntry {
            id,
            generation,
            incarnation: self.incarnation,
            http_address: self.http_address.clone(),
            peer_address: self.peer_address.clone(),
        }
    }
}

/// The manifest. It contains the receiver, with the generation that it gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Adopt {
    pub manifest: Manifest,
    /// `None` while the cluster is as it was founded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<Layout>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Members {
    pub led_here: bool,
    /// Packed [`onceward_core::cluster::MemberId`]s.
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
}

pub(crate) fn encode<T: Serialize>(value: &T) -> bytes::Bytes {
    codec::encode(value)
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    codec::decode(body).map_err(|error| format!("malformed body: {error}"))
}

/// Asks a node for its identity and state; `None` if it doesn't answer.
pub(crate) async fn probe(links: &dyn Links, node: NodeId) -> Option<Probed> {
    ask(links, node, Method::Probe).await
}

/// Makes a call that has no body; `None` if the node doesn't answer it.
pub(crate) async fn ask<T: DeserializeOwned>(links: &dyn Links, node: NodeId, method: Method) -> Option<T> {
    decode(&call(links, node, method).await.ok()?).ok()
}

pub(crate) async fn call(links: &dyn Links, node: NodeId, method: Method) -> Result<bytes::Bytes, CallError> {
    call_with(links, node, method, bytes::Bytes::new()).await
}

pub(crate) async fn call_with(
    links: &dyn Links,
    node: NodeId,
    method: Method,
    body: bytes::Bytes,
) -> Result<bytes::Bytes, CallError> {
    let request =
        Request { lane: Lane::Control, method: method.code(), shard: ShardId::SYSTEM, body, timeout: PROBE_TIMEOUT };
    links.call(node, request).await
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use onceward_core::limits::{CheckCommand, CheckItem, Decision, HeldAhead, HoldId, ItemResult};

    use super::*;
    use crate::routing::forward::Check;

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

    /// One body of each shape, by method code.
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
        let probed = Probed {
            wall_ms: 1,
            incarnation: 2,
            cluster_id: Some(3),
            http_address: "h:1".to_owned(),
            peer_address: "p:1".to_owned(),
            disk_is_low: false,
        };
        let parent = TraceContext { trace_id: 7, span_id: 9 };
        let traced = Traced { parent, method: Method::Check.code(), body: encode(&check()) };
        vec![
            (name(Method::Forward, "request"), encode(&Forward { items })),
            (name(Method::Forward, "answer"), encode(&Forwarded { outcomes: (0..).zip(outcomes).collect() })),
            (name(Method::Query, "request"), encode(&QueryRequest { query: Query::Policy { name: "api".to_owned() } })),
            (name(Method::Query, "answer"), encode(&Queried::Answer(Box::new(Answer::SyncedRevision(5))))),
            (name(Method::Query, "not leader"), encode(&Queried::NotLeader { hint: None })),
            (name(Method::Query, "no quorum"), encode(&Queried::NoQuorum)),
            (
                name(Method::Clock, "answer"),
                encode(&ClockReading { log_term: Some(4), living: None, guess: ShardTime(9), downtime: None }),
            ),
            (name(Method::Probe, "answer"), encode(&probed)),
            (name(Method::Adopt, "request"), encode(&Adopt { manifest: manifest(), layout: None })),
            (
                name(Method::Members, "answer"),
                encode(&Members { led_here: true, voters: vec![1, 65538], learners: vec![] }),
            ),
            (name(Method::Check, "request"), encode(&check())),
            (name(Method::Check, "answer"), encode(&WireOutcome::Applied(Reply::Expire { removed: 1 }))),
            (name(Method::Gates, "request"), encode(&7_u64)),
            (name(Method::Gates, "answer"), encode(&true)),
            (name(Method::Traced, "request"), encode(&traced)),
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
    fn bodies_on_the_wire_are_as_the_golden_file_has_them() {
        assert_golden("golden/wire.txt", bodies());
    }

    #[test]
    fn format_3_adds_holds_in_memory() {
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
        let held = HeldAhead::Held { taken: vec![result(18)], untaken: vec![result(19)] };
        let denied = Decision { allowed: false, results: vec![ItemResult { allowed: false, ..result(0) }] };
        let bodies = [
            (Method::HoldAhead, "request", encode(&(HoldId(5), check().items))),
            (Method::HoldAhead, "held", encode(&held)),
            (Method::HoldAhead, "denied", encode(&HeldAhead::Denied(denied))),
            (Method::HoldAhead, "ask the log", encode(&HeldAhead::AskTheLog)),
            (Method::SettleAhead, "request", encode(&(HoldId(5), true))),
            (Method::SettleAhead, "answer", encode(&true)),
        ];
        let named = bodies.map(|(method, what, body)| (format!("{} {what}", method.code()), body));
        assert_golden("golden/format-3/wire.txt", named.into());
    }

    #[test]
    fn format_3_adds_exports() {
        use crate::services::export::{ExportCall, Exported};
        let bodies = [
            ("begin", encode(&ExportCall::Begin { id: 7, bytes_per_s: 1 << 20 })),
            ("next", encode(&ExportCall::Next { id: 7 })),
            ("end", encode(&ExportCall::End { id: 7 })),
            ("begun", encode(&Exported::Begun { term: 2, index: 300 })),
            ("piece", encode(&Exported::Piece("rows".into()))),
            ("ended", encode(&Exported::Ended)),
        ];
        let named = bodies.map(|(what, body)| (format!("{} {what}", Method::Export.code()), body));
        assert_golden("golden/format-3/export.txt", named.into());
    }

    #[test]
    fn a_reading_of_the_clock_has_a_downtime_on_request() {
        let since = onceward_core::time::ClockPair { stamp: ShardTime(5), wall_ms: 6 };
        let downtime = Some(Downtime { since, until_ms: 7 });
        let reading = ClockReading { log_term: Some(4), living: None, guess: ShardTime(9), downtime };
        let bodies = [("request", encode(&true)), ("answer", encode(&reading))];
        let named = bodies.map(|(what, body)| (format!("{} {what}", Method::Clock.code()), body));
        assert_golden("golden/format-4/clock.txt", named.into());
    }

    #[test]
    fn format_4_adds_holds_after_a_look() {
        let awaits = HeldAhead::AwaitsHolds(Decision { allowed: false, results: Vec::new() });
        let bodies = [("request", encode(&(HoldId(5), check().items))), ("awaits holds", encode(&awaits))];
        let named = bodies.map(|(what, body)| (format!("{} {what}", Method::HoldAfterLook.code()), body));
        assert_golden("golden/format-4/wire.txt", named.into());
    }

    #[test]
    fn nodes_tell_each_other_their_speeds() {
        use crate::cluster::speeds::{Part, Speed};
        let (sync, round_trip) = (Duration::from_millis(1_300), Duration::from_micros(7));
        let named = [None, Some(Part::Disk), Some(Part::Links)].map(|part| {
            let speed = Speed { sync, round_trip, slow: part.map(|part| (part, "why".to_owned())) };
            (format!("{} {part:?}", Method::Speed.code()), encode(&speed))
        });
        assert_golden("golden/format-5/speed.txt", named.into());
    }

    #[test]
    fn nodes_gossip_and_relay() {
        use onceward_transport::Hello;

        use crate::cluster::mesh::{detours::*, gossip::Rumour, map::*};
        let link = |node, fault| (NodeId(node), Link { least_ms: 3, most_ms: 400, fault });
        let links = [link(2, None), link(3, Some(LinkFault::Silent)), link(4, Some(LinkFault::OnlyHeartbeats))].into();
        let (node, health) = (NodeId(1), Health { links, load_ms: 5, is_slow: true, ..Health::default() });
        let from = Hello {
            version: 5,
            cluster_id: Some(7),
            node,
            generation: Generation(2),
            incarnation: 3,
            introduction: None,
        };
        let bodies = [
            (Method::Gossip, encode(&vec![Rumour { node, hops: 2, health }])),
            (Method::Relay, encode(&Relay { to: node, method: 9, body: "body".into() })),
            (Method::Relayed, encode(&Relayed { from, introduction: None, method: 9, body: "body".into() })),
        ];
        assert_golden(
            "golden/format-6/mesh.txt",
            bodies.map(|(it, body)| (format!("{} {it:?}", it.code()), body)).into(),
        );
    }

    #[test]
    fn format_7_adds_healing() {
        use crate::cluster::healing::{setting_aside::SetAside, witnesses};
        let named = [
            ("question", encode(&witnesses::Question { about: NodeId(2), verify_for: Some(3) })),
            ("answer", encode(&witnesses::Answer { hears_it: true, is_damaged: false, has_verified: true })),
            ("set-aside", encode(&SetAside { incarnation: 3, is_dry_run: true })),
        ];
        assert_golden("golden/format-7/healing.txt", named.map(|(name, body)| (name.to_owned(), body)).into());
    }

    #[test]
    fn a_borrowed_check_is_encoded_as_its_command() {
        for request_id in [None, Some("req-1")] {
            let command = CheckCommand { request_id: request_id.map(str::to_owned), ..check() };
            assert_eq!(encode(&Check { items: &command.items, request_id }), encode(&command));
        }
    }

    #[test]
    fn every_method_is_found_by_its_code() {
        for code in METHODS_FROM..METHODS_FROM + 27 {
            assert_eq!(Method::from_code(code).map(Method::code), Some(code));
        }
        assert_eq!(Method::from_code(METHODS_FROM + 27), None);
    }
}
