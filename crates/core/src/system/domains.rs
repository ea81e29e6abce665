//! The rate-limit configuration for Envoy's rate limit service, stored per domain. Nodes load the domains together with
//! the gates.

use serde::{Deserialize, Serialize};

use super::{
    GateReply,
    gates::{bump_revision, read_header},
};
use crate::{
    codec::{
        self,
        keys::{self, Kind},
    },
    gates::{HashSecret, bounds::DOMAINS_MAX},
    rows::{ReadRows, Rows, RowsError, Table, decode, read},
};

/// The stored configuration of one Envoy rate-limit domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvoyDomain {
    pub name: String,
    /// The revision of this domain's last write. Gates and domains share one counter.
    pub revision: u64,
    /// The YAML text as the user wrote it. The sender of the command has already validated it.
    pub text: String,
}

/// Creates or replaces a domain. `secret` becomes the cluster's hashing secret if there is none yet.
pub(super) fn put(rows: &mut dyn Rows, name: &str, text: &str, secret: &HashSecret) -> Result<GateReply, RowsError> {
    let key = keys::envoy_domain(name);
    let before: Option<EnvoyDomain> = read(rows, &key)?;
    if let Some(domain) = before.as_ref().filter(|domain| domain.text == text) {
        return Ok(GateReply::DomainStored { revision: domain.revision, created: false });
    }
    let created = before.is_none();
    if created && read_all(rows)?.len() as u64 >= DOMAINS_MAX {
        return Ok(GateReply::TooMany { max: DOMAINS_MAX });
    }
    let revision = bump_revision(rows, secret)?;
    let domain = EnvoyDomain { name: name.to_owned(), revision, text: text.to_owned() };
    rows.put(Table::State, key, codec::encode(&domain));
    Ok(GateReply::DomainStored { revision, created })
}

pub(super) fn delete(rows: &mut dyn Rows, name: &str) -> Result<GateReply, RowsError> {
    let key = keys::envoy_domain(name);
    let (Some(_), Some(head)) = (rows.get(Table::State, &key)?, read_header(rows)?) else {
        return Ok(GateReply::NotFound);
    };
    rows.delete(Table::State, key);
    Ok(GateReply::Deleted { revision: bump_revision(rows, &head.secret)? })
}

/// Returns all domains, sorted by name.
pub(super) fn read_all(rows: &(impl ReadRows + ?Sized)) -> Result<Vec<EnvoyDomain>, RowsError> {
    let rows = rows.scan(Table::State, &Kind::Domain.prefix(), None, DOMAINS_MAX as usize)?;
    rows.iter().map(|(key, value)| decode(key, value)).collect()
}
