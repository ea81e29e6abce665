//! An in-memory shard for tests: rows in ordered maps, the state machine over them, and shorthands for commands.
//!
//! It validates all rows after each entry, which takes most of the tests' time. It is a separate crate so that it can
//! be optimised although the tests are not.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

pub mod ahead;
pub mod billing;
pub mod idempotency;
pub mod plans;
mod tallies;
pub mod webhooks;

use std::{collections::BTreeMap, fmt::Debug, ops::RangeInclusive};

use bytes::Bytes;
use onceward_core::{
    cluster::ShardId,
    codec::{
        self,
        keys::{self, Kind},
    },
    command::{Command, EntryBatch, Reply},
    limits::*,
    machine::ShardStateMachine,
    placement::Placement,
    replay::{EndLegacyHold, EndLegacyHoldReply, LegacyHold},
    rows::{ReadRows, Row, Rows, RowsError, Table},
    time::ShardTime,
    webhooks::{AppId, next_batch_due},
};
use serde::{Serialize, de::DeserializeOwned};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemoryRows {
    pub state: BTreeMap<Bytes, Bytes>,
    pub expiry: BTreeMap<Bytes, Bytes>,
}

impl MemoryRows {
    /// Returns each row that the expiry table names, with its time.
    pub fn scheduled(&self) -> Vec<(ShardTime, Bytes)> {
        let entries = self.expiry.keys().map(|key| keys::parse_due_rows(key).expect("a time and rows"));
        entries.flat_map(|(at, rows)| rows.into_iter().map(move |row| (at, row))).collect()
    }

    fn table(&self, table: Table) -> &BTreeMap<Bytes, Bytes> {
        match table {
            Table::State => &self.state,
            Table::Expiry => &self.expiry,
        }
    }

    fn table_mut(&mut self, table: Table) -> &mut BTreeMap<Bytes, Bytes> {
        match table {
            Table::State => &mut self.state,
            Table::Expiry => &mut self.expiry,
        }
    }
}

impl ReadRows for MemoryRows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        Ok(self.table(table).get(key).cloned())
    }

    fn scan(&self, table: Table, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError> {
        let from = Bytes::copy_from_slice(after.unwrap_or(prefix).max(prefix));
        let rows = self.table(table).range(from..);
        let wanted = rows.filter(|(key, _)| after.is_none_or(|after| key.as_ref() > after));
        let within = wanted.take_while(|(key, _)| key.starts_with(prefix));
        Ok(within.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn scan_back(
        &self,
        table: Table,
        prefix: &[u8],
        before: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, RowsError> {
        let from = Bytes::copy_from_slice(prefix);
        let rows = self.table(table).range(from..).rev();
        let wanted =
            rows.filter(|(key, _)| key.starts_with(prefix) && before.is_none_or(|before| key.as_ref() < before));
        Ok(wanted.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect())
    }
}

impl Rows for MemoryRows {
    fn put(&mut self, table: Table, key: Bytes, value: Bytes) {
        self.table_mut(table).insert(key, value);
    }

    fn delete(&mut self, table: Table, key: Bytes) {
        self.table_mut(table).remove(&key);
    }
}

pub struct Shard {
    pub id: ShardId,
    pub machine: ShardStateMachine,
    pub rows: MemoryRows,
    pub now: u64,
    /// The term of the leader that makes the entries. 0 stands for one that never answers from memory.
    pub term: u64,
    pub revision: u64,
    /// The cache of decoded policies that peeks use.
    pub policies: DecodedPolicies,
}

impl Shard {
    pub fn system() -> Shard {
        Shard { id: ShardId::SYSTEM, machine: ShardStateMachine::new(ShardId::SYSTEM), ..Shard::data() }
    }

    pub fn data() -> Shard {
        let id = ShardId(1);
        Shard {
            id,
            machine: ShardStateMachine::new(id),
            rows: MemoryRows::default(),
            now: 1_000_000,
            term: 0,
            revision: 0,
            policies: DecodedPolicies::default(),
        }
    }

    /// Returns a data shard with the token bucket policy `api`.
    pub fn with(rate: &str, burst: u64) -> Shard {
        let mut shard = Shard::data();
        shard.policy("api", token_bucket(rate, burst));
        shard
    }

    /// Returns a copy of the shard with a fresh state machine, as after a restart.
    pub fn reopened(&self) -> Shard {
        Shard {
            id: self.id,
            machine: ShardStateMachine::new(self.id),
            rows: self.rows.clone(),
            now: self.now,
            term: self.term,
            revision: self.revision,
            policies: DecodedPolicies::default(),
        }
    }

    pub fn apply(&mut self, command: Command) -> Reply {
        self.apply_all(vec![command]).remove(0)
    }

    /// Applies several commands in one entry.
    pub fn apply_all(&mut self, commands: Vec<Command>) -> Vec<Reply> {
        let batch = round_trip(EntryBatch { stamp: ShardTime(self.now), commands, term: self.term });
        let replies = self.machine.apply(&mut self.rows, &batch).expect("memory rows are sound");
        assert_eq!(replies.len(), batch.commands.len());
        let replies = round_trip(replies);
        self.assert_expiry_is_scheduled();
        self.assert_pending_deliveries_are_indexed();
        self.assert_tallies_are_scheduled();
        replies
    }

    /// Asserts that the expiry table is consistent. Every rate-limit row that can expire is scheduled exactly once.
    /// Every other row that can expire is scheduled at least once, except for indeterminate idempotency records, and
    /// the entry of a deleted row is dropped when it is due. Nothing else is scheduled. Jobs and removals may have a
    /// batch in the queue instead.
    fn assert_expiry_is_scheduled(&self) {
        const AT_LEAST_ONCE: [Kind; 7] = [
            Kind::Record,
            Kind::Message,
            Kind::Request,
            Kind::BulkDeletion,
            Kind::Job,
            Kind::PortalToken,
            Kind::DeletedEndpoint,
        ];
        let scheduled = self.rows.scheduled();
        let mut filed: Vec<&[u8]> = scheduled.iter().map(|(_, row)| &row[..]).collect();
        let queued = self.rows_with_a_queued_batch();
        filed.extend(queued.iter().map(|row| &row[..]));
        filed.sort_unstable();
        let of_kinds = |kinds: RangeInclusive<u8>| {
            let rows = self.rows.state.range(Bytes::copy_from_slice(&[*kinds.start()])..);
            rows.map(|(key, _)| &key[..]).take_while(move |key| kinds.contains(&key[0]))
        };
        for row in AT_LEAST_ONCE.into_iter().flat_map(|kind| of_kinds(kind as u8..=kind as u8)) {
            let is_noted = self.rows.state.contains_key(&keys::indeterminate_index(row));
            assert!(is_noted || filed.binary_search(&row).is_ok(), "{row:?} never comes up");
        }
        filed.retain(|row| !AT_LEAST_ONCE.iter().any(|&kind| Kind::from_key(row) == Some(kind)));
        // The removal of a deleted policy's assignments is scheduled under the position that it has reached.
        filed.retain(|row| !Kind::DELETED_WITH_POLICY.iter().any(|&kind| Kind::from_key(row) == Some(kind)));
        for row in [Kind::Hold, Kind::Outcome].into_iter().flat_map(|kind| of_kinds(kind as u8..=kind as u8)) {
            assert!(
                self.rows.state.contains_key(&keys::overdue_index(row)) || filed.contains(&row),
                "{row:?} is never finished"
            );
        }
        filed.retain(|row| !matches!(Kind::from_key(row), Some(Kind::Hold | Kind::Outcome)));
        let default_buckets = of_kinds(Kind::DefaultBucket as u8..=Kind::DefaultBucket as u8);
        let of_plans =
            of_kinds(Kind::Quota as u8..=Kind::Leases as u8).chain(of_kinds(Kind::Closer as u8..=Kind::Closer as u8));
        let deleted = of_kinds(Kind::DeletedPolicy as u8..=Kind::DeletedPolicy as u8);
        let others = deleted.chain(of_kinds(Kind::Ban as u8..=Kind::BanBackfill as u8));
        assert_eq!(filed, of_kinds(4..=6).chain(default_buckets).chain(of_plans).chain(others).collect::<Vec<_>>());
    }

    /// Returns the items of a queue, and asserts that the row `head` has its first due time.
    fn queue(&self, prefix: &[u8], head: &[u8]) -> Vec<Bytes> {
        let rows = self.rows.scan(Table::State, prefix, None, usize::MAX).unwrap();
        let items = rows.iter().map(|(key, _)| keys::parse_expiry_entry(&key.slice(prefix.len()..)).unwrap());
        let (times, items): (Vec<_>, Vec<_>) = items.unzip();
        assert_eq!(self.rows.state.get(head), times.first().map(codec::encode).as_ref());
        items
    }

    /// Returns the rows that have a queued batch. Asserts that they are jobs and removals, with one batch each, and
    /// that exactly their applications have a turn.
    fn rows_with_a_queued_batch(&self) -> Vec<Bytes> {
        let (apps, mut rows) = (self.queue(&Kind::Turn.prefix(), &keys::NEXT_TURN), Vec::new());
        for app in apps.iter().flat_map(|row| keys::parse_ids(row)).map(AppId) {
            rows.extend(
                self.queue(&keys::app_rows_prefix(Kind::Task, app), &keys::app_rows_prefix(Kind::NextTask, app)),
            );
        }
        assert_eq!((apps.len(), rows.len()), (self.rows_of(Kind::NextTask), self.rows_of(Kind::Task)));
        assert!(rows.iter().all(|row| matches!(Kind::from_key(row), Some(Kind::Job | Kind::BulkDeletion))), "{rows:?}");
        rows.sort_unstable();
        assert!(rows.windows(2).all(|pair| pair[0] != pair[1]), "{rows:?}");
        rows
    }

    pub fn copy(&mut self, name: &str, policy: Option<Policy>) {
        let (from, to) = (self.revision, self.revision + 1);
        let changes = vec![PolicyChange { name: name.to_owned(), revision: to, policy, restorable: Vec::new() }];
        let reply = self.apply(Command::CopyPolicies(CopyPolicies { from, to, changes }));
        assert_eq!(reply, Reply::CopyPolicies { synced_revision: to });
        self.revision = to;
    }

    /// Creates or changes a policy.
    pub fn policy(&mut self, name: &str, spec: PolicySpec) {
        self.policy_of_creation(name, spec, 1);
    }

    pub fn policy_of_creation(&mut self, name: &str, spec: PolicySpec, created_revision: u64) {
        self.copy(name, Some(Policy { created_revision, ..self.next_policy(name, spec) }));
    }

    /// Returns a policy with this spec and the next revision.
    pub fn next_policy(&self, name: &str, spec: PolicySpec) -> Policy {
        let (name, placement) = (PolicyName::parse(name).unwrap(), Placement::PolicyAndKey);
        Policy { name, revision: self.revision + 1, created_revision: 1, spec, placement }
    }

    pub fn check_as(&mut self, mode: CheckMode, items: &[(&str, &str, u64)], request_id: Option<&str>) -> CheckReply {
        let (items, request_id) = (items_of(items), request_id.map(str::to_owned));
        if mode == CheckMode::Peek {
            let peek = round_trip(PeekQuery { items, request_id, hold: None });
            return peek
                .answer(&self.rows, &mut self.policies, None, ShardTime(self.now))
                .expect("memory rows are sound");
        }
        match self.apply(Command::Check(CheckCommand { items, request_id })) {
            Reply::Check(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn checks(&mut self, items: &[(&str, &str, u64)]) -> Decision {
        decision(self.check_as(CheckMode::Enforce, items, None))
    }

    /// Checks `cost` on the key `k` of the policy `api`.
    pub fn check(&mut self, cost: u64) -> ItemResult {
        self.checks(&[("api", "k", cost)]).results.remove(0)
    }

    pub fn check_with_id(&mut self, cost: u64, id: &str) -> CheckReply {
        self.check_as(CheckMode::Enforce, &[("api", "k", cost)], Some(id))
    }

    pub fn peek(&mut self, cost: u64) -> ItemResult {
        decision(self.check_as(CheckMode::Peek, &[("api", "k", cost)], None)).results.remove(0)
    }

    pub fn refund(&mut self, cost: u64, id: &str) -> RefundReply {
        let command =
            RefundCommand { policy: "api".into(), key: "k".into(), cost, request_id: id.into(), by_tenant: false };
        match self.apply(Command::Refund(command)) {
            Reply::Refund(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn reset(&mut self) -> ResetReply {
        match self.apply(Command::Reset(ResetCommand { policy: "api".into(), key: "k".into(), only_rates: false })) {
            Reply::Reset(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn hold(&mut self, id: u128, attempt: u128, items: &[(&str, &str, u64)], lease_us: u64) -> HoldReply {
        self.hold_with_id(id, attempt, items, lease_us, None)
    }

    pub fn hold_with_id(
        &mut self,
        id: u128,
        attempt: u128,
        items: &[(&str, &str, u64)],
        lease_us: u64,
        request_id: Option<&str>,
    ) -> HoldReply {
        let request_id = request_id.map(str::to_owned);
        let command = LegacyHold { id: HoldId(id), attempt, items: items_of(items), request_id, lease_us };
        match self.apply(Command::LegacyHold(command)) {
            Reply::Hold(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn settle(&mut self, id: u128, attempt: u128, spent: bool) -> EndLegacyHoldReply {
        match self.apply(Command::EndLegacyHold(EndLegacyHold { id: HoldId(id), attempt, spent })) {
            Reply::EndLegacyHold(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Runs the due background batches, and returns whether there was one.
    pub fn run_batches(&mut self) -> bool {
        let is_due = next_batch_due(&self.rows).unwrap().is_some_and(|at| at.0 <= self.now);
        assert_eq!(self.apply(Command::RunBackgroundBatch), Reply::RunBackgroundBatch);
        is_due
    }

    pub fn expire(&mut self) -> u32 {
        match self.apply(Command::Expire { up_to: ShardTime(u64::MAX), limit: u32::MAX }) {
            Reply::Expire { removed } => removed,
            other => panic!("{other:?}"),
        }
    }
}

/// Returns the decision in a reply. For a check that waits for holds, that is the decision if no hold is released.
pub fn decision(reply: CheckReply) -> Decision {
    match reply {
        CheckReply::Decided(decision) | CheckReply::AwaitsHolds(decision) => decision,
        CheckReply::Refused(refusal) => panic!("{refusal:?}"),
    }
}

/// Encodes and decodes `value`, as the log or the network would, and asserts that it is unchanged.
pub fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) -> T {
    let read: T = codec::decode(&codec::encode(&value)).expect("what was encoded");
    assert_eq!(read, value);
    read
}

pub fn items_of(items: &[(&str, &str, u64)]) -> Vec<CheckItem> {
    items.iter().map(|&(policy, key, cost)| CheckItem::new(policy, key, cost)).collect()
}

pub fn token_bucket(rate: &str, burst: u64) -> PolicySpec {
    PolicyDraft { rate: Some(rate.into()), burst: Some(burst), ..base_draft() }.validate().expect("valid")
}

pub fn sliding_window(rate: &str) -> PolicySpec {
    let algorithm = Some("sliding_window".into());
    PolicyDraft { algorithm, rate: Some(rate.into()), ..base_draft() }.validate().expect("valid")
}

/// Returns `spec` with a `deny` override for the key.
pub fn denying(mut spec: PolicySpec, key: &str) -> PolicySpec {
    spec.overrides.insert(key.into(), Override::Deny);
    spec
}

/// Returns a draft with the `timeout_ms` that the policies in the golden files have.
fn base_draft() -> PolicyDraft {
    PolicyDraft { timeout_ms: Some(250), ..PolicyDraft::default() }
}
