//! The applied position of a shard's state: the id of the last applied log entry, and the Raft membership at that
//! entry. Storage keeps it beside the rows as opaque bytes, and snapshots carry it.

use bytes::{BufMut, Bytes};

use crate::{
    encoding::{FieldReader, MalformedError, VERSION, put_maybe_log_id, put_members, read_members},
    types::{LogId, Members, SnapshotMeta, StoredMembers},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AppliedPosition {
    pub(crate) log_id: Option<LogId>,
    pub(crate) members: StoredMembers,
    /// The members are kept in encoded form because they rarely change, while the position is encoded for every entry.
    members_encoded: Vec<u8>,
}

impl Default for AppliedPosition {
    /// Returns the position of a state to which no entry has been applied.
    fn default() -> AppliedPosition {
        AppliedPosition::new(None, StoredMembers::default())
    }
}

impl AppliedPosition {
    pub(crate) fn new(log_id: Option<LogId>, members: StoredMembers) -> AppliedPosition {
        let mut encoded = Vec::new();
        put_maybe_log_id(&mut encoded, members.log_id().as_ref());
        put_members(&mut encoded, members.membership());
        AppliedPosition { log_id, members, members_encoded: encoded }
    }

    pub(crate) fn set_members(&mut self, log_id: LogId, members: Members) {
        *self = AppliedPosition::new(self.log_id, StoredMembers::new(Some(log_id), members));
    }

    /// Encodes the version, the last applied log id, the log id of the membership entry and the members, in this order.
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(18 + self.members_encoded.len());
        bytes.put_u8(VERSION);
        put_maybe_log_id(&mut bytes, self.log_id.as_ref());
        bytes.put_slice(&self.members_encoded);
        Bytes::from(bytes)
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<AppliedPosition, MalformedError> {
        let mut reader = FieldReader::from_versioned(bytes.clone())?;
        let log_id = reader.maybe_log_id()?;
        let members_log_id = reader.maybe_log_id()?;
        let members = read_members(&mut reader)?;
        reader.expect_end("applied position")?;
        Ok(AppliedPosition::new(log_id, StoredMembers::new(members_log_id, members)))
    }

    pub(crate) fn snapshot_meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.log_id, last_membership: self.members.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    #[test]
    fn applied_position_encoding_matches_the_golden_bytes() {
        let members = Members::new_with_defaults(vec![[1, 0x1_0002].into()], []);
        let applied = AppliedPosition::new(Some(log_id(3, 9)), StoredMembers::new(Some(log_id(1, 0)), members));
        let expected = [
            &[VERSION, 1][..],
            &3u64.to_be_bytes(),
            &9u64.to_be_bytes(),
            &[1],
            &1u64.to_be_bytes(),
            &0u64.to_be_bytes(),
            &[0, 0, 0, 1, 0, 0, 0, 2],
            &1u64.to_be_bytes(),
            &0x1_0002u64.to_be_bytes(),
            &[0, 0, 0, 2],
            &1u64.to_be_bytes(),
            &0x1_0002u64.to_be_bytes(),
        ];
        assert_eq!(applied.encode(), expected.concat());
        assert_eq!(AppliedPosition::decode(&applied.encode()).unwrap(), applied);
        let initial = AppliedPosition::default();
        assert_eq!(AppliedPosition::decode(&initial.encode()).unwrap(), initial);
        assert!(AppliedPosition::decode(&applied.encode().slice(..20)).is_err());
    }
}
