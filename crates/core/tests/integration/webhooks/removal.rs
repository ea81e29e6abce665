//! Tests of when webhook data is deleted, and that no rows are left behind.

use std::{cell::Cell, collections::BTreeSet};

use bytes::Bytes;
use onceward_core::{
    codec::{self, keys::Kind},
    command::*,
    rows::{ReadRows, Row, Rows, RowsError, Table},
    time::ShardTime,
    webhooks::{
        bounds::{PAYLOAD_BYTES_MAX, RESPONSE_BYTES_MAX},
        *,
    },
};

use super::{HOUR_US, RETRY, expire_all, rows_of_messages, sequence};
use crate::kit::{MemoryRows, Shard, webhooks::*};

/// All kinds of rows that belong to an application.
const KINDS_OF_APP: [Kind; 12] = [
    Kind::App,
    Kind::AppUid,
    Kind::Endpoint,
    Kind::EndpointUid,
    Kind::EndpointState,
    Kind::Message,
    Kind::Payload,
    Kind::EventId,
    Kind::Delivery,
    Kind::Due,
    Kind::Attempt,
    Kind::AttemptOfEndpoint,
];

/// Returns a shard where `acme` has two endpoints, deliveries in every state, and more rows than one step removes.
fn shard_with_many_rows() -> (Shard, EndpointKey, EndpointKey) {
    let mut shard = Shard::with_acme();
    let (one, two) =
        (shard.endpoint_of(acme(), Some("one"), catch_all_endpoint()), shard.endpoint(catch_all_endpoint()));
    for n in 0..400 {
        shard.now += 1;
        let message = shard.publish(message_with_id(&format!("evt-{n}"), "{}"));
        match n % 4 {
            0 => {}
            1 => shard.report_one(one, message, 0, RETRY),
            2 => shard.report_one(one, message, 0, DeliveryVerdict::Succeeded),
            _ => shard.report_one(one, message, 0, DeliveryVerdict::Exhausted),
        }
        if n % 2 == 0 {
            shard.report_one(two, message, 0, RETRY);
        }
    }
    (shard, one, two)
}

/// Counts the rows of all kinds that an application has.
fn rows_of_apps(shard: &Shard) -> usize {
    KINDS_OF_APP.iter().chain(&[Kind::BulkDeletion]).map(|&kind| shard.rows_of(kind)).sum()
}

#[test]
fn a_deleted_application_leaves_nothing_behind_and_is_removed_in_bounded_steps() {
    let (mut shard, one, two) = shard_with_many_rows();
    let pending = shard.pending(one);
    shard.machine.take_changed_keys();
    assert_eq!(shard.act(WebhookAction::DeleteApp { app: acme() }), WebhookReply::Done);
    assert_eq!(shard.machine.take_changed_keys().len(), 2, "the dispatcher is told of both endpoints");
    assert_eq!([shard.target_of(one), shard.target_of(two)], [None, None]);
    assert_eq!(shard.refused(publishing(message("{}"))), WebhookRefusal::NoApp);
    // The outcomes of attempts in flight are ignored, even while the rows are being removed.
    let late = |shard: &mut Shard| {
        let rows = shard.rows.clone();
        let late = |item: &DueIndexEntry| outcome(one, item.message, 1, RETRY);
        assert_eq!(shard.report(pending.iter().map(late).collect()), 0);
        assert_eq!(shard.rows, rows);
    };
    late(&mut shard);
    let mut steps = 0;
    while rows_of_apps(&shard) > 0 {
        let before = rows_of_apps(&shard);
        shard.now += 1;
        shard.run_batches();
        assert!(before - rows_of_apps(&shard) <= 320, "a step of {}", before - rows_of_apps(&shard));
        late(&mut shard);
        steps += 1;
    }
    assert!(steps > 2, "in {steps} steps");
    // A new application with the same name inherits nothing from the old one.
    shard.app("acme");
    let new = shard.endpoint_of(acme(), Some("one"), catch_all_endpoint());
    let message = shard.publish(message_with_id("evt-1", "other"));
    assert_eq!(sequence(&shard, new, message), 1);
    // Expiry visits the old application's messages when their retention ends, and finds them gone.
    shard.report_one(new, message, 0, DeliveryVerdict::Succeeded);
    shard.now += 2 * RETENTION_US;
    expire_all(&mut shard);
    assert!(shard.rows.expiry.is_empty());
    assert_eq!(shard.rows_of(Kind::Message), 0);
}

/// A row store that tracks the reads and deletions of a removal. On disk, every scan has to skip the tombstones of the
/// deleted rows in its range.
struct ScanCheckingRows<'a> {
    rows: &'a mut MemoryRows,
    removed: &'a mut BTreeSet<Bytes>,
    read_bytes: Cell<usize>,
}

impl ScanCheckingRows<'_> {
    fn record_read(&self, value: &Bytes) {
        self.read_bytes.set(self.read_bytes.get() + value.len());
    }
}

impl ReadRows for ScanCheckingRows<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        let found = self.rows.get(table, key)?;
        found.iter().for_each(|value| self.record_read(value));
        Ok(found)
    }

    fn scan(&self, table: Table, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError> {
        let found = self.rows.scan(table, prefix, after, limit)?;
        found.iter().for_each(|(_, value)| self.record_read(value));
        if table == Table::State {
            let end = found.last().filter(|_| found.len() == limit).map(|(key, _)| key);
            let is_passed = |key: &&Bytes| {
                key.starts_with(prefix) && after.is_none_or(|after| after < *key) && end.is_none_or(|end| *key < end)
            };
            assert_eq!(self.removed.iter().find(is_passed), None, "passed over by a scan of {prefix:02x?}");
        }
        Ok(found)
    }

    fn scan_back(&self, _: Table, _: &[u8], _: Option<&[u8]>, _: usize) -> Result<Vec<Row>, RowsError> {
        unreachable!("nothing is removed backwards")
    }
}

impl Rows for ScanCheckingRows<'_> {
    fn put(&mut self, table: Table, key: Bytes, value: Bytes) {
        self.rows.put(table, key, value);
    }

    fn delete(&mut self, table: Table, key: Bytes) {
        if table == Table::State {
            self.removed.insert(key.clone());
        }
        self.rows.delete(table, key);
    }
}

/// Runs all pending removals, and returns the number of entries that they took.
fn run_removals_checking_scans(shard: &mut Shard) -> usize {
    let (mut removed, mut entries) = (BTreeSet::new(), 0);
    while shard.rows_of(Kind::BulkDeletion) > 0 {
        shard.now += 1;
        let commands = vec![Command::RunBackgroundBatch];
        let batch = EntryBatch { stamp: ShardTime(shard.now), commands, term: 0 };
        let mut rows = ScanCheckingRows { rows: &mut shard.rows, removed: &mut removed, read_bytes: Cell::new(0) };
        shard.machine.apply(&mut rows, &batch).expect("memory rows are sound");
        assert!(rows.read_bytes.get() <= 2 << 20, "{} bytes in one entry", rows.read_bytes.get());
        entries += 1;
    }
    entries
}

#[test]
fn removal_resumes_at_its_cursor_and_reads_little_per_entry() {
    let mut shard = Shard::with_acme();
    let (busy, other) = (shard.endpoint(catch_all_endpoint()), shard.endpoint(catch_all_endpoint()));
    let payload = Bytes::from(vec![b'1'; PAYLOAD_BYTES_MAX]);
    for _ in 0..70 {
        let message = shard.publish(NewMessage { payload: payload.clone(), ..message("") });
        for tries in 0..20 {
            let mut failed = outcome(busy, message, tries, RETRY);
            failed.response.body = "x".repeat(RESPONSE_BYTES_MAX);
            assert_eq!(shard.report(vec![failed]), 1);
        }
        shard.report_one(other, message, 0, RETRY);
    }
    shard.delete_endpoint(busy);
    assert!(run_removals_checking_scans(&mut shard) > 1);
    assert_eq!((shard.rows_of(Kind::AttemptOfEndpoint), shard.rows_of(Kind::Due)), (70, 70), "those of the other");
    shard.act(WebhookAction::DeleteApp { app: acme() });
    assert!(run_removals_checking_scans(&mut shard) > 10);
    assert_eq!(rows_of_apps(&shard), 0);
}

#[test]
fn removal_without_a_stored_cursor_also_leaves_no_rows() {
    let (mut shard, ..) = shard_with_many_rows();
    shard.act(WebhookAction::DeleteApp { app: acme() });
    // Simulate an older removal, which deleted messages and attempts before their dependent rows.
    let mut number = 0;
    shard.rows.state.retain(|key, _| {
        number += 1;
        !matches!(Kind::from_key(key), Some(Kind::Message | Kind::Attempt)) || number % 2 == 0
    });
    let clearing = shard.rows.state.iter_mut().filter(|(key, _)| Kind::from_key(key) == Some(Kind::BulkDeletion));
    clearing.for_each(|(_, mark)| *mark = codec::encode(&()));
    expire_all(&mut shard);
    assert_eq!(rows_of_apps(&shard), 0);
}

#[test]
fn deleting_an_endpoint_drops_its_pending_deliveries_and_leaves_other_endpoints_alone() {
    let (mut shard, one, two) = shard_with_many_rows();
    let (kept, attempts) = (shard.pending(two), shard.rows_of(Kind::Attempt));
    let (late, view) = (shard.pending(one)[0].message, shard.view_of(one));
    shard.delete_endpoint(one);
    assert_eq!(shard.target_of(one), None);
    assert_eq!(shard.report(vec![outcome(one, late, 0, DeliveryVerdict::Succeeded)]), 0);
    let gone = &shard.deliveries_of(late)[0];
    assert_eq!((gone.endpoint_id, &gone.endpoint, gone.status), (one.endpoint, &Some(view), DeliveryStatus::Failed));
    assert_eq!(gone.next_attempt_wall_ms, None, "nobody tries it any more");
    expire_all(&mut shard);
    assert!(shard.pending(one).is_empty());
    assert_eq!(shard.pending(two), kept);
    assert_eq!(pending_endpoints(&shard.rows, None, 9).unwrap().len(), 1);
    assert_eq!(shard.rows_of(Kind::BulkDeletion), 0);
    assert_eq!(shard.rows_of(Kind::Attempt), attempts, "what was tried is listed with its message");
    let missing = shard.query_webhooks(WebhookQuery::AttemptsOfEndpoint {
        app: acme(),
        endpoint: EndpointRef::Uid(name("one")),
        filter: AttemptFilter::default(),
        page: full_page(),
    });
    assert_eq!(missing, WebhookAnswer::NotFound(MissingObject::Endpoint));
    // The deleted endpoint doesn't keep any message from expiring.
    for item in kept {
        assert!(shard.report(vec![outcome(two, item.message, 1, DeliveryVerdict::Succeeded)]) <= 1);
        shard.report(vec![outcome(two, item.message, 0, DeliveryVerdict::Succeeded)]);
    }
    shard.now += RETENTION_US;
    expire_all(&mut shard);
    assert_eq!(
        (shard.rows_of(Kind::Delivery), shard.rows_of(Kind::Attempt), shard.rows_of(Kind::AttemptOfEndpoint)),
        (0, 0, 0)
    );
}

#[test]
fn message_and_all_its_rows_are_deleted_when_its_retention_ends() {
    let mut shard = Shard::with_acme();
    let (one, two) = (shard.endpoint(catch_all_endpoint()), shard.endpoint(catch_all_endpoint()));
    let message = shard.publish(message_with_id("evt", "{}"));
    shard.report_one(one, message, 0, RETRY);
    shard.report_one(one, message, 1, DeliveryVerdict::Succeeded);
    shard.report_one(two, message, 0, DeliveryVerdict::Exhausted);
    shard.now += RETENTION_US - 1;
    shard.expire();
    assert_eq!(shard.attempts_of(message).len(), 3);
    assert!(shard.payload_of(message).is_some());
    shard.now += 1;
    assert_eq!(shard.expire(), 1);
    assert_eq!((rows_of_messages(&shard), shard.rows.expiry.len()), (0, 0));
}

#[test]
fn message_with_very_many_attempts_is_deleted_in_several_steps() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let message = shard.publish(message("{}"));
    for tries in 0..1_500 {
        shard.report_one(endpoint, message, tries, DeliveryVerdict::Retry { after_us: 0 });
    }
    shard.report_one(endpoint, message, 1_500, DeliveryVerdict::Succeeded);
    shard.now += RETENTION_US;
    assert_eq!(shard.expire(), 1);
    assert!(rows_of_messages(&shard) > 0);
    expire_all(&mut shard);
    assert_eq!((rows_of_messages(&shard), shard.rows.expiry.len()), (0, 0));
}

#[test]
fn a_pending_delivery_keeps_its_message_unless_its_endpoint_is_disabled_or_gone() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let message = shard.publish(message("{}"));
    shard.report_one(endpoint, message, 0, DeliveryVerdict::Retry { after_us: 2 * RETENTION_US });
    shard.now += RETENTION_US + DAY_US;
    expire_all(&mut shard);
    assert_eq!(shard.payload_of(message), Some(Bytes::from_static(b"{}")));
    assert!(pending_delivery(&shard.rows, endpoint, message).unwrap().is_some());

    for way in 0..3 {
        let mut shard = shard.reopened();
        match way {
            0 => shard.report_one(endpoint, message, 1, DeliveryVerdict::Succeeded),
            1 => shard.set_disabled(endpoint, true),
            _ => shard.delete_endpoint(endpoint),
        }
        // Expiry checks the message every hour.
        shard.now += HOUR_US;
        expire_all(&mut shard);
        let of_endpoint = shard.rows_of(Kind::DeletedEndpoint);
        assert_eq!((rows_of_messages(&shard), shard.rows.expiry.len()), (0, of_endpoint), "{way}");
    }
}

#[test]
fn payload_with_a_shorter_retention_is_deleted_before_its_message() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let sensitive = |id: &str| NewMessage { payload_retention_us: Some(DAY_US), ..message_with_id(id, "{}") };
    let (delivered, pending) = (shard.publish(sensitive("1")), shard.publish(sensitive("2")));
    shard.report_one(endpoint, delivered, 0, DeliveryVerdict::Succeeded);
    shard.now += DAY_US - 1;
    shard.expire();
    assert!(shard.payload_of(delivered).is_some());
    shard.now += 1;
    expire_all(&mut shard);
    assert_eq!(shard.payload_of(delivered), None);
    assert!(shard.payload_of(pending).is_some(), "it is still to be delivered");
    assert_eq!(shard.attempts_of(delivered).len(), 1);
    assert_eq!(shard.publish_again(sensitive("1")), (delivered, true), "its event id is known");

    // A disabled endpoint doesn't keep the payload: its pending deliveries fail.
    shard.set_disabled(endpoint, true);
    shard.now += HOUR_US;
    expire_all(&mut shard);
    assert_eq!(shard.payload_of(pending), None);
    assert_eq!(shard.status(endpoint, pending), Some(DeliveryStatus::Failed));
    shard.set_disabled(endpoint, false);
    assert!(shard.pending(endpoint).is_empty());
    shard.now += RETENTION_US;
    expire_all(&mut shard);
    assert_eq!((rows_of_messages(&shard), shard.rows.expiry.len()), (0, 0));

    // A payload is never kept longer than its message.
    let longer = NewMessage { payload_retention_us: Some(2 * RETENTION_US), ..message("{}") };
    let longer = shard.publish(longer);
    shard.report_one(endpoint, longer, 0, DeliveryVerdict::Succeeded);
    shard.now += RETENTION_US;
    expire_all(&mut shard);
    assert_eq!(rows_of_messages(&shard), 0);
}

#[test]
fn bulk_deletes_are_split_so_other_commands_are_not_blocked() {
    let mut shard = Shard::with_acme();
    let endpoints: Vec<_> = (0..100).map(|_| shard.endpoint(catch_all_endpoint())).collect();
    for _ in 0..80 {
        let message = shard.publish(message("{}"));
        shard.report(
            endpoints.iter().map(|&endpoint| outcome(endpoint, message, 0, DeliveryVerdict::Succeeded)).collect(),
        );
    }
    shard.now += RETENTION_US;
    let mut entries = 0;
    while rows_of_messages(&shard) > 0 {
        let before = rows_of_messages(&shard);
        shard.now += 1;
        shard.expire();
        let gone = before - rows_of_messages(&shard);
        assert!((1..10_000).contains(&gone), "{gone} rows");
        entries += 1;
    }
    assert!(entries > 2, "in {entries} entries");
    assert!(shard.rows.expiry.is_empty());
}
