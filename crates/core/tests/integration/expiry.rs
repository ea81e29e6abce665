//! Tests that expiry prefetches the rows that it is about to read, so that a slow disk can fetch them in parallel.

use std::cell::RefCell;

use bytes::Bytes;
use onceward_core::{
    codec::keys::Kind,
    command::{Command, EntryBatch},
    idempotency::BeginCommand,
    rows::{ReadRows, Row, Rows, RowsError, Table},
    time::ShardTime,
};

use crate::kit::{MemoryRows, Shard, idempotency::key, token_bucket, webhooks::*};

const KINDS: [Kind; 3] = [Kind::Record, Kind::Bucket, Kind::Message];
const EACH: usize = 200;

/// A row store that panics if a row of `KINDS` is read without having been prefetched.
struct PrefetchCheckingRows<'a> {
    rows: &'a mut MemoryRows,
    prefetched: RefCell<Vec<Vec<Bytes>>>,
}

impl ReadRows for PrefetchCheckingRows<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        if table == Table::State && Kind::from_key(key).is_some_and(|kind| KINDS.contains(&kind)) {
            assert!(self.prefetched.borrow().iter().flatten().any(|row| row == key), "{:?}", Kind::from_key(key));
        }
        self.rows.get(table, key)
    }

    fn scan(&self, table: Table, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError> {
        self.rows.scan(table, prefix, after, limit)
    }

    fn scan_back(&self, table: Table, prefix: &[u8], before: Option<&[u8]>, n: usize) -> Result<Vec<Row>, RowsError> {
        self.rows.scan_back(table, prefix, before, n)
    }
}

impl Rows for PrefetchCheckingRows<'_> {
    fn put(&mut self, table: Table, key: Bytes, value: Bytes) {
        self.rows.put(table, key, value);
    }

    fn delete(&mut self, table: Table, key: Bytes) {
        self.rows.delete(table, key);
    }

    fn read_ahead(&self, keys: &[Bytes]) {
        self.prefetched.borrow_mut().push(keys.to_vec());
    }
}

#[test]
fn expiry_prefetches_records_buckets_and_messages_in_large_batches() {
    let mut shard = Shard::with_acme();
    shard.policy("api", token_bucket("1/h", 10));
    for name in (0..EACH).map(|number| number.to_string()) {
        shard.start(BeginCommand { key: key(&name), ..shard.begin_command("a") });
        shard.checks(&[("api", &name, 1)]);
        shard.publish(message("{}"));
    }
    assert_eq!(KINDS.map(|kind| shard.rows_of(kind)), [EACH; 3]);

    let now = ShardTime(shard.now + 100 * RETENTION_US);
    let batch = EntryBatch { stamp: now, commands: vec![Command::Expire { up_to: now, limit: 1_024 }], term: 0 };
    let mut rows = PrefetchCheckingRows { rows: &mut shard.rows, prefetched: RefCell::default() };
    shard.machine.apply(&mut rows, &batch).unwrap();
    let groups = rows.prefetched.into_inner().len();
    assert!(groups < 10, "{groups}");
    assert_eq!(KINDS.map(|kind| shard.rows_of(kind)), [0; 3]);
}
