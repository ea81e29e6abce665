//! A simulated replica: a shard's rows in ordered maps, with the real state machine over them.

use std::collections::BTreeMap;

use bytes::Bytes;
use onceward_core::{
    cluster::ShardId,
    codec,
    command::{EntryBatch, Reply},
    limits::*,
    machine::ShardStateMachine,
    rows::{ReadRows, Row, Rows, RowsError, Table},
    time::ShardTime,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tables([BTreeMap<Bytes, Bytes>; 2]);

pub struct Replica {
    pub rows: Tables,
    machine: ShardStateMachine,
    policies: DecodedPolicies,
}

/// The rows as the leader's memory sees them, with a row cache that may be cold.
pub struct Cache<'r> {
    pub rows: &'r Tables,
    pub is_cold: bool,
}

impl Replica {
    /// Returns a replica that knows nothing but these rows, as after a snapshot.
    pub fn open(rows: Tables) -> Replica {
        Replica { rows, machine: ShardStateMachine::new(ShardId(1)), policies: DecodedPolicies::default() }
    }

    pub fn apply(&mut self, batch: &EntryBatch) -> (Vec<Reply>, AppliedLimitChanges) {
        let replies = self.machine.apply(&mut self.rows, batch).unwrap();
        (replies, self.machine.take_limit_changes())
    }

    /// Peeks at a bucket. Returns `None` if its policy has been deleted.
    pub fn peek(&mut self, item: CheckItem, memory: Option<&LeaderBuckets>, now: ShardTime) -> Option<ItemResult> {
        let query = PeekQuery { items: vec![item], request_id: None, hold: None };
        match query.answer(&self.rows, &mut self.policies, memory.map(|it| it as _), now).unwrap() {
            CheckReply::Decided(mut decision) | CheckReply::AwaitsHolds(mut decision) => decision.results.pop(),
            CheckReply::Refused(_) => None,
        }
    }

    /// Returns the fields of a row, private ones too. A missing row has none.
    pub fn fields<T: DeserializeOwned + Serialize>(&self, key: &[u8]) -> Value {
        let row = self.rows.get(Table::State, key).unwrap();
        serde_json::to_value(row.map(|row| codec::decode::<T>(&row).unwrap())).unwrap()
    }
}

impl ReadRows for Tables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        Ok(self.0[table as usize].get(key).cloned())
    }

    fn scan(&self, table: Table, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError> {
        let is_wanted = |key: &[u8]| key.starts_with(prefix) && after.is_none_or(|after| key > after);
        let rows = self.0[table as usize].iter().filter(|(key, _)| is_wanted(key));
        Ok(rows.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn scan_back(&self, _: Table, _: &[u8], _: Option<&[u8]>, _: usize) -> Result<Vec<Row>, RowsError> {
        unreachable!("no command on limits reads backwards")
    }
}

impl Rows for Tables {
    fn put(&mut self, table: Table, key: Bytes, value: Bytes) {
        self.0[table as usize].insert(key, value);
    }

    fn delete(&mut self, table: Table, key: Bytes) {
        self.0[table as usize].remove(&key);
    }
}

impl AppliedRowsReader for Cache<'_> {
    fn get_cached(&self, key: &[u8]) -> Option<Option<Bytes>> {
        (!self.is_cold).then(|| self.rows.get(Table::State, key).unwrap())
    }

    fn read(&self, read: &mut dyn FnMut(&dyn ReadRows) -> Result<(), RowsError>) -> Result<(), RowsError> {
        read(self.rows)
    }
}
