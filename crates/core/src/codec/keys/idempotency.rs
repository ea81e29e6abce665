//! The keys of idempotency records.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Kind, new_key_buffer};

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
