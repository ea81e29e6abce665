//! Stores gate configurations on the system shard, by name. Every node has a replica of this shard, so gates need not
//! be copied to data shards.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{
        self,
        keys::{self, Kind},
    },
    gates::{GateName, GateSpec, HashSecret, bounds::GATES_MAX},
    rows::{ReadRows, Rows, RowsError, Table, decode, read},
    sealed::{SecretPurpose, SecretReplacement},
};

/// The maximum size of one page of gates, so that the answer fits into a frame between nodes.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The stored configuration of one gate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gate {
    pub name: GateName,
    /// The revision of this gate's last write. All gates share one counter.
    pub revision: u64,
    pub spec: GateSpec,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GateReply {
    /// The gate was stored. `created` is true if there was no gate of this name. Storing the same specification again
    /// keeps the revision.
    Stored {
        gate: Box<Gate>,
        created: bool,
    },
    Deleted {
        revision: u64,
    },
    NotFound,
    /// Another gate already serves this host name.
    HostTaken {
        host: String,
        gate: GateName,
    },
    TooMany {
        max: u64,
    },
    /// An Envoy domain was stored. Storing the same text again keeps the revision.
    DomainStored {
        revision: u64,
        created: bool,
    },
}

/// The header row of the gate configuration, with the state that all gates and Envoy domains share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateConfigHeader {
    /// The newest revision of gates and domains.
    pub revision: u64,
    /// The hashing secret, generated with the first gate or domain. It never changes, because the names of accounts and
    /// buckets are derived from it.
    pub secret: HashSecret,
}

/// A page of gates, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatePage {
    pub gates: Vec<Gate>,
    /// Whether more gates follow this page.
    pub more: bool,
}

/// Creates or replaces a gate. `secret` becomes the cluster's hashing secret if there is none yet.
pub(super) fn put(
    rows: &mut dyn Rows,
    name: &GateName,
    spec: &GateSpec,
    secret: &HashSecret,
) -> Result<GateReply, RowsError> {
    let gates = read_all(rows)?;
    let before = gates.iter().find(|gate| gate.name == *name);
    if let Some(gate) = before.filter(|gate| gate.spec == *spec) {
        return Ok(GateReply::Stored { gate: Box::new(gate.clone()), created: false });
    }
    let others = || gates.iter().filter(|gate| gate.name != *name);
    for host in &spec.hosts {
        if let Some(other) = others().find(|gate| gate.spec.hosts.contains(host)) {
            return Ok(GateReply::HostTaken { host: host.clone(), gate: other.name.clone() });
        }
    }
    if others().count() as u64 >= GATES_MAX {
        return Ok(GateReply::TooMany { max: GATES_MAX });
    }
    let created = before.is_none();
    let revision = bump_revision(rows, secret)?;
    let gate = Gate { name: name.clone(), revision, spec: spec.clone() };
    rows.put(Table::State, keys::gate(name.as_str()), codec::encode(&gate));
    Ok(GateReply::Stored { gate: Box::new(gate), created })
}

pub(super) fn delete(rows: &mut dyn Rows, name: &GateName) -> Result<GateReply, RowsError> {
    let key = keys::gate(name.as_str());
    let (Some(_), Some(head)) = (rows.get(Table::State, &key)?, read_header(rows)?) else {
        return Ok(GateReply::NotFound);
    };
    rows.delete(Table::State, key);
    Ok(GateReply::Deleted { revision: bump_revision(rows, &head.secret)? })
}

/// Replaces secrets of a gate with their re-encrypted versions, and returns how many it replaced.
pub(crate) fn replace_secrets(
    rows: &mut dyn Rows,
    name: &GateName,
    replacements: &[SecretReplacement],
) -> Result<u32, RowsError> {
    let key = keys::gate(name.as_str());
    let (Some(mut gate), Some(head)) = (read::<Gate>(rows, &key)?, read_header(rows)?) else { return Ok(0) };
    let mut replaced = 0;
    for secret in gate.spec.secrets_mut() {
        if let Some(replacement) = replacements.iter().find(|it| it.applies_to(SecretPurpose::Receiving, secret)) {
            *secret = replacement.new.clone();
            replaced += 1;
        }
    }
    gate.revision = bump_revision(rows, &head.secret)?;
    rows.put(Table::State, key, codec::encode(&gate));
    Ok(replaced)
}

pub(super) fn bump_revision(rows: &mut dyn Rows, secret: &HashSecret) -> Result<u64, RowsError> {
    let before = read_header(rows)?.unwrap_or(GateConfigHeader { revision: 0, secret: secret.clone() });
    let head = GateConfigHeader { revision: before.revision.saturating_add(1), ..before };
    rows.put(Table::State, keys::GATES.clone(), codec::encode(&head));
    Ok(head.revision)
}

/// Reads the header row of the gate configuration. Returns `None` if no gate was ever created.
pub(crate) fn read_header(rows: &(impl ReadRows + ?Sized)) -> Result<Option<GateConfigHeader>, RowsError> {
    read(rows, &keys::GATES)
}

pub(super) fn read_all(rows: &(impl ReadRows + ?Sized)) -> Result<Vec<Gate>, RowsError> {
    let rows = rows.scan(Table::State, &Kind::Gate.prefix(), None, GATES_MAX as usize)?;
    rows.iter().map(|(key, value)| decode(key, value)).collect()
}

/// Returns a page of gates in name order, starting after `after`, of about [`PAGE_BYTES_MAX`] bytes at most.
pub(crate) fn gates(rows: &dyn ReadRows, after: Option<&GateName>) -> Result<GatePage, RowsError> {
    let after = after.map(|name| keys::gate(name.as_str()));
    let found = rows.scan(Table::State, &Kind::Gate.prefix(), after.as_deref(), GATES_MAX as usize)?;
    let mut bytes = 0;
    let fits = |(_, value): &&(bytes::Bytes, bytes::Bytes)| {
        bytes += value.len();
        // Always include the first gate, so that paging makes progress.
        bytes == value.len() || bytes <= PAGE_BYTES_MAX
    };
    let page: Vec<Gate> =
        found.iter().take_while(fits).map(|(key, value)| decode(key, value)).collect::<Result<_, _>>()?;
    Ok(GatePage { more: page.len() < found.len(), gates: page })
}
