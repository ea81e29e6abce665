//! Records who owns each item that configuration files define. Each section of the configuration has one row.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::SystemReply;
use crate::{
    codec::{self, keys},
    rows::{ReadRows, Rows, RowsError, Table, read},
};

/// The maximum number of names with an owner in one section. An item that was deleted manually keeps its owner, and
/// still counts.
pub const OWNED_MAX: usize = 2_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetOwner {
    pub section: String,
    pub name: String,
    pub owner: Option<String>,
}

impl SetOwner {
    pub(super) fn apply(&self, rows: &mut dyn Rows) -> Result<SystemReply, RowsError> {
        let mut all = read_owners(rows, &self.section)?;
        all.remove(&self.name);
        all.extend(self.owner.clone().map(|owner| (self.name.clone(), owner)));
        if all.len() > OWNED_MAX {
            return Ok(SystemReply::TooManyOwned);
        }
        rows.put(Table::State, keys::config_owners(&self.section), codec::encode(&all));
        Ok(SystemReply::Done)
    }
}

pub(crate) fn read_owners(rows: &dyn ReadRows, section: &str) -> Result<BTreeMap<String, String>, RowsError> {
    Ok(read(rows, &keys::config_owners(section))?.unwrap_or_default())
}
