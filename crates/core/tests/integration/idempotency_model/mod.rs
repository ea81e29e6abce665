//! Property test of idempotency keys against a small reference model. It runs random sequences of all calls, with lost
//! responses, crashes, and a clock that stands still, stops at the boundary of a lease, or jumps far ahead.
//!
//! After every entry, the replies, all reads and the notifications of waiters must match the reference. The idempotency
//! guarantee (G2) must also hold: each key has at most one live token, tokens always increase, a fenced token changes
//! nothing, and replays are exact to the byte.

mod reference;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use onceward_core::{
    codec::{self, keys},
    command::*,
    format::Format,
    idempotency::*,
    query::{Answer, Query},
    time::ShardTime,
};
use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
};
use reference::{AccountAndKey, Record, Reference, Stage};

use crate::kit::{
    MemoryRows, Shard,
    idempotency::{account, given, key, record_row},
};

/// Accounts and keys that would collide if they were merely concatenated, and a key that begins with a quote.
const SLOTS: [(&str, &str); 5] = [("a", "k"), ("a", "b_c"), ("a_b", "c"), ("ab", "k"), ("a", r#""\"q\" ü""#)];
const FINGERPRINTS: [&str; 2] = ["f", "other"];

#[derive(Debug, Clone)]
enum KeyCall {
    Begin { slot: usize, attempt: AttemptId, fingerprint: usize, ttl_us: u64, lease_us: u64, hold: bool },
    Complete { slot: usize, token: TokenChoice, content: usize },
    Abandon { slot: usize, token: TokenChoice },
    Extend { slot: usize, token: TokenChoice, lease_us: u64 },
    Delete { slot: usize, only_indeterminate: bool },
    Settle { slot: usize, content: usize },
    Expire { before_us: u64, limit: u32 },
}

/// Selects the fencing token for a call, from those known before the entry.
#[derive(Debug, Clone)]
enum TokenChoice {
    Newest,
    OfTheKey(Index),
    OfAnyKey(Index),
    /// A token that has not been issued yet. A `begin` in the same entry may get the first of these.
    Future(u64),
}

/// How the stamp of an entry is chosen, relative to the current clock.
#[derive(Debug, Clone)]
enum ClockStep {
    By(u64),
    Back(u64),
    /// Jumps to an instant at which a lease or record expires, or to 1 µs before or after it.
    ToAnEdge(Index, i64),
}

#[derive(Debug, Clone)]
enum Step {
    Entry {
        passing: ClockStep,
        wall_ms: u64,
        calls: Vec<KeyCall>,
    },
    /// The replies to the previous entry were lost, so it is sent again.
    Again(ClockStep),
    Crash,
}

fn lease() -> impl Strategy<Value = u64> {
    select(vec![100_000_u64, 1_000_000, 30_000_000, 3_600_000_000])
}

fn call() -> impl Strategy<Value = KeyCall> {
    let slot = || prop_oneof![4 => Just(0_usize), 1 => 0..SLOTS.len()];
    let token = || {
        prop_oneof![
            8 => Just(TokenChoice::Newest),
            3 => any::<Index>().prop_map(TokenChoice::OfTheKey),
            1 => any::<Index>().prop_map(TokenChoice::OfAnyKey),
            2 => (0_u64..3).prop_map(TokenChoice::Future),
        ]
    };
    let attempt = prop_oneof![
        select(vec!["1", "2"]).prop_map(given),
        select(vec![1_u128, 2, u128::MAX]).prop_map(AttemptId::Random),
    ];
    let fingerprint = prop_oneof![6 => Just(0_usize), 1 => Just(1)];
    let ttl = select(vec![1_000_000_u64, 60_000_000, 86_400_000_000]);
    let begin = (slot(), attempt, fingerprint, ttl, lease(), any::<bool>());
    let before_us = prop_oneof![3 => Just(0_u64), 1 => 0_u64..60_000_000];
    let limit = prop_oneof![2 => Just(u32::MAX), 1 => 0_u32..4];
    prop_oneof![
        8 => begin.prop_map(|(slot, attempt, fingerprint, ttl_us, lease_us, hold)| KeyCall::Begin {
            slot, attempt, fingerprint, ttl_us, lease_us, hold,
        }),
        4 => (slot(), token(), 0..contents().len())
            .prop_map(|(slot, token, content)| KeyCall::Complete { slot, token, content }),
        2 => (slot(), token()).prop_map(|(slot, token)| KeyCall::Abandon { slot, token }),
        4 => (slot(), token(), lease()).prop_map(|(slot, token, lease_us)| KeyCall::Extend { slot, token, lease_us }),
        2 => (slot(), any::<bool>()).prop_map(|(slot, only_indeterminate)| KeyCall::Delete { slot, only_indeterminate }),
        2 => (slot(), 0..contents().len()).prop_map(|(slot, content)| KeyCall::Settle { slot, content }),
        4 => (before_us, limit).prop_map(|(before_us, limit)| KeyCall::Expire { before_us, limit }),
    ]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let passing = || {
        prop_oneof![
            3 => Just(ClockStep::By(0)),
            3 => (0_u64..200_000).prop_map(ClockStep::By),
            2 => (0_u64..40_000_000).prop_map(ClockStep::By),
            1 => (0_u64..100_000_000_000).prop_map(ClockStep::By),
            1 => (0_u64..40_000_000).prop_map(ClockStep::Back),
            5 => (any::<Index>(), -1_i64..=1).prop_map(|(index, off)| ClockStep::ToAnEdge(index, off)),
        ]
    };
    // The wall-clock time is only for display, so it may have any value.
    let wall_ms = 0_u64..10_000_000_000_000;
    let calls = prop_oneof![4 => vec(call(), 1), 1 => vec(call(), 0..5)];
    let step = prop_oneof![
        20 => (passing(), wall_ms, calls)
            .prop_map(|(passing, wall_ms, calls)| Step::Entry { passing, wall_ms, calls }),
        3 => passing().prop_map(Step::Again),
        2 => Just(Step::Crash),
    ];
    vec(step, 1..50)
}

/// Returns sample responses. The first two have the same content. The third has the same bytes, but as a binary body,
/// so it is replayed in base64.
fn contents() -> [Response; 5] {
    let one = |name: &str, value: &str| (name.to_owned(), HeaderValues::One(value.to_owned()));
    let many = ("set-cookie".to_owned(), HeaderValues::Many(vec!["a=1".to_owned(), String::new()]));
    const TEXT: &str = "{\"id\":\"ü\"}";
    let text = |headers| Response { status: 201, headers, body: Body::Text(TEXT.to_owned()) };
    let binary = Body::Binary(Bytes::from_static(TEXT.as_bytes()));
    [
        text(vec![one("Content-Type", "application/json"), many.clone()]),
        text(vec![many.clone(), one("Content-Type", "application/json")]),
        Response { body: binary, ..text(vec![one("Content-Type", "application/json"), many.clone()]) },
        Response { status: 200, headers: vec![many], body: Body::Binary(Bytes::from_static(b"\xff\0\xfe")) },
        Response { status: 502, headers: vec![], body: Body::Text(String::new()) },
    ]
}

fn name_of(slot: usize) -> AccountAndKey {
    (SLOTS[slot].0.to_owned(), key(SLOTS[slot].1).as_str().to_owned())
}

/// Returns a copy of `rows` without the clock's row.
fn without_clock(rows: &MemoryRows) -> MemoryRows {
    let mut rows = rows.clone();
    rows.state.remove(&keys::CLOCK);
    rows
}

/// One test run: the shard, the reference model, and what has been observed so far.
struct ModelRun {
    shard: Shard,
    /// A second shard, whose state machine is recreated before each entry.
    twin: Shard,
    reference: Reference,
    handed_out: BTreeMap<AccountAndKey, BTreeSet<u64>>,
    /// The attempts whose end has not been reported to waiters yet.
    open: BTreeMap<AccountAndKey, u64>,
    last: Vec<Command>,
}

impl ModelRun {
    fn new() -> ModelRun {
        let [shard, twin] = [(); 2].map(|()| {
            let mut shard = Shard::data();
            shard.rows.state.insert(keys::FORMAT.clone(), codec::encode(&Format::NEWEST));
            shard
        });
        let reference = Reference { now: 0, ..Reference::default() };
        ModelRun { shard, twin, reference, handed_out: BTreeMap::new(), open: BTreeMap::new(), last: Vec::new() }
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Entry { passing, wall_ms, calls } => {
                let stamp = self.stamp(passing);
                let now = self.reference.now.max(stamp);
                self.last = calls.iter().map(|call| self.command(call, now, *wall_ms)).collect();
                self.entry(stamp);
            }
            Step::Again(passing) => self.entry(self.stamp(passing)),
            Step::Crash => self.shard = self.shard.reopened(),
        }
    }

    fn stamp(&self, passing: &ClockStep) -> u64 {
        let now = self.reference.now;
        match passing {
            ClockStep::By(us) => now + us,
            ClockStep::Back(us) => now.saturating_sub(*us),
            ClockStep::ToAnEdge(index, off) => {
                let edges: Vec<u64> = self.reference.records.values().flat_map(Record::expiry_instants).collect();
                if edges.is_empty() { now } else { index.get(&edges).saturating_add_signed(*off) }
            }
        }
    }

    fn token(&self, slot: usize, which: &TokenChoice) -> u64 {
        let of_the_key: Vec<u64> = self.handed_out.get(&name_of(slot)).into_iter().flatten().copied().collect();
        let of_any_key: Vec<u64> = self.handed_out.values().flatten().copied().collect();
        let known = match which {
            TokenChoice::Newest => of_the_key.last(),
            TokenChoice::OfTheKey(index) if !of_the_key.is_empty() => Some(index.get(&of_the_key)),
            TokenChoice::OfAnyKey(index) if !of_any_key.is_empty() => Some(index.get(&of_any_key)),
            TokenChoice::Future(ahead) => return self.reference.tokens + 1 + ahead,
            _ => None,
        };
        known.copied().unwrap_or(0)
    }

    fn command(&self, call: &KeyCall, now: u64, wall_ms: u64) -> Command {
        let names = |slot: usize| (account(SLOTS[slot].0), key(SLOTS[slot].1));
        match *call {
            KeyCall::Begin { slot, ref attempt, fingerprint, ttl_us, lease_us, hold } => {
                let (account, key) = names(slot);
                Command::Begin(BeginCommand {
                    account,
                    key,
                    fingerprint: FINGERPRINTS[fingerprint].to_owned(),
                    ttl_us,
                    lease_us,
                    on_lease_expiry: if hold { OnLeaseExpiry::Hold } else { OnLeaseExpiry::Takeover },
                    attempt: attempt.clone(),
                    wall_ms,
                    request: None,
                })
            }
            KeyCall::Complete { slot, ref token, content } => {
                let (account, key) = names(slot);
                let (token, response) = (self.token(slot, token), contents()[content].clone());
                Command::Complete(CompleteCommand {
                    account,
                    key,
                    token,
                    response: response.into(),
                    wall_ms,
                    publishing: Default::default(),
                    trace: None,
                })
            }
            KeyCall::Abandon { slot, ref token } => {
                let (account, key) = names(slot);
                Command::Abandon(AbandonCommand { account, key, token: self.token(slot, token), retires: false })
            }
            KeyCall::Extend { slot, ref token, lease_us } => {
                let (account, key) = names(slot);
                Command::Extend(ExtendCommand { account, key, token: self.token(slot, token), lease_us, wall_ms })
            }
            KeyCall::Delete { slot, only_indeterminate } => {
                let (account, key) = names(slot);
                Command::DeleteRecord(DeleteRecordCommand { account, key, only_indeterminate })
            }
            KeyCall::Settle { slot, content } => {
                let ((account, key), response) = (names(slot), contents()[content].clone());
                Command::SettleRecord(SettleRecordCommand {
                    account,
                    key,
                    response,
                    wall_ms,
                    publishing: Default::default(),
                })
            }
            KeyCall::Expire { before_us, limit } => {
                Command::Expire { up_to: ShardTime(now.saturating_sub(before_us)), limit }
            }
        }
    }

    /// Applies the current commands as one entry to both shards and to the reference.
    fn entry(&mut self, stamp: u64) {
        let rows_before = without_clock(&self.shard.rows);
        let records_before = self.reference.records.clone();
        self.reference.advance_to(stamp);
        let records_at_stamp = self.reference.records.clone();

        (self.shard.now, self.twin) = (stamp, Shard { now: stamp, ..self.twin.reopened() });
        let replies = self.shard.apply_all(self.last.clone());
        assert_eq!(replies, self.twin.apply_all(self.last.clone()), "a machine that only knows the rows");
        assert_eq!(self.shard.rows, self.twin.rows);
        let moved = self.shard.machine.take_changed_keys();
        assert_eq!(moved, self.twin.machine.take_changed_keys());

        let (mut all_looked_at, mut all_refused) = (false, true);
        for (command, reply) in self.last.clone().iter().zip(&replies) {
            all_refused &= self.changes_nothing(command, reply);
            all_looked_at = self.compare(command, reply);
        }
        if all_refused {
            assert_eq!(without_clock(&self.shard.rows), rows_before);
        }
        self.assert_waiters_notified(&moved, &records_before, &records_at_stamp, all_looked_at);
        self.assert_reads();
        self.assert_expiry_scheduled();
    }

    /// Returns whether a command with this reply must have left the rows unchanged.
    fn changes_nothing(&self, command: &Command, reply: &Reply) -> bool {
        match (command, reply) {
            // A retry by the attempt that already owned the key.
            (Command::Begin(_), Reply::Begin(BeginReply::Started { token, .. })) => *token <= self.reference.tokens,
            (_, Reply::Begin(reply)) => *reply != BeginReply::Indeterminate,
            (_, Reply::Complete(reply)) => matches!(reply, CompleteReply::Fenced | CompleteReply::AlreadyCompleted),
            (_, Reply::Abandon(reply)) => *reply != AbandonReply::Abandoned,
            (_, Reply::Extend(reply)) => matches!(reply, ExtendReply::Fenced | ExtendReply::AlreadyCompleted),
            (_, Reply::DeleteRecord(reply)) => *reply != DeleteRecordReply::Deleted,
            (_, Reply::SettleRecord(reply)) => !matches!(reply, SettleRecordReply::Completed { .. }),
            (_, Reply::Expire { removed }) => *removed == 0,
            other => panic!("{other:?}"),
        }
    }

    /// Checks a reply against the reference. Returns whether the command has processed everything that was due for
    /// expiry.
    fn compare(&mut self, command: &Command, reply: &Reply) -> bool {
        let expected = match command {
            Command::Begin(begin) => Reply::Begin(self.reference.begin(begin)),
            Command::Complete(complete) => Reply::Complete(self.reference.complete(complete)),
            Command::Abandon(abandon) => Reply::Abandon(self.reference.abandon(abandon)),
            Command::Extend(extend) => Reply::Extend(self.reference.extend(extend)),
            Command::DeleteRecord(delete) => Reply::DeleteRecord(self.reference.delete(delete)),
            Command::SettleRecord(settle) => Reply::SettleRecord(self.reference.settle(settle)),
            Command::Expire { up_to, limit } => {
                let Reply::Expire { removed } = *reply else { panic!("{reply:?}") };
                assert!(removed <= *limit);
                let all = up_to.0 >= self.reference.now && removed < *limit;
                if all {
                    self.reference.mark_indeterminate_committed();
                }
                return all;
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(*reply, expected, "to {command:?}");
        if let (Command::Begin(begin), Reply::Begin(BeginReply::Started { token, .. })) = (command, reply) {
            let newest = self.handed_out.values().flatten().max().copied().unwrap_or_default();
            let of_the_key =
                self.handed_out.entry((begin.account.as_str().into(), begin.key.as_str().into())).or_default();
            assert!(of_the_key.last() == Some(token) || *token > newest, "{token} behind {newest}");
            of_the_key.insert(*token);
        }
        false
    }

    /// Asserts that waiters are notified of every attempt that has ended, and of no other. The latest moment is an
    /// `Expire` that processes everything due.
    fn assert_waiters_notified(
        &mut self,
        moved: &[Bytes],
        before: &BTreeMap<AccountAndKey, Record>,
        at_stamp: &BTreeMap<AccountAndKey, Record>,
        all_looked_at: bool,
    ) {
        for slot in 0..SLOTS.len() {
            let name = name_of(slot);
            if !moved.contains(&record_row(&name.0, &name.1)) {
                continue;
            }
            let is_over = self.open.get(&name).is_none_or(|&token| self.has_moved_on(&name, token));
            if self.last.len() == 1 {
                assert!(is_over, "{name:?} holds its key");
                assert!(!matches!(before.get(&name), Some(Record { stage: Stage::Done { .. }, .. })), "{name:?}");
            }
            if is_over {
                self.open.remove(&name);
            }
        }
        for (name, &token) in &self.open {
            match self.reference.records.get(name) {
                Some(record) => {
                    let goes_on = record.token == token && record.state() != RecordState::Completed;
                    assert!(goes_on && (!all_looked_at || record.is_live(self.reference.now)), "{name:?} was not told");
                }
                None => assert!(!at_stamp.contains_key(name) && !all_looked_at, "{name:?} was not told"),
            }
        }
        let now = self.reference.now;
        let live = self.reference.records.iter().filter(|(_, record)| record.is_live(now));
        self.open.extend(live.map(|(name, record)| (name.clone(), record.token)));
    }

    fn has_moved_on(&self, (owner, bare): &AccountAndKey, token: u64) -> bool {
        let bare = Key::try_from(bare.clone()).expect("a bare key");
        has_attempt_ended(&self.shard.rows, &account(owner), &bare, token).expect("memory rows are sound")
    }

    fn assert_reads(&self) {
        let now = self.reference.now;
        for (slot, (owner, text)) in SLOTS.iter().enumerate() {
            let (name, account, key) = (name_of(slot), account(owner), key(text));
            let record = self.reference.records.get(&name);
            let query = Query::Record { account: account.clone(), key: key.clone() };
            assert_eq!(self.shard.run_query(query), Answer::Record(record.map(Record::view)));
            let mut is_replayed = false;
            for fingerprint in FINGERPRINTS {
                let expected = record.and_then(|record| record.replay(fingerprint));
                is_replayed |= expected.is_some();
                let (account, key, fingerprint) = (account.clone(), key.clone(), fingerprint.to_owned());
                let answer = self.shard.run_query(Query::Replay { account, key, fingerprint, bytes_max: None });
                assert_eq!(codec::encode(&answer), codec::encode(&Answer::Replay(expected)), "byte for byte");
            }
            assert_eq!(completed_response_size(&self.shard.rows, &account, &key).unwrap().is_some(), is_replayed);

            let handed_out = self.handed_out.get(&name).into_iter().flatten();
            let live: Vec<u64> = handed_out.copied().filter(|&token| !self.has_moved_on(&name, token)).collect();
            let expected = record.filter(|record| record.is_live(now)).map(|record| record.token);
            assert_eq!(live, Vec::from_iter(expected));
        }
        self.assert_lists();
        let (clock, next_due) = (ShardTime(now), self.shard.machine.next_expiry_due(&self.shard.rows).unwrap());
        assert_eq!(self.shard.run_query(Query::Clock), Answer::Clock { clock, next_due });
    }

    fn assert_lists(&self) {
        const STATES: [RecordState; 3] = [RecordState::InProgress, RecordState::Completed, RecordState::Indeterminate];
        let limit = 1 + self.reference.tokens as u32 % 3;
        for (owner, _) in SLOTS {
            let mine = || self.reference.records.iter().filter(|(name, _)| name.0 == owner);
            for state in STATES.map(Some).into_iter().chain([None]) {
                let listed = self.shard.list(owner, state, limit);
                for summary in &listed {
                    let view = self.reference.records[&(owner.to_owned(), summary.key.as_str().to_owned())].view();
                    let expected = RecordSummary {
                        key: summary.key.clone(),
                        state: view.state,
                        created_wall_ms: view.created_wall_ms,
                        lease_expires_wall_ms: view.lease_expires_wall_ms,
                        completed_wall_ms: view.completed_wall_ms,
                        expires_wall_ms: view.expires_wall_ms,
                        request: None,
                    };
                    assert_eq!(*summary, expected);
                }
                let listed: Vec<&str> = listed.iter().map(|summary| summary.key.as_str()).collect();
                // The list of indeterminate records includes every record whose lease expiry has been committed.
                let surely = |record: &Record| !matches!(record.stage, Stage::Indeterminate { noted: false, .. });
                let expected: Vec<&str> = mine()
                    .filter(|(name, record)| {
                        let is_wanted = state.is_none_or(|state| state == record.state());
                        let must_be = surely(record) || state != Some(RecordState::Indeterminate);
                        is_wanted && (must_be || listed.contains(&name.1.as_str()))
                    })
                    .map(|(name, _)| name.1.as_str())
                    .collect();
                assert_eq!(listed, expected, "{owner} {state:?}");
            }
        }
    }

    /// Asserts that every record is scheduled in the expiry table no later than its next change by timeout.
    fn assert_expiry_scheduled(&self) {
        let now = self.reference.now;
        for ((owner, bare), record) in &self.reference.records {
            let Some(edge) = record.expiry_instants().into_iter().find(|&edge| edge > now) else { continue };
            let row = record_row(owner, bare);
            let mut filed = self.shard.rows.scheduled().into_iter().filter(|(_, filed)| *filed == row);
            assert!(filed.any(|(at, _)| at <= ShardTime(edge)), "{record:?} comes up too late");
        }
    }

    /// Advances the clock far ahead, and asserts that only indeterminate records remain.
    fn end(&mut self, limit: u32) {
        let stamp = self.reference.now + 400 * 86_400_000_000;
        self.last = vec![Command::Expire { up_to: ShardTime(stamp), limit }];
        let rows = self.shard.rows.scheduled().len() as u32;
        for _ in 0..=rows.div_ceil(limit) {
            self.entry(stamp);
        }
        let mut left: BTreeSet<Bytes> = [keys::CLOCK.clone(), keys::FORMAT.clone()].into();
        left.extend((self.reference.tokens > 0).then(|| keys::TOKENS.clone()));
        for ((owner, bare), record) in &self.reference.records {
            assert_eq!(record.state(), RecordState::Indeterminate);
            let row = record_row(owner, bare);
            left.extend([keys::indeterminate_index(&row), row]);
        }
        assert_eq!(self.shard.rows.state.keys().cloned().collect::<BTreeSet<_>>(), left);
        assert!(self.shard.rows.expiry.is_empty());
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases.max(4_000),
        ..ProptestConfig::default()
    })]

    #[test]
    fn idempotency_keys_match_the_reference_model(steps in steps(), limit in 1_u32..6) {
        let mut trial = ModelRun::new();
        for step in &steps {
            trial.step(step);
        }
        trial.end(limit);
    }
}
