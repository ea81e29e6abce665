//! Fuzzes the data on disk: the values and keys of rows, snapshot files, and the log. It also runs `apply` on rows with
//! arbitrary content. Errors are fine, but panics are not.

#![no_main]

use std::sync::Arc;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use onceward_core::{
    cluster::{Manifest, NodeId, ShardId},
    codec::{
        self,
        keys::{self, Kind},
    },
    command::{EntryBatch, Reply},
    idempotency::{self, Account, Key, RecordState},
    limits::{
        Bucket, CheckItem, FillLevel, HoldId, LeaderChangeHistory, PeekQuery, Policy, PolicyChain, PolicyName,
        PolicySpec,
    },
    machine::ShardStateMachine,
    query::{Answer, Query, answer},
    rows::{Rows, Table},
    system::NodeRecord,
    time::{ShardAndWallTime, ShardTime},
    webhooks::{
        self, AppId, AppRef, AttemptFilter, DeliveryAttemptId, DueIndexEntry, EndpointId, EndpointKey, EndpointRef,
        MessageFilter, MessageId, MessageRef, Name, PageRequest, WebhookQuery, due_deliveries, pending_delivery,
        pending_endpoints, read_delivery_target,
    },
};
use onceward_fuzz::{assert_bounded, assert_round_trips, dispatch, memory_bytes_max};
use onceward_storage::{
    DiskSpace, Family, MemoryStore, ShardState, SnapshotInstall, SnapshotReader, StateHash, Store, WriteSet,
    keys as disk_keys,
};
use xxhash_rust::xxh3::xxh3_128;

const READERS: &[fn(&[u8])] = &[
    values,
    row_keys,
    |input| apply(ShardId::SYSTEM, input),
    |input| apply(ShardId(1), input),
    snapshot,
    |input| snapshot(&with_valid_checksums(input)),
    log,
    state_head,
];

fuzz_target!(|input: &[u8]| assert_bounded(2 * memory_bytes_max(input), || dispatch(READERS, input)));

fn values(bytes: &[u8]) {
    assert_round_trips::<ShardTime>(bytes);
    assert_round_trips::<ShardAndWallTime>(bytes);
    assert_round_trips::<PolicyChain>(bytes);
    assert_round_trips::<Bucket>(bytes);
    assert_round_trips::<FillLevel>(bytes);
    assert_round_trips::<LeaderChangeHistory>(bytes);
    assert_round_trips::<PolicyName>(bytes);
    assert_round_trips::<PolicySpec>(bytes);
    assert_round_trips::<Policy>(bytes);
    assert_round_trips::<Manifest>(bytes);
    assert_round_trips::<NodeRecord>(bytes);
    assert_round_trips::<EntryBatch>(bytes);
    assert_round_trips::<Reply>(bytes);
    assert_round_trips::<Query>(bytes);
    assert_round_trips::<Answer>(bytes);
    idempotency::fuzzing::fuzz_record(bytes);
    (0..=u8::MAX).filter_map(|tag| Kind::from_key(&[tag])).for_each(|kind| {
        webhooks::fuzzing::fuzz_row(kind, bytes);
    });
    onceward_shard::fuzzing::identity(bytes);
    onceward_consensus::fuzzing::applied_position(bytes);
}

fn row_keys(bytes: &[u8]) {
    if let Some((policy, key)) = keys::parse_bucket(bytes) {
        assert_eq!(keys::bucket(policy, key), bytes);
    }
    if let Some(policy) = keys::parse_default_bucket(bytes) {
        assert!(bytes.starts_with(&keys::default_bucket(policy, None)));
    }
    if let Some(revision) = keys::parse_revision(bytes) {
        assert_eq!(keys::revision(revision), bytes);
    }
    if let Some((endpoint, item)) = keys::parse_delivery_due(bytes) {
        assert_eq!(keys::delivery_due(endpoint, item), bytes);
    }
    if let Ok(text) = str::from_utf8(bytes) {
        assert!(AppId::parse(text).is_none_or(|id| id.to_string() == text));
        assert!(DeliveryAttemptId::parse(text).is_none_or(|id| id.to_string() == text));
    }
    let bytes = Bytes::copy_from_slice(bytes);
    if let Some((at, row)) = keys::parse_expiry_entry(&bytes) {
        assert_eq!(keys::expiry_entry(at, &row), bytes);
    }
    if let Some(index) = disk_keys::log_index(&bytes) {
        assert_eq!(disk_keys::log_entry(ShardId(u16::from_be_bytes([bytes[0], bytes[1]])), index), *bytes);
    }
}

/// Splits an input into chunks. Each chunk has a byte for its kind, a length (u16 big-endian), and that many bytes, or
/// fewer at the end of the input.
fn input_chunks(mut input: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (&[what, high, low], rest) = input.split_first_chunk()?;
        let length = usize::from(u16::from_be_bytes([high, low])).min(rest.len());
        let (chunk, rest) = rest.split_at(length);
        input = rest;
        Some((what, chunk))
    })
}

/// The kind of a chunk that is an [`EntryBatch`]. All other chunks are rows.
const BATCH: u8 = 0x40;
/// A flag on a row's number that schedules the row for the time (u64 big-endian) in the chunk, instead of writing it.
const SCHEDULED: u8 = 0x80;

/// Writes each row chunk under the key that its number selects, and then applies the batches in order. Rows after a
/// batch are ignored, because only the state machine changes rows while it runs.
///
/// The result must be the same whether a shard keeps running, or restarts from its store before each batch.
fn apply(shard: ShardId, input: &[u8]) {
    let row_keys = row_keys_by_number();
    let (mut running, mut restarted) = (empty_state(shard), empty_state(shard));
    let mut machine = ShardStateMachine::new(shard);
    let mut runs = false;
    for (what, chunk) in input_chunks(input) {
        if what == BATCH {
            runs = true;
            let Ok(batch) = codec::decode::<EntryBatch>(chunk) else { return };
            let replies = machine.apply(&mut running, &batch);
            restarted.flush().expect("memory takes every write");
            let replies_again = ShardStateMachine::new(shard).apply(&mut restarted, &batch);
            let (Ok(replies), Ok(replies_again)) = (&replies, &replies_again) else {
                assert!(replies.is_err() && replies_again.is_err());
                return;
            };
            assert_eq!(replies, replies_again);
            assert_eq!(replies.len(), batch.commands.len());
            assert_round_trips::<Vec<Reply>>(&codec::encode(replies));
        } else if let Some(key) = row_keys.get(usize::from(what & !SCHEDULED)).filter(|_| !runs) {
            let due = || Some(keys::expiry_entry(ShardTime(u64::from_be_bytes(chunk.try_into().ok()?)), key));
            for rows in [&mut running, &mut restarted] {
                match what & SCHEDULED {
                    0 => rows.put(Table::State, key.clone(), Bytes::copy_from_slice(chunk)),
                    _ => due().into_iter().for_each(|due| rows.put(Table::Expiry, due, Bytes::new())),
                }
            }
        }
    }
    assert_eq!(hash(&mut running), hash(&mut restarted));
    for query in queries() {
        // Ignore errors, because a row that no command has read may be corrupt.
        drop(answer(shard, &running, &query));
    }
    dispatch_from(&running);
}

/// Returns the row keys that an input selects by number. Add new keys only at the end, because the seeds refer to them
/// by number.
fn row_keys_by_number() -> Vec<Bytes> {
    let (endpoint, message, attempt) = ids();
    let (app, operational_endpoint) = (endpoint.app, EndpointKey { app: AppId::OPERATIONAL, ..endpoint });
    vec![
        keys::CLOCK.clone(),
        keys::SYNCED_REVISION.clone(),
        keys::policy_chain("api"),
        keys::policy_chain("window"),
        keys::bucket("api", "k"),
        keys::bucket("api", "key_123"),
        keys::bucket("window", "k"),
        keys::admitted_request_id("api", "k", "r"),
        keys::admitted_request_id("api", "key_123", "req-1"),
        keys::hold(HoldId(5)),
        keys::POLICY_TOTALS.clone(),
        keys::policy("api"),
        keys::policy("window"),
        keys::revision(1),
        keys::revision(7),
        keys::MANIFEST.clone(),
        keys::node(NodeId(2)),
        keys::record("acme", "k"),
        keys::record("acme", "8e03978e-40d5"),
        keys::TOKENS.clone(),
        keys::indeterminate_index(&keys::record("acme", "k")),
        keys::indeterminate_index(&keys::record("acme", "8e03978e-40d5")),
        keys::IDS.clone(),
        keys::app(app),
        keys::app(AppId::OPERATIONAL),
        keys::app_uid("acme"),
        keys::endpoint(endpoint),
        keys::endpoint(operational_endpoint),
        keys::endpoint_uid(app, "hook"),
        keys::endpoint_state(endpoint),
        keys::message(app, message),
        keys::message(AppId::OPERATIONAL, message),
        keys::payload(app, message),
        keys::event_id(app, "evt-1"),
        keys::delivery(endpoint, message),
        keys::delivery_due(endpoint, DueIndexEntry { at: ShardTime(7_000_000), message }),
        keys::attempt(app, message, attempt),
        keys::attempt_of_endpoint(endpoint, attempt),
        keys::stored_reply("token", "8e03978e-40d5"),
        keys::app_deletion_task(app),
        keys::endpoint_deletion_task(endpoint),
        keys::event_type("invoice.paid"),
        keys::EVENT_TYPES.clone(),
        keys::OPERATIONAL_REVISION.clone(),
        keys::FORMAT.clone(),
        keys::LEADER_HISTORY.clone(),
        keys::default_bucket("api", None),
        keys::default_bucket("api", Some("pro")),
        keys::assignment("api", 1, "k"),
        keys::quota("api", "k"),
        keys::slots("api", "k"),
        keys::leases("k", "r"),
        keys::DATE.clone(),
        keys::time_zone("UTC"),
    ]
}

/// Returns the same ids as the golden files use.
fn ids() -> (EndpointKey, MessageId, DeliveryAttemptId) {
    let app = AppId::parse("app_000000000000001AbvLS5ieAWTS").expect("an id");
    let endpoint = EndpointId::parse("ep_000000000000001AbvLS5ieAWTT").expect("an id");
    let message = MessageId::parse("msg_000000000000001AbvLS5ieAWTU").expect("an id");
    let attempt = DeliveryAttemptId::parse("atmpt_000000000000001AbvLS5ieAWTV").expect("an id");
    (EndpointKey { app, endpoint }, message, attempt)
}

fn queries() -> Vec<Query> {
    let (account, key) = (Account::parse("acme").expect("an account"), Key::parse("k").expect("a key"));
    let list = |state| Query::Records { account: account.clone(), state, after: None, limit: 9 };
    let mut queries = vec![
        Query::Policy { name: "api".to_owned() },
        Query::Policies { after: None, limit: 1 },
        Query::PolicyChanges { since: 0, bytes_max: 1_000 },
        Query::SyncedRevision,
        Query::Nodes,
        Query::Clock,
        list(None),
        list(Some(RecordState::Indeterminate)),
        Query::Record { account: account.clone(), key: key.clone() },
        Query::Replay { account: account.clone(), key: key.clone(), fingerprint: "f".to_owned(), bytes_max: None },
        Query::HasAttemptEnded { account, key, token: 1 },
    ];
    let check = |key: &str| CheckItem::new("api", key, 1);
    let items = vec![check("k"), check("held")];
    queries.push(Query::Peek(PeekQuery { items, request_id: Some("id".to_owned()), hold: Some(HoldId(1)) }));
    queries.extend(queries_of_webhooks().map(Query::Webhook));
    queries
}

fn queries_of_webhooks() -> [WebhookQuery; 17] {
    let (EndpointKey { endpoint, .. }, message, attempt) = ids();
    let name = |text: &str| Name::parse(text).expect("a name");
    let (app, by_id) = (AppRef::Uid(name("acme")), AppRef::Id(ids().0.app));
    let (endpoint, hook) = (EndpointRef::Id(endpoint), EndpointRef::Uid(name("hook")));
    let (by_event, message) = (MessageRef::EventId(name("evt-1")), MessageRef::Id(message));
    let page = PageRequest { cursor: None, backwards: false, descending: true, limit: 9 };
    let filter = || MessageFilter { event_types: Some(vec![name("invoice.paid")]), ..MessageFilter::default() };
    let attempts = || AttemptFilter { message: filter(), ..AttemptFilter::default() };
    let with_payload = true;
    [
        WebhookQuery::App { app: app.clone() },
        WebhookQuery::Apps { page },
        WebhookQuery::Endpoint { app: app.clone(), endpoint: hook.clone() },
        WebhookQuery::Endpoints { app: AppRef::Operational, page },
        WebhookQuery::Endpoints { app: app.clone(), page },
        WebhookQuery::Secret { app: app.clone(), endpoint: endpoint.clone() },
        WebhookQuery::Headers { app: by_id.clone(), endpoint: hook },
        WebhookQuery::Message { app: by_id.clone(), message: by_event, with_payload },
        WebhookQuery::Messages { app: app.clone(), filter: filter(), with_payload, page },
        WebhookQuery::AttemptsOfMessage { app: by_id.clone(), message: message.clone(), filter: attempts(), page },
        WebhookQuery::AttemptsOfEndpoint { app: by_id, endpoint, filter: attempts(), page },
        WebhookQuery::Attempt { app: app.clone(), message: message.clone(), attempt },
        WebhookQuery::Deliveries { app, message, page },
        WebhookQuery::EventType { name: name("invoice.paid") },
        WebhookQuery::EventTypes { cursor: None, backwards: true, descending: false, include_archived: true, limit: 9 },
        WebhookQuery::OperationalEndpoints,
        WebhookQuery::OperationalRevision,
    ]
}

/// Makes the same reads of the state as the webhook dispatcher does.
fn dispatch_from(state: &ShardState) {
    let until = ShardTime(u64::MAX);
    for (endpoint, _) in pending_endpoints(state, None, 9).unwrap_or_default() {
        drop(read_delivery_target(state, endpoint, until));
        let (items, _) = due_deliveries(state, endpoint, until, None, 9).unwrap_or_default();
        items.iter().for_each(|item| drop(pending_delivery(state, endpoint, item.item.message)));
    }
}

fn empty_state(shard: ShardId) -> ShardState {
    ShardState::open(Arc::new(MemoryStore::new()), shard).expect("an empty store holds an empty state")
}

fn hash(state: &mut ShardState) -> StateHash {
    state.flush().and_then(|()| state.rows().freeze()?.hash()).expect("memory takes and gives back every row")
}

/// Reads a snapshot. If it is valid, its chunks must add up to the same bytes, and after installing them the state must
/// have the hash that the snapshot contains.
fn snapshot(bytes: &[u8]) {
    const SHARD: ShardId = ShardId(1);
    let (mut reader, mut chunks) = (SnapshotReader::new(SHARD), Vec::new());
    reader.push(bytes);
    let expected = loop {
        let Ok(Some(chunk)) = reader.next_chunk(|_, _, _| Ok(())) else { return };
        chunks.push(chunk);
        if let Some((_, hash)) = reader.verified_totals() {
            break hash;
        }
    };
    assert!(bytes.starts_with(&chunks.concat()));

    let mut state = empty_state(SHARD);
    let mut install = begin_install(&mut state);
    chunks.iter().for_each(|chunk| install.load_chunk(chunk).expect("the piece was verified"));
    state.switch_to(install.finish().expect("the snapshot was verified")).expect("memory takes every write");
    assert_eq!(hash(&mut state), expected);
}

fn begin_install(state: &mut ShardState) -> SnapshotInstall {
    state.begin_install(DiskSpace::new(Arc::clone(state.rows().store()), 0))
}

/// Builds a snapshot file with valid checksums and a valid footer from the chunks of an input. The first is the applied
/// position, and the others are the bodies of the file's chunks.
fn with_valid_checksums(input: &[u8]) -> Vec<u8> {
    let mut chunks = input_chunks(input).map(|(_, chunk)| chunk);
    let applied = chunks.next().unwrap_or_default();
    let mut file = [b"ONCESNAP\0\x01\0\x01", &(applied.len() as u32).to_be_bytes()[..], applied].concat();
    append_checksum(&mut file, 0);
    let mut rows = Vec::new();
    for body in chunks {
        let start = file.len();
        file.push(1);
        file.extend_from_slice(&(body.len() as u32).to_be_bytes());
        file.extend_from_slice(body);
        append_checksum(&mut file, start);
        rows.extend_from_slice(body);
    }
    let start = file.len();
    file.push(2);
    file.extend_from_slice(&count_rows(&rows).to_be_bytes());
    file.extend_from_slice(&xxh3_128(&rows).to_be_bytes());
    append_checksum(&mut file, start);
    file
}

fn append_checksum(file: &mut Vec<u8>, start: usize) {
    let crc = crc32c::crc32c(&file[start..]);
    file.extend_from_slice(&crc.to_be_bytes());
}

/// Counts the rows before the first incomplete one. A row has a table (u8), the lengths of key and value (u32
/// big-endian), the key and the value.
fn count_rows(mut rows: &[u8]) -> u64 {
    let mut count = 0;
    while let Some((&[_, k0, k1, k2, k3, v0, v1, v2, v3], rest)) = rows.split_first_chunk() {
        let length = |bytes| u32::from_be_bytes(bytes) as usize;
        let Some(rest) = rest.get(length([k0, k1, k2, k3]) + length([v0, v1, v2, v3])..) else { break };
        (rows, count) = (rest, count + 1);
    }
    count
}

/// Opens a log whose rows are the chunks of the input. Kinds 0 to 2 are its vote, committed and purged positions, and 3
/// to 0x7f are entries from index 0 on. Higher kinds are the entries just below the highest possible index, because
/// sums could overflow there.
fn log(input: &[u8]) {
    const SHARD: ShardId = onceward_consensus::fuzzing::SHARD;
    let mut set = WriteSet::new();
    for (what, chunk) in input_chunks(input) {
        match what {
            0 => set.put(Family::RaftMeta, disk_keys::vote(SHARD), chunk),
            1 => set.put(Family::RaftMeta, disk_keys::committed(SHARD), chunk),
            2 => set.put(Family::RaftMeta, disk_keys::purged(SHARD), chunk),
            3..=0x7f => set.put(Family::RaftLog, disk_keys::log_entry(SHARD, u64::from(what - 3)), chunk),
            _ => set.put(Family::RaftLog, disk_keys::log_entry(SHARD, u64::MAX - u64::from(u8::MAX - what)), chunk),
        }
    }
    drop(onceward_consensus::fuzzing::open_log(store_of(&set)));
}

/// Writes the row that says which generation of rows is the state of shard 1. If that row can be read, it must be
/// possible to replace the state.
fn state_head(row: &[u8]) {
    const SHARD: ShardId = ShardId(1);
    // A test in `onceward_storage` makes sure that this key doesn't change.
    const KEY: [u8; 3] = [0, 1, 5];
    let mut set = WriteSet::new();
    set.put(Family::RaftMeta, KEY, row);
    let Ok(mut state) = ShardState::open(store_of(&set), SHARD) else { return };
    state.put(Table::State, keys::CLOCK.clone(), codec::encode(&ShardTime(7)));
    let before = hash(&mut state);
    let mut reopened = ShardState::open(Arc::clone(state.rows().store()), SHARD).expect("what was just written");
    assert_eq!(reopened.applied(), state.applied());
    assert_eq!(hash(&mut reopened), before);
    drop(begin_install(&mut reopened));
}

fn store_of(set: &WriteSet) -> Arc<dyn Store> {
    let store = MemoryStore::new();
    store.write(set).expect("memory takes every write");
    Arc::new(store)
}
