//! In-memory shards that serve webhooks and inline rate limits as a node does: a system shard and one data shard, each
//! a state machine with its rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use onceward_core::{
    cluster::{Manifest, ShardId},
    codec,
    command::{Command, EntryBatch, Reply},
    format::Format,
    limits::{CheckCommand, CheckItem, CheckMode, CheckReply, GiveBackCommand, PeekQuery, RefundReply},
    machine::ShardStateMachine,
    query::{Answer, Query, answer},
    rows::{ReadRows, Row, Rows, RowsError, Table},
    time::ShardTime,
    webhooks::{
        AppRef, AppView, EventTypesWithSchema, ListPage, MissingObject, PageRequest, RecordOutcomes, WebhookAction,
        WebhookAnswer, WebhookCommand, WebhookQuery, WebhookRefusal, WebhookReply, read_types_with_schema_if_changed,
    },
};
use onceward_shard::{CheckDecision, WebhookWrite};

use super::WALL_MS;

#[derive(Debug, Default)]
struct MemoryRows {
    state: BTreeMap<Bytes, Bytes>,
    expiry: BTreeMap<Bytes, Bytes>,
}

impl MemoryRows {
    fn table(&mut self, table: Table) -> &mut BTreeMap<Bytes, Bytes> {
        match table {
            Table::State => &mut self.state,
            Table::Expiry => &mut self.expiry,
        }
    }

    fn with_prefix(&self, table: Table, prefix: &[u8]) -> impl DoubleEndedIterator<Item = (&Bytes, &Bytes)> {
        let rows = match table {
            Table::State => &self.state,
            Table::Expiry => &self.expiry,
        };
        let prefix = prefix.to_vec();
        rows.iter().filter(move |(key, _)| key.starts_with(&prefix))
    }
}

fn collect<'a>(rows: impl Iterator<Item = (&'a Bytes, &'a Bytes)>, limit: usize) -> Vec<Row> {
    rows.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect()
}

impl ReadRows for MemoryRows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        Ok(self.with_prefix(table, key).find(|(found, _)| found.as_ref() == key).map(|(_, value)| value.clone()))
    }

    fn scan(&self, table: Table, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError> {
        let rows = self.with_prefix(table, prefix);
        Ok(collect(rows.filter(|(key, _)| after.is_none_or(|after| key.as_ref() > after)), limit))
    }

    fn scan_back(
        &self,
        table: Table,
        prefix: &[u8],
        before: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, RowsError> {
        let rows = self.with_prefix(table, prefix).rev();
        Ok(collect(rows.filter(|(key, _)| before.is_none_or(|before| key.as_ref() < before)), limit))
    }
}

impl Rows for MemoryRows {
    fn put(&mut self, table: Table, key: Bytes, value: Bytes) {
        self.table(table).insert(key, value);
    }

    fn delete(&mut self, table: Table, key: Bytes) {
        self.table(table).remove(&key);
    }
}

struct MemoryShard {
    id: ShardId,
    machine: ShardStateMachine,
    rows: MemoryRows,
}

impl MemoryShard {
    fn new(id: ShardId) -> MemoryShard {
        let mut rows = MemoryRows::default();
        rows.put(Table::State, codec::keys::FORMAT.clone(), codec::encode(&Format::NEWEST));
        MemoryShard { id, machine: ShardStateMachine::new(id), rows }
    }
}

/// An in-memory system shard and data shard. Their clock advances by one second with each command.
pub struct MemoryShards {
    manifest: Manifest,
    system: MemoryShard,
    data: MemoryShard,
    seconds: u64,
}

impl Default for MemoryShards {
    fn default() -> MemoryShards {
        let manifest = Manifest { cluster_id: 1, data_shards: 1, nodes: Vec::new(), format: Default::default() };
        MemoryShards {
            manifest,
            system: MemoryShard::new(ShardId::SYSTEM),
            data: MemoryShard::new(ShardId(1)),
            seconds: 0,
        }
    }
}

impl MemoryShards {
    /// Applies a command, after encoding and decoding it as the log does.
    fn apply(&mut self, on_system: bool, command: Command) -> Reply {
        self.seconds += 1;
        let shard = if on_system { &mut self.system } else { &mut self.data };
        let batch = EntryBatch { stamp: ShardTime(self.seconds * 1_000_000), commands: vec![command], term: 0 };
        let batch: EntryBatch = codec::decode(&codec::encode(&batch)).unwrap();
        shard.machine.apply(&mut shard.rows, &batch).unwrap().remove(0)
    }

    pub fn call(&mut self, call: WebhookWrite) -> WebhookReply {
        let WebhookWrite { action, request } = call;
        let made_nowhere = action.app().is_some_and(|app| self.manifest.app_shard(app).is_none());
        if made_nowhere {
            return WebhookReply::Refused(WebhookRefusal::NoApp);
        }
        let on_system = matches!(action, WebhookAction::EventType(_)) || action.app() == Some(&AppRef::Operational);
        let (nonce, wall_ms) = ([7; 6], WALL_MS + self.seconds * 1_000);
        let command = WebhookCommand { action, request, nonce, wall_ms, trace: None };
        match self.apply(on_system, Command::Webhook(Box::new(command))) {
            Reply::Webhook(reply) => *reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn check(&mut self, mode: CheckMode, items: Vec<CheckItem>) -> CheckDecision {
        let reply = match mode {
            CheckMode::Peek => {
                let query = Query::Peek(PeekQuery { items, request_id: None, hold: None });
                let Ok(Answer::Peek(reply)) = answer(self.data.id, &self.data.rows, &query) else { panic!() };
                reply
            }
            _ => {
                let check = CheckCommand { items, request_id: None };
                let Reply::Check(reply) = self.apply(false, Command::Check(check)) else { panic!() };
                reply
            }
        };
        let CheckReply::Decided(decision) = reply else { panic!("{reply:?}") };
        super::answer(decision.results)
    }

    pub fn give_back(&mut self, command: GiveBackCommand) -> RefundReply {
        let Reply::Refund(reply) = self.apply(false, Command::GiveBack(command)) else { panic!() };
        reply
    }

    pub fn record(&mut self, outcomes: RecordOutcomes) {
        let reply = self.apply(false, Command::RecordOutcomes(outcomes));
        assert!(matches!(reply, Reply::RecordOutcomes { recorded: 1.. }), "{reply:?}");
    }

    pub fn query(&self, query: WebhookQuery) -> WebhookAnswer {
        let shard = match query.app().map(|app| self.manifest.app_shard(app)) {
            Some(None) => return WebhookAnswer::NotFound(MissingObject::App),
            Some(Some(ShardId::SYSTEM)) | None => &self.system,
            Some(Some(_)) => &self.data,
        };
        run_query(shard, query)
    }

    pub fn validated_types(&self, known: Option<u64>) -> Option<EventTypesWithSchema> {
        read_types_with_schema_if_changed(&self.system.rows, known).unwrap()
    }

    pub fn apps(&self, page: PageRequest) -> ListPage<AppView> {
        match run_query(&self.data, WebhookQuery::Apps { page }) {
            WebhookAnswer::Apps(page) => page,
            other => panic!("{other:?}"),
        }
    }
}

fn run_query(shard: &MemoryShard, query: WebhookQuery) -> WebhookAnswer {
    match answer(shard.id, &shard.rows, &Query::Webhook(query)).unwrap() {
        Answer::Webhook(answer) => answer,
        other => panic!("{other:?}"),
    }
}
