//! Row keys. There is one encoder for each kind of row, and no other code builds keys.
//!
//! A key begins with the tag byte of its row's kind. A part of variable length is prefixed with its length, unless it
//! is the last one, so policy `a_b` with key `c` differs from policy `a` with key `b_c`. Integers are big-endian, so
//! keys sort by number.

mod idempotency;
mod kind;
mod limits;
mod periods;
mod system;
mod webhooks;

use bytes::{BufMut, Bytes, BytesMut};

pub use self::{idempotency::*, kind::*, limits::*, periods::*, system::*, webhooks::*};
use crate::{id::Id, time::ShardTime};

const REVISION_LEN: usize = 1 + size_of::<u64>();
const NODE_LEN: usize = 1 + size_of::<u16>();
const HOLD_LEN: usize = 1 + size_of::<u128>();
const DAY_LEN: usize = 4;
const DUE_LEN: usize = size_of::<u64>();
const DELIVERY_DUE_LEN: usize = 1 + 3 * Id::LEN + size_of::<u64>();

const _: () = assert!(REVISION_LEN == 9 && NODE_LEN == 3 && HOLD_LEN == 17 && DUE_LEN == 8);

/// The keys of singleton rows, of which a shard has at most one each.
pub static CLOCK: Bytes = Bytes::from_static(&[Kind::Clock as u8]);
pub static DATE: Bytes = Bytes::from_static(&[Kind::Date as u8]);
pub static BAN_BACKFILL: Bytes = Bytes::from_static(&[Kind::BanBackfill as u8]);
pub static CLOSER: Bytes = Bytes::from_static(&[Kind::Closer as u8]);
pub static LAYOUT: Bytes = Bytes::from_static(&[Kind::Layout as u8]);
pub static BACKUPS: Bytes = Bytes::from_static(&[Kind::Backups as u8]);
pub static RESTORE_RECORD: Bytes = Bytes::from_static(&[Kind::RestoreRecord as u8]);
pub static AUDIT_HEAD: Bytes = Bytes::from_static(&[Kind::Audit as u8]);
pub static SYNCED_REVISION: Bytes = Bytes::from_static(&[Kind::SyncedRevision as u8]);
pub static POLICY_TOTALS: Bytes = Bytes::from_static(&[Kind::PolicyTotals as u8]);
pub static MANIFEST: Bytes = Bytes::from_static(&[Kind::Manifest as u8]);
pub static TOKENS: Bytes = Bytes::from_static(&[Kind::Tokens as u8]);
pub static IDS: Bytes = Bytes::from_static(&[Kind::Ids as u8]);
pub static FIRST_COUNTED: Bytes = Bytes::from_static(&[Kind::FirstCounted as u8]);
pub static EVENT_TYPES: Bytes = Bytes::from_static(&[Kind::EventTypes as u8]);
pub static GATES: Bytes = Bytes::from_static(&[Kind::Gates as u8]);
pub static LEADER_HISTORY: Bytes = Bytes::from_static(&[Kind::LeaderHistory as u8]);
pub static NEXT_TURN: Bytes = Bytes::from_static(&[Kind::NextTurn as u8]);
pub static FORMAT: Bytes = Bytes::from_static(&[Kind::Format as u8]);
pub static CONVERSION: Bytes = Bytes::from_static(&[Kind::Conversion as u8]);
pub static OPERATIONAL_REVISION: Bytes = Bytes::from_static(&[Kind::OperationalRevision as u8]);

/// Returns a key of [`crate::rows::Table::Expiry`]: the time at which the row is due, followed by the row's own key.
pub fn expiry_entry(at: ShardTime, row: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(DUE_LEN + row.len());
    bytes.put_u64(at.0);
    bytes.put_slice(row);
    bytes.freeze()
}

/// Decodes a key of the expiry table.
pub fn parse_expiry_entry(key: &Bytes) -> Option<(ShardTime, Bytes)> {
    let at = u64::from_be_bytes(key.get(..DUE_LEN)?.try_into().ok()?);
    Some((ShardTime(at), key.slice(DUE_LEN..)))
}

/// Returns the key of an entry in a queue of background work: the queue's `prefix`, followed by a key as in the expiry
/// table.
pub fn task_queue_entry(prefix: &[u8], at: ShardTime, row: &[u8]) -> Bytes {
    [prefix, &expiry_entry(at, row)].concat().into()
}

fn new_key_buffer(kind: Kind, capacity: usize) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(1 + capacity);
    bytes.put_u8(kind as u8);
    bytes
}

fn name_key(kind: Kind, name: &str) -> Bytes {
    let mut bytes = new_key_buffer(kind, name.len());
    bytes.put_slice(name.as_bytes());
    bytes.freeze()
}

fn policy_scoped_key(kind: Kind, policy: &str, key: &str) -> Bytes {
    let mut bytes = new_key_buffer(kind, 1 + policy.len() + key.len());
    write_policy_name(&mut bytes, policy);
    bytes.put_slice(key.as_bytes());
    bytes.freeze()
}

fn write_policy_name(bytes: &mut impl BufMut, policy: &str) {
    bytes.put_u8(
        u8::try_from(policy.len()).expect("only policies that exist have rows: their names have 63 bytes at most"),
    );
    bytes.put_slice(policy.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_key_parts_never_encode_to_the_same_key() {
        assert_ne!(bucket("a_b", "c"), bucket("a", "b_c"));
        assert_ne!(bucket("a", "bc"), bucket("ab", "c"));
        assert_ne!(admitted_request_id("a", "b", "cd"), admitted_request_id("a", "bc", "d"));
        assert_ne!(policy("a"), policy_chain("a"));
        assert_ne!(record("a_b", "c"), record("a", "b_c"));
        assert!(!record("ab", "c").starts_with(&records_prefix("a")));
        assert!(indeterminate_index(&record("a", "b")).starts_with(&indeterminate_index(&records_prefix("a"))));
    }

    #[test]
    fn expiry_keys_sort_by_time_and_parse_back() {
        let row = bucket("api", "k");
        let early = expiry_entry(ShardTime(255), &row);
        assert!(early < expiry_entry(ShardTime(256), b""));
        assert_eq!(parse_expiry_entry(&early), Some((ShardTime(255), row.clone())));
        assert_eq!(parse_bucket(&row), Some(("api", "k")));
        assert_eq!(parse_bucket(b"\x04"), None);
        assert_eq!(parse_bucket(b"\x04\xffab"), None);
        assert_eq!(parse_expiry_entry(&Bytes::from_static(b"short")), None);
    }
}
