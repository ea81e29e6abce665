//! A gate can ask the API who calls, instead of reading that in the request.

use serde::{Deserialize, Serialize};

use super::KeyTemplate;
use crate::{
    idempotency::Account,
    limits::{PolicyName, Rate},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentifySpec {
    pub url: String,
    /// The part of a request that has its API key.
    pub credential: KeyTemplate,
    /// An answer counts for this long.
    pub cache_ms: u64,
    /// While the API gives no answer, its last one counts for this much longer.
    pub outage_ms: u64,
    /// How often one client may cause a call for a credential that the API doesn't know.
    pub unknown_rate: Rate,
}

/// What the API has said of a credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub account: Account,
    pub plan: Option<PolicyName>,
}
