//! The keys of policies on data shards, and of buckets, slots, holds and leases.

use bytes::{BufMut, Bytes};

use super::{HOLD_LEN, Kind, name_key, new_key_buffer, policy_scoped_key, write_policy_name};
use crate::limits::HoldId;

pub fn policy_chain(name: &str) -> Bytes {
    name_key(Kind::PolicyChain, name)
}

pub fn bucket(policy: &str, key: &str) -> Bytes {
    let mut bytes = Vec::with_capacity(2 + policy.len() + key.len());
    write_bucket(&mut bytes, policy, key);
    bytes.into()
}

/// Appends the key that [`bucket`] returns to a buffer.
pub fn write_bucket(bytes: &mut Vec<u8>, policy: &str, key: &str) {
    bytes.push(Kind::Bucket as u8);
    write_policy_name(bytes, policy);
    bytes.put_slice(key.as_bytes());
}

pub fn default_bucket(policy: &str, plan: Option<&str>) -> Bytes {
    match plan {
        None => name_key(Kind::DefaultBucket, policy),
        Some(plan) => name_key(Kind::DefaultBucket, &format!("{policy}/{plan}")),
    }
}

/// Returns the key of a row in the ban index. With an empty `key`, it is the prefix of all the policy's bans.
pub fn ban_index(policy: &str, key: &str) -> Bytes {
    policy_scoped_key(Kind::Ban, policy, key)
}

pub fn slots(policy: &str, key: &str) -> Bytes {
    policy_scoped_key(Kind::Slots, policy, key)
}

/// Returns the row key of a plan assignment. With an empty `key`, it is the prefix of all the policy's assignments.
pub fn assignment(policy: &str, created_revision: u64, key: &str) -> Bytes {
    generation_key(Kind::Assignment, policy, created_revision, &[key.as_bytes()])
}

/// Returns the key of a row that belongs to one generation of a policy's name: the policy that `created_revision`
/// created.
pub fn generation_key(kind: Kind, policy: &str, created_revision: u64, parts: &[&[u8]]) -> Bytes {
    let mut bytes = new_key_buffer(kind, 9 + policy.len() + parts.iter().map(|part| part.len()).sum::<usize>());
    write_policy_name(&mut bytes, policy);
    bytes.put_u64(created_revision);
    parts.iter().for_each(|part| bytes.put_slice(part));
    bytes.freeze()
}

/// Returns the key prefix of the rows of this kind for all generations of a policy's name.
pub fn all_generations_prefix(kind: Kind, policy: &str) -> Bytes {
    policy_scoped_key(kind, policy, "")
}

/// Returns the name of the policy in a [`generation_key`].
pub fn parse_generation_policy(row: &[u8]) -> Option<&str> {
    str::from_utf8(row.get(2..2 + usize::from(*row.get(1)?))?).ok()
}

pub fn deleted_policy_chain(policy: &str, created_revision: u64) -> Bytes {
    generation_key(Kind::DeletedChain, policy, created_revision, &[])
}

/// Returns the prefix of a [`generation_key`] that consists of its kind, its policy and its creating revision.
pub fn generation_prefix(row: &[u8]) -> Option<&[u8]> {
    row.get(..2 + usize::from(*row.get(1)?) + size_of::<u64>())
}

pub fn leases(key: &str, request_id: &str) -> Bytes {
    let mut bytes = new_key_buffer(Kind::Leases, 4 + key.len() + request_id.len());
    bytes.put_u32(u32::try_from(key.len()).expect("a log entry is far smaller than 4 GiB"));
    bytes.put_slice(key.as_bytes());
    bytes.put_slice(request_id.as_bytes());
    bytes.freeze()
}

/// Parses a [`leases`] row key, and returns the limited key that the leases are on.
pub fn parse_leases(row: &[u8]) -> Option<&str> {
    let (len, rest) = row.get(1..)?.split_first_chunk()?;
    str::from_utf8(rest.get(..u32::from_be_bytes(*len) as usize)?).ok()
}

pub fn admitted_request_id(policy: &str, key: &str, request_id: &str) -> Bytes {
    request_id_key(Kind::AdmittedId, policy, key, request_id)
}

pub fn held_request_id(policy: &str, key: &str, request_id: &str) -> Bytes {
    request_id_key(Kind::HeldId, policy, key, request_id)
}

fn request_id_key(kind: Kind, policy: &str, key: &str, request_id: &str) -> Bytes {
    let mut bytes = new_key_buffer(kind, 5 + policy.len() + key.len() + request_id.len());
    write_policy_name(&mut bytes, policy);
    bytes.put_u32(u32::try_from(key.len()).expect("a log entry is far smaller than 4 GiB"));
    bytes.put_slice(key.as_bytes());
    bytes.put_slice(request_id.as_bytes());
    bytes.freeze()
}

pub fn legacy_hold(id: HoldId) -> Bytes {
    u128_key(Kind::LegacyHold, id.0)
}

pub fn hold(id: HoldId) -> Bytes {
    u128_key(Kind::Hold, id.0)
}

pub fn check_outcome(attempt: u128) -> Bytes {
    u128_key(Kind::Outcome, attempt)
}

pub fn overdue_index(row: &[u8]) -> Bytes {
    [&Kind::Overdue.prefix(), row].concat().into()
}

fn u128_key(kind: Kind, number: u128) -> Bytes {
    let mut bytes = new_key_buffer(kind, HOLD_LEN - 1);
    bytes.put_u128(number);
    bytes.freeze()
}

/// Returns the id of a [`hold`], or the attempt of an [`check_outcome`].
pub fn parse_hold_or_attempt_id(row: &[u8]) -> Option<u128> {
    Some(u128::from_be_bytes(row.get(1..)?.try_into().ok()?))
}

/// Parses a bucket's row key into its policy and its key.
pub fn parse_bucket(key: &[u8]) -> Option<(&str, &str)> {
    parse_counter(key).filter(|_| Kind::from_key(key) == Some(Kind::Bucket))
}

/// Parses the row key of a bucket, a quota, slots or a ban into its policy and its key.
pub fn parse_counter(key: &[u8]) -> Option<(&str, &str)> {
    let (&len, rest) = key.get(1..)?.split_first()?;
    let (policy, key) = rest.split_at_checked(usize::from(len))?;
    let policy = policy.split(|byte| *byte == b'#').next()?;
    Some((str::from_utf8(policy).ok()?, str::from_utf8(key).ok()?))
}

/// Returns the policy's name in the key of a [`Kind::DefaultBucket`] row.
pub fn parse_default_bucket(key: &[u8]) -> Option<&str> {
    str::from_utf8(key.strip_prefix(&Kind::DefaultBucket.prefix())?).ok()?.split('/').next()
}
