//! Golden files: the bytes of every command, reply, row and key, as other nodes and later versions will read them.
//!
//! The files of a released format never change. Those of the unreleased format have a directory of their own, and
//! `ONCEWARD_WRITE_GOLDEN=1` makes the tests rewrite them.

mod ahead;
mod backlogs;
mod bans;
mod billing;
mod blocked_queues;
mod edits;
mod endpoint_options;
mod formats;
mod healing;
mod held_keys;
mod histories;
mod inboxes;
mod ledger;
mod logins;
mod message_batches;
mod payloads;
mod plans;
mod postponements;
mod responses;
mod retired_attempts;
mod skips;
mod visitors;
mod webhooks;

use std::{fmt::Debug, fmt::Write, fs, path::Path};

use bytes::Bytes;
use onceward_core::{
    cluster::*,
    codec::{self, keys},
    command::*,
    idempotency::*,
    limits::*,
    query::{Answer, Query},
    replay::{EndLegacyHold, EndLegacyHoldReply, LegacyHold},
    system::*,
    time::ShardTime,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::kit::{
    Shard, decision, denying,
    idempotency::{LEASE_US, TTL_US, account, given, key},
    items_of, sliding_window, token_bucket,
};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn bytes_of_hex(hex: &str) -> Bytes {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Compares `lines` with a golden file, whose lines have the form `name hex`.
pub(crate) fn assert_golden(file: &str, lines: &[(String, Bytes)]) {
    let text = lines.iter().fold(String::new(), |mut text, (name, bytes)| {
        writeln!(text, "{name} {}", hex(bytes)).unwrap();
        text
    });
    let path = Path::new("tests/golden").join(file);
    if std::env::var_os("ONCEWARD_WRITE_GOLDEN").is_some() {
        fs::write(&path, &text).unwrap();
    }
    let golden = fs::read_to_string(&path).expect("a golden file");
    for (line, golden) in text.lines().zip(golden.lines()) {
        assert_eq!(line, golden, "in {file}");
    }
    assert_eq!(text.lines().count(), golden.lines().count(), "lines of {file}");
}

/// Encodes `value`, and asserts that the bytes decode to the same value.
pub(crate) fn bytes_of<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) -> Bytes {
    let bytes = codec::encode(value);
    assert_eq!(codec::decode::<T>(&bytes).as_ref(), Ok(value));
    bytes
}

fn policy() -> Policy {
    let mut spec = denying(token_bucket("5000/15min", 10), "bad");
    spec.exempt = Exemptions::from(vec!["internal-*".into(), "health".into()]);
    spec.overrides.insert("big".into(), Override::Limit { rate: "7/ms".parse().unwrap(), burst: 1_000 });
    Policy {
        name: PolicyName::parse("api").unwrap(),
        revision: 7,
        created_revision: 3,
        spec,
        placement: Default::default(),
    }
}

fn result() -> ItemResult {
    ItemResult {
        allowed: true,
        exempt: false,
        limit: 20,
        remaining: 19,
        retry_after_us: Some(0),
        reset_after_us: 500_000,
        window_us: 10_000_000,
        ..ItemResult::default()
    }
}

fn entry() -> NodeEntry {
    NodeEntry {
        id: NodeId(2),
        generation: Generation(3),
        incarnation: u128::MAX - 1,
        http_address: "127.0.0.1:4002".into(),
        peer_address: "127.0.0.1:4102".into(),
    }
}

fn commands() -> Vec<Command> {
    let request_id = Some("req-1".to_owned());
    let items = items_of(&[("api", "key_123", 1), ("api", "ü", 1_000_000_000_000)]);
    let name = PolicyName::parse("api").unwrap();
    let check = |request_id| Command::Check(CheckCommand { items: items.clone(), request_id });
    let changes = vec![
        PolicyChange { name: "gone".into(), revision: 6, policy: None, restorable: Vec::new() },
        PolicyChange { name: "api".into(), revision: 7, policy: Some(policy()), restorable: Vec::new() },
    ];
    let mut commands = vec![check(request_id.clone()), check(None)];
    commands.extend([
        Command::LegacyHold(LegacyHold { id: HoldId(5), attempt: 1 << 100, items, request_id, lease_us: 2_000_000 }),
        Command::EndLegacyHold(EndLegacyHold { id: HoldId(5), attempt: 1 << 100, spent: true }),
        Command::Refund(RefundCommand {
            policy: "api".into(),
            key: "k".into(),
            cost: 1,
            request_id: "r".into(),
            by_tenant: false,
        }),
        Command::Reset(ResetCommand { policy: "api".into(), key: "k".into(), only_rates: false }),
        Command::CopyPolicies(CopyPolicies { from: 5, to: 7, changes }),
        Command::Expire { up_to: ShardTime(u64::MAX), limit: 1_000 },
    ]);
    let sliding = sliding_window("100/365d");
    commands.extend(
        [
            SystemCommand::PutPolicy { name: name.clone(), spec: sliding },
            SystemCommand::DeletePolicy { name },
            SystemCommand::ForgetDeletedPolicies { through: 7 },
            SystemCommand::RecordManifest {
                manifest: Manifest { cluster_id: 1, data_shards: 8, nodes: vec![entry()], format: Default::default() },
            },
            SystemCommand::BeginReplace { node: NodeId(2) },
            SystemCommand::AdmitReplacement { entry: entry() },
            SystemCommand::FinishReplace { node: NodeId(2), generation: Generation(3) },
        ]
        .map(Command::System),
    );
    commands.push(Command::GiveBack(GiveBackCommand { policy: "=5/min".into(), key: "k".into(), cost: 1 }));
    commands
}

fn replies() -> Vec<Reply> {
    let decision = Decision {
        allowed: false,
        results: vec![result(), ItemResult { allowed: false, retry_after_us: None, ..result() }],
    };
    let (policy_name, key) = ("api".to_owned(), "k".to_owned());
    let refusals = [
        LimitRefusal::PolicyNotFound { policy: policy_name.clone() },
        LimitRefusal::CostExceedsBurst { policy: policy_name.clone(), key: key.clone(), cost: 9, burst: 5 },
        LimitRefusal::RequestIdReused { policy: policy_name.clone(), key, admitted_cost: 2 },
    ];
    let record = |replace| NodeRecord::new(entry(), replace);
    let mut replies = vec![Reply::Check(CheckReply::Decided(decision.clone()))];
    replies.extend(refusals.clone().map(|refusal| Reply::Check(CheckReply::Refused(refusal))));
    replies.extend([
        Reply::Hold(HoldReply::Decided(decision.clone())),
        Reply::Hold(HoldReply::Refused(refusals[0].clone())),
        Reply::Hold(HoldReply::Aborted),
        Reply::EndLegacyHold(EndLegacyHoldReply { settled: true }),
        Reply::Refund(RefundReply::Refunded { credited: 1, limit: 20, remaining: 20 }),
        Reply::Refund(RefundReply::PolicyNotFound { policy: policy_name.clone() }),
        Reply::Refund(RefundReply::Forgotten),
        Reply::Refund(RefundReply::CostMismatch { admitted_cost: 2 }),
        Reply::Reset(ResetReply::Done),
        Reply::Reset(ResetReply::PolicyNotFound { policy: policy_name }),
        Reply::CopyPolicies { synced_revision: 7 },
        Reply::Expire { removed: 3 },
        Reply::System(SystemReply::Policy(PolicyReply::Stored { policy: policy(), created: true })),
        Reply::System(SystemReply::Policy(PolicyReply::Deleted { revision: 8 })),
        Reply::System(SystemReply::Policy(PolicyReply::NotFound)),
        Reply::System(SystemReply::Policy(PolicyReply::LimitReached { what: "policies".into(), max: 1_000 })),
        Reply::System(SystemReply::Node(NodeReply::Recorded(record(ReplaceState::No)))),
        Reply::System(SystemReply::Node(NodeReply::NotAwaited(record(ReplaceState::Awaited)))),
        Reply::System(SystemReply::Node(NodeReply::NotAwaited(record(ReplaceState::Filling)))),
        Reply::System(SystemReply::Node(NodeReply::NotFound)),
        Reply::System(SystemReply::Done),
        Reply::Misrouted,
        Reply::Check(CheckReply::AwaitsHolds(decision.clone())),
        Reply::Hold(HoldReply::AwaitsHolds(decision)),
    ]);
    replies
}

fn one_header(name: &str, value: &str) -> (String, HeaderValues) {
    (name.to_owned(), HeaderValues::One(value.to_owned()))
}

fn text_response() -> Response {
    let cookies = HeaderValues::Many(vec!["a=1".into(), "b=ü".into()]);
    let headers = vec![one_header("content-type", "text/plain"), ("Set-Cookie".to_owned(), cookies)];
    Response { status: 201, headers, body: Body::Text("{\"id\": \"ü\"}".into()) }
}

fn binary_response() -> Response {
    Response { status: 502, headers: vec![], body: Body::Binary(Bytes::from_static(b"\xff\0\xfe")) }
}

fn idempotency_commands() -> Vec<Command> {
    let (account, key) = (account("acme"), key("8e03978e-40d5"));
    let begin = BeginCommand {
        account: account.clone(),
        key: key.clone(),
        fingerprint: "sha-256:9f86d081".into(),
        ttl_us: TTL_US,
        lease_us: LEASE_US,
        on_lease_expiry: OnLeaseExpiry::Takeover,
        attempt: given("attempt-1"),
        wall_ms: 1_700_000_000_000,
        request: None,
    };
    let (on_lease_expiry, attempt) = (OnLeaseExpiry::Hold, AttemptId::Random(1 << 100));
    let held = BeginCommand { on_lease_expiry, attempt, ..begin.clone() };
    let complete = |response: Response| {
        let (account, key, token, wall_ms) = (account.clone(), key.clone(), 4_711, 1_700_000_000_001);
        Command::Complete(CompleteCommand {
            account,
            key,
            token,
            response: response.into(),
            wall_ms,
            publishing: Default::default(),
            trace: None,
        })
    };
    let (lease_us, wall_ms) = (LEASE_US, 1_700_000_000_001);
    vec![
        Command::Begin(begin),
        Command::Begin(held),
        complete(text_response()),
        complete(binary_response()),
        Command::Abandon(AbandonCommand { account: account.clone(), key: key.clone(), token: 4_711, retires: false }),
        Command::Extend(ExtendCommand { account: account.clone(), key: key.clone(), token: 4_711, lease_us, wall_ms }),
        Command::DeleteRecord(DeleteRecordCommand { account, key, only_indeterminate: false }),
    ]
}

fn idempotency_replies() -> Vec<Reply> {
    let lease = Lease { expires_wall_ms: 1_700_000_030_000, remaining_us: LEASE_US };
    let (completed_wall_ms, expires_wall_ms) = (1_700_000_000_001, 1_700_086_400_001);
    vec![
        Reply::Begin(BeginReply::Started { token: 4_711, lease }),
        Reply::Begin(BeginReply::InProgress { token: 4_711, lease_remaining_us: LEASE_US }),
        Reply::Begin(BeginReply::Completed),
        Reply::Begin(BeginReply::Indeterminate),
        Reply::Begin(BeginReply::FingerprintMismatch),
        Reply::Complete(CompleteReply::Completed { completed_wall_ms, expires_wall_ms, messages: Vec::new() }),
        Reply::Complete(CompleteReply::Fenced),
        Reply::Complete(CompleteReply::AlreadyCompleted),
        Reply::Abandon(AbandonReply::Abandoned),
        Reply::Abandon(AbandonReply::Fenced),
        Reply::Abandon(AbandonReply::AlreadyCompleted),
        Reply::Extend(ExtendReply::Extended(lease)),
        Reply::Extend(ExtendReply::Fenced),
        Reply::Extend(ExtendReply::AlreadyCompleted),
        Reply::DeleteRecord(DeleteRecordReply::Deleted),
        Reply::DeleteRecord(DeleteRecordReply::NotFound),
    ]
}

fn settling() -> (Command, [Reply; 4]) {
    let (account, key) = (Account::parse("acme").unwrap(), Key::parse("k").unwrap());
    let (completed_wall_ms, expires_wall_ms) = (1_700_000_000_001, 1_700_086_400_001);
    let (response, wall_ms) = (text_response(), completed_wall_ms);
    let replies = [
        SettleRecordReply::Completed { completed_wall_ms, expires_wall_ms, messages: Vec::new() },
        SettleRecordReply::InProgress { lease_remaining_us: LEASE_US },
        SettleRecordReply::AlreadyCompleted,
        SettleRecordReply::NotFound,
    ];
    let settle = SettleRecordCommand { account, key, response, wall_ms, publishing: Default::default() };
    (Command::SettleRecord(settle), replies.map(Reply::SettleRecord))
}

#[test]
fn log_entries_and_replies_match_the_golden_file() {
    let batch = EntryBatch { stamp: ShardTime(1 << 40), commands: commands(), term: 7 };
    let mut lines = vec![("EntryBatch".to_owned(), bytes_of(&batch))];
    let numbered = |what: &str, n: usize, bytes| (format!("{what}-{n:02}"), bytes);
    lines.extend(batch.commands.iter().enumerate().map(|(n, command)| numbered("Command", n, bytes_of(command))));
    lines.extend(replies().iter().enumerate().map(|(n, reply)| numbered("Reply", n, bytes_of(reply))));
    // Newer cases are appended, so that no line of the golden file moves.
    let (commands, replies) = (idempotency_commands(), idempotency_replies());
    let (first_command, first_reply) = (batch.commands.len(), self::replies().len());
    lines.extend(commands.iter().zip(first_command..).map(|(command, n)| numbered("Command", n, bytes_of(command))));
    lines.extend(replies.iter().zip(first_reply..).map(|(reply, n)| numbered("Reply", n, bytes_of(reply))));
    let (first_command, first_reply) = (first_command + commands.len(), first_reply + replies.len());
    let (commands, replies) = (webhooks::commands(), webhooks::replies());
    lines.extend(commands.iter().zip(first_command..).map(|(command, n)| numbered("Command", n, bytes_of(command))));
    lines.extend(replies.iter().zip(first_reply..).map(|(reply, n)| numbered("Reply", n, bytes_of(reply))));
    let (first_command, first_reply) = (first_command + commands.len(), first_reply + replies.len());
    let (command, replies) = settling();
    lines.push(numbered("Command", first_command, bytes_of(&command)));
    lines.extend(replies.iter().zip(first_reply..).map(|(reply, n)| numbered("Reply", n, bytes_of(reply))));
    lines.push(numbered("Command", first_command + 1, bytes_of(&Command::RunBackgroundBatch)));
    lines.push(numbered("Reply", first_reply + replies.len(), bytes_of(&Reply::RunBackgroundBatch)));
    assert_golden("log.hex", &lines);
}

#[test]
fn queries_and_answers_match_the_golden_file() {
    let change = PolicyChange { name: "api".into(), revision: 7, policy: Some(policy()), restorable: Vec::new() };
    let queries = [
        Query::Policy { name: "api".into() },
        Query::Policies { after: Some("a".into()), limit: 100 },
        Query::PolicyChanges { since: 5, bytes_max: 65_536 },
        Query::SyncedRevision,
        Query::Nodes,
        Query::Clock,
    ];
    let answers = [
        Answer::Policy(Some(policy())),
        Answer::Policies { policies: vec![policy()], more: true },
        Answer::PolicyChanges { from: 5, to: 7, changes: vec![change], head: 9 },
        Answer::SyncedRevision(7),
        Answer::Nodes(vec![NodeRecord::new(entry(), ReplaceState::No)]),
        Answer::Clock { clock: ShardTime(3), next_due: None },
        Answer::Misrouted,
    ];
    let mut lines = Vec::new();
    lines.extend(queries.iter().enumerate().map(|(n, query)| (format!("Query-{n}"), bytes_of(query))));
    lines.extend(answers.iter().enumerate().map(|(n, answer)| (format!("Answer-{n}"), bytes_of(answer))));

    let (account, key) = (account("acme"), key("8e03978e-40d5"));
    let after = Some(key.clone());
    let later = [
        Query::Record { account: account.clone(), key: key.clone() },
        Query::Replay {
            account: account.clone(),
            key: key.clone(),
            fingerprint: "sha-256:9f86d081".into(),
            bytes_max: None,
        },
        Query::HasAttemptEnded { account: account.clone(), key: key.clone(), token: 4_711 },
        Query::Records { account: account.clone(), state: None, after: None, limit: 50 },
        Query::Records { account: account.clone(), state: Some(RecordState::Indeterminate), after, limit: 250 },
    ];
    let summary = |state, at: Option<u64>| RecordSummary {
        key: key.clone(),
        state,
        created_wall_ms: 1_700_000_000_000,
        lease_expires_wall_ms: at.is_none().then_some(1_700_000_030_000),
        completed_wall_ms: at,
        expires_wall_ms: at.map(|at| at + 86_400_000),
        request: None,
    };
    let view = |state, response: Option<Response>| {
        let RecordSummary { created_wall_ms, lease_expires_wall_ms, completed_wall_ms, expires_wall_ms, .. } =
            summary(state, response.is_some().then_some(1_700_000_000_001));
        RecordView { state, created_wall_ms, lease_expires_wall_ms, completed_wall_ms, expires_wall_ms, response }
    };
    let replay = Replay { response: binary_response(), completed_wall_ms: 1_700_000_000_001 };
    let records =
        vec![summary(RecordState::InProgress, None), summary(RecordState::Completed, Some(1_700_000_000_001))];
    let later_answers = [
        Answer::Record(None),
        Answer::Record(Some(view(RecordState::InProgress, None))),
        Answer::Record(Some(view(RecordState::Indeterminate, None))),
        Answer::Record(Some(view(RecordState::Completed, Some(text_response())))),
        Answer::Replay(None),
        Answer::Replay(Some(replay)),
        Answer::HasAttemptEnded(true),
        Answer::Records(RecordPage { records, next: Some(key.clone()) }),
        Answer::Records(RecordPage { records: vec![], next: None }),
    ];
    let (first_query, first_answer) = (queries.len(), answers.len());
    lines.extend(later.iter().zip(first_query..).map(|(query, n)| (format!("Query-{n}"), bytes_of(query))));
    lines.extend(later_answers.iter().zip(first_answer..).map(|(answer, n)| (format!("Answer-{n}"), bytes_of(answer))));
    let (first_query, first_answer) = (first_query + later.len(), first_answer + later_answers.len());
    let (later, later_answers) = (webhooks::queries(), webhooks::answers());
    lines.extend(later.iter().zip(first_query..).map(|(query, n)| (format!("Query-{n}"), bytes_of(query))));
    lines.extend(later_answers.iter().zip(first_answer..).map(|(answer, n)| (format!("Answer-{n}"), bytes_of(answer))));
    let peek = PeekQuery { items: items_of(&[("api", "k", 0)]), request_id: Some("r".into()), hold: Some(HoldId(5)) };
    lines.push(("Query-peek".to_owned(), bytes_of(&Query::Peek(peek))));
    let peeked = CheckReply::Decided(Decision { allowed: true, results: vec![result()] });
    lines.push(("Answer-peek".to_owned(), bytes_of(&Answer::Peek(peeked))));
    lines.push(("Query-unsettled".to_owned(), bytes_of(&Query::Unsettled { limit: 100 })));
    let unsettled = vec![UnsettledRecord { account, record: summary(RecordState::Indeterminate, None) }];
    lines.push(("Answer-unsettled".to_owned(), bytes_of(&Answer::Unsettled(unsettled))));
    assert_golden("queries.hex", &lines);
}

#[test]
fn row_keys_of_all_tables_match_the_golden_file() {
    let lines = [
        ("clock", keys::CLOCK.clone()),
        ("synced_revision", keys::SYNCED_REVISION.clone()),
        ("policy_chain", keys::policy_chain("api")),
        ("bucket", keys::bucket("api", "key_123")),
        ("admitted_id", keys::admitted_request_id("api", "key_123", "req-1")),
        ("hold", keys::legacy_hold(HoldId(5))),
        ("policy_totals", keys::POLICY_TOTALS.clone()),
        ("policy", keys::policy("api")),
        ("revision", keys::revision(7)),
        ("manifest", keys::MANIFEST.clone()),
        ("node", keys::node(NodeId(2))),
        ("due", keys::expiry_entry(ShardTime(1 << 40), &keys::legacy_hold(HoldId(5)))),
        ("record", keys::record("acme", "8e03978e-40d5")),
        ("records_of", keys::records_prefix("acme")),
        ("tokens", keys::TOKENS.clone()),
        ("indeterminate", keys::indeterminate_index(&keys::record("acme", "8e03978e-40d5"))),
    ];
    let lines: Vec<_> = lines.into_iter().chain(webhooks::keys()).map(|(name, key)| (name.to_owned(), key)).collect();
    assert_golden("keys.hex", &lines);
}

/// Compares the key and value of every row of `shard` with a golden file.
fn assert_rows(file: &str, shard: &Shard) {
    let tables = [("state", &shard.rows.state), ("expiry", &shard.rows.expiry)];
    let mut lines = Vec::new();
    for (table, rows) in tables {
        lines.extend(rows.iter().map(|(key, value)| (format!("{table} {}", hex(key)), value.clone())));
    }
    assert_golden(file, &lines);
}

#[test]
fn data_shard_rows_match_the_golden_file() {
    let mut shard = Shard::data();
    shard.policy("api", policy().spec);
    shard.policy("window", sliding_window("100/h"));
    for burst in 11..16 {
        shard.policy("api", denying(token_bucket("5000/15min", burst), "bad"));
    }
    shard.checks(&[("api", "tokens", 3), ("window", "counts", 5)]);
    shard.check_with_id(2, "refunded");
    shard.refund(1, "refunded");
    shard.hold_with_id(1, 10, &[("api", "held", 4), ("window", "held", 4)], 5_000_000, Some("id"));
    shard.hold(2, 20, &[("api", "settled", 4)], 5_000_000);
    shard.settle(2, 20, true);
    shard.settle(3, 30, false);
    for attempt in [40, 41] {
        shard.hold(4, attempt, &[("api", "shared", 4)], 5_000_000);
    }
    shard.reset();
    shard.now += 300_000_000;
    shard.checks(&[("window", "counts", 7)]);
    assert_rows("data_shard_rows.hex", &shard);
}

#[test]
fn hold_stored_before_holds_were_shared_decodes_with_one_attempt() {
    let mut shard = Shard::with("5000/15min", 15);
    shard.policy("window", sliding_window("100/h"));
    shard.hold_with_id(1, 10, &[("api", "held", 4), ("window", "held", 4)], 5_000_000, Some("id"));
    let (row, bytes) = include_str!("../../golden/before_shared_holds.hex").trim_end().rsplit_once(' ').unwrap();
    let (row, bytes) = (bytes_of_hex(row.strip_prefix("state ").unwrap()), bytes_of_hex(bytes));
    let newer = shard.rows.state.insert(row, bytes.clone()).expect("the same row");
    assert_eq!(newer.len(), bytes.len() + 2, "two empty lists have come behind");
    assert!(shard.settle(1, 10, false).settled);
    let left = shard.checks(&[("api", "held", 15), ("window", "held", 100)]);
    assert!(left.allowed, "all of it went back: {left:?}");
}

#[test]
fn bucket_stored_before_advances_existed_decodes_without_an_advance() {
    let mut shard = Shard::with("5000/15min", 15);
    let (row, bytes) = include_str!("../../golden/before_advances.hex").trim_end().rsplit_once(' ').unwrap();
    let row = bytes_of_hex(row.strip_prefix("state ").unwrap());
    assert_eq!(row, keys::bucket("api", "tokens"));
    shard.rows.state.insert(row, bytes_of_hex(bytes));
    let peeked = shard.check_as(CheckMode::Peek, &[("api", "tokens", 0)], None);
    assert_eq!(decision(peeked).results[0].remaining, 12);
}

fn shard_with_idempotency_keys() -> Shard {
    let mut shard = Shard::data();
    let with_key = |begin: BeginCommand, name: &str| BeginCommand { key: key(name), ..begin };
    let drawn = |begin: BeginCommand| BeginCommand { attempt: AttemptId::Random(1 << 100), ..begin };
    shard.start(with_key(shard.holding("lapses"), "indeterminate"));
    shard.start(with_key(drawn(shard.begin_command("")), "lapsed"));
    shard.now += LEASE_US;
    shard.expire();
    shard.start(with_key(shard.holding("attempt-1"), "held"));
    shard.start(with_key(drawn(shard.begin_command("")), "in-progress"));
    shard.start(BeginCommand { account: account("ü"), ..shard.begin_command("attempt-1") });
    for (name, response) in [("text", text_response()), ("binary", binary_response())] {
        let token = shard.start(with_key(shard.begin_command("attempt-1"), name));
        let (account, key, wall_ms) = (account("acme"), key(name), shard.wall_ms());
        shard.apply(Command::Complete(CompleteCommand {
            account,
            key,
            token,
            response: response.into(),
            wall_ms,
            publishing: Default::default(),
            trace: None,
        }));
    }
    shard
}

#[test]
fn idempotency_rows_match_the_golden_file() {
    assert_rows("idempotency_rows.hex", &shard_with_idempotency_keys());
}

#[test]
fn completions_stored_before_webhooks_existed_decode_without_messages() {
    let (commands, replies) = (idempotency_commands(), idempotency_replies());
    let shard = shard_with_idempotency_keys();
    let mut older = shard.reopened();
    for line in include_str!("../../golden/before_webhooks.hex").lines() {
        let (name, hex) = line.rsplit_once(' ').unwrap();
        let bytes = bytes_of_hex(hex);
        match name {
            "Command-18" => assert_eq!(codec::decode(&bytes).as_ref(), Ok(&commands[2])),
            "Command-19" => assert_eq!(codec::decode(&bytes).as_ref(), Ok(&commands[3])),
            "Reply-31" => assert_eq!(codec::decode(&bytes).as_ref(), Ok(&replies[5])),
            row => {
                let key = bytes_of_hex(row.strip_prefix("state ").unwrap());
                assert!(older.rows.state.insert(key, bytes).is_some());
            }
        }
    }
    assert_ne!(older.rows, shard.rows);
    for (name, response) in [("text", text_response()), ("binary", binary_response())] {
        let record = |shard: &Shard| shard.run_query(Query::Record { account: account("acme"), key: key(name) });
        assert_eq!(record(&older), record(&shard));
        assert!(matches!(record(&older), Answer::Record(Some(view)) if view.response == Some(response)));
    }
}

#[test]
fn system_shard_rows_match_the_golden_file() {
    let mut shard = Shard::system();
    for command in commands().into_iter().filter(|command| matches!(command, Command::System(_))) {
        shard.apply(command);
    }
    shard.apply(Command::System(SystemCommand::PutPolicy {
        name: PolicyName::parse("live").unwrap(),
        spec: policy().spec,
    }));
    let gone = PolicyName::parse("gone").unwrap();
    shard.apply(Command::System(SystemCommand::PutPolicy { name: gone.clone(), spec: policy().spec }));
    shard.apply(Command::System(SystemCommand::DeletePolicy { name: gone }));
    assert_rows("system_shard_rows.hex", &shard);
}

#[test]
fn gate_commands_and_rows_match_the_golden_file() {
    let put = crate::gates::put("api", "api.example.com");
    let mut shard = Shard::system();
    let Reply::System(stored) = shard.apply(Command::System(put.clone())) else { panic!() };
    let SystemReply::Gate(reply) = stored.clone() else { panic!() };
    let GateReply::Stored { gate, .. } = reply else { panic!() };
    let name = gate.name.clone();
    let put_domain = crate::gates::put_domain("api", "domain: api");
    let Reply::System(domain_stored) = shard.apply(Command::System(put_domain.clone())) else { panic!() };
    let reply = |reply| bytes_of(&SystemReply::Gate(reply));
    let query = Query::Gates { after: Some(name.clone()) };
    let lines = [
        ("put", bytes_of(&put)),
        ("delete", bytes_of(&SystemCommand::DeleteGate { name: name.clone() })),
        ("stored", bytes_of(&stored)),
        ("deleted", reply(GateReply::Deleted { revision: 2 })),
        ("not-found", reply(GateReply::NotFound)),
        ("host-taken", reply(GateReply::HostTaken { host: "a".into(), gate: name })),
        ("too-many", reply(GateReply::TooMany { max: 100 })),
        ("head-query", bytes_of(&Query::GateConfigHeader)),
        ("head", bytes_of(&shard.run_query(Query::GateConfigHeader))),
        ("query", bytes_of(&query)),
        ("answer", bytes_of(&shard.run_query(Query::Gates { after: None }))),
        ("end", bytes_of(&shard.run_query(query))),
        ("put-domain", bytes_of(&put_domain)),
        ("delete-domain", bytes_of(&SystemCommand::DeleteDomain { name: "api".into() })),
        ("domain-stored", bytes_of(&domain_stored)),
    ];
    assert_golden("gates.hex", &lines.map(|(name, bytes)| (name.to_owned(), bytes)));
    assert_rows("gate_rows.hex", &shard);
}

#[test]
fn webhook_rows_match_the_golden_file() {
    assert_rows("webhook_rows.hex", &webhooks::data_shard());
    assert_rows("webhook_system_rows.hex", &webhooks::system_shard());
}

#[test]
fn every_row_tag_maps_to_the_kind_with_that_prefix() {
    use onceward_core::codec::keys::Kind;
    let known: Vec<(u8, Kind)> = (0..=u8::MAX).filter_map(|tag| Some((tag, Kind::from_key(&[tag])?))).collect();
    assert!(known.len() >= 46 && known.iter().all(|(tag, kind)| kind.prefix() == [*tag]), "{known:?}");
}
