//! The keys of idempotency records.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{Kind, expiry_entry, new_key_buffer, parse_expiry_entry};
use crate::time::ShardTime;

pub fn record(account: &str, key: &str) -> Bytes {
    let mut bytes = start_record_key(account, key.len());
    bytes.put_slice(key.as_bytes());
    bytes.freeze()
}

/// Parses the row key of an idempotency record into its account and its idempotency key.
pub fn parse_record(row: &[u8]) -> Option<(&str, &str)> {
    let (account_len, rest) = row.strip_prefix(&[Kind::Record as u8])?.split_first()?;
    let (account, key) = rest.split_at_checked(usize::from(*account_len))?;
    Some((str::from_utf8(account).ok()?, str::from_utf8(key).ok()?))
}

/// Returns the key prefix of all idempotency records of an account.
pub fn records_prefix(account: &str) -> Bytes {
    start_record_key(account, 0).freeze()
}

/// Returns the key of the index row that marks a record as indeterminate. `record` is the record's row key, or a prefix
/// of it.
pub fn indeterminate_index(record: &[u8]) -> Bytes {
    record_scoped_key(Kind::Indeterminate, record)
}

/// Returns the key of the row that stores a record's response. `record` is the record's row key.
pub fn response(record: &[u8]) -> Bytes {
    record_scoped_key(Kind::Response, record)
}

/// Returns the key in the expiry table for one or more records. For several, it has their row keys, each after its
/// length.
pub fn expiry_entry_of_records(at: ShardTime, records: &[&[u8]]) -> Bytes {
    if let [record] = records {
        return expiry_entry(at, record);
    }
    let mut group = new_key_buffer(Kind::RecordGroup, records.iter().map(|row| size_of::<u16>() + row.len()).sum());
    for row in records {
        group.put_u16(u16::try_from(row.len()).expect("an account and a key have 255 bytes each at most"));
        group.put_slice(row);
    }
    expiry_entry(at, &group)
}

/// Decodes a key of the expiry table into its time and all the rows that it stands for.
pub fn parse_due_rows(key: &Bytes) -> Option<(ShardTime, Vec<Bytes>)> {
    let (at, mut filed) = parse_expiry_entry(key)?;
    if Kind::from_key(&filed) != Some(Kind::RecordGroup) {
        return Some((at, vec![filed]));
    }
    filed.advance(1);
    let mut rows = Vec::new();
    while !filed.is_empty() {
        let len = usize::from(filed.try_get_u16().ok()?);
        rows.push((len <= filed.len()).then(|| filed.split_to(len))?);
    }
    Some((at, rows))
}

fn record_scoped_key(kind: Kind, record: &[u8]) -> Bytes {
    let mut bytes = new_key_buffer(kind, record.len());
    bytes.put_slice(record);
    bytes.freeze()
}

fn start_record_key(account: &str, capacity: usize) -> BytesMut {
    let mut bytes = new_key_buffer(Kind::Record, 1 + account.len() + capacity);
    bytes.put_u8(u8::try_from(account.len()).expect("an account's name has 255 bytes at most"));
    bytes.put_slice(account.as_bytes());
    bytes
}
