//! The keys of the system shard, and of the audit log.

use bytes::{BufMut, Bytes};

use super::{Kind, NODE_LEN, REVISION_LEN, generation_key, name_key, new_key_buffer};
use crate::cluster::NodeId;

pub fn policy(name: &str) -> Bytes {
    name_key(Kind::Policy, name)
}

pub fn deleted_policy(policy: &str, created_revision: u64) -> Bytes {
    generation_key(Kind::DeletedPolicy, policy, created_revision, &[])
}

pub fn config_owners(section: &str) -> Bytes {
    name_key(Kind::Owners, section)
}

pub fn revision(revision: u64) -> Bytes {
    let mut bytes = new_key_buffer(Kind::Revision, REVISION_LEN - 1);
    bytes.put_u64(revision);
    debug_assert_eq!(bytes.len(), REVISION_LEN);
    bytes.freeze()
}

/// Returns the key of an event in the audit log, from its section and its number.
pub fn audit_event(section: u8, number: u64) -> Bytes {
    [&[Kind::Audit as u8, section][..], &number.to_be_bytes()].concat().into()
}

pub fn node(id: NodeId) -> Bytes {
    let mut bytes = new_key_buffer(Kind::Node, NODE_LEN - 1);
    bytes.put_u16(id.0);
    debug_assert_eq!(bytes.len(), NODE_LEN);
    bytes.freeze()
}

pub fn envoy_domain(name: &str) -> Bytes {
    name_key(Kind::Domain, name)
}

pub fn gate(name: &str) -> Bytes {
    name_key(Kind::Gate, name)
}

/// Returns the revision in the key of a [`Kind::Revision`] row.
pub fn parse_revision(key: &[u8]) -> Option<u64> {
    let (&tag, rest) = key.split_first()?;
    (tag == Kind::Revision as u8).then_some(u64::from_be_bytes(rest.try_into().ok()?))
}
