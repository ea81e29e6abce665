//! The settings with which a gate asks the upstream for a credential's account, instead of reading the account from the
//! request.

use std::sync::Arc;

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
    /// How long the upstream's response is cached.
    pub cache_ms: u64,
    /// How much longer the last response stays valid while the upstream doesn't respond.
    pub outage_ms: u64,
    /// How often one client may cause a lookup of a credential that the upstream doesn't know.
    pub unknown_rate: Rate,
}

/// The account, the plan and the claims that the upstream reported for a credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub account: Account,
    pub plan: Option<PolicyName>,
    /// The claims as JSON, or what is wrong with them. That matters only to routes that read one.
    pub claims: Result<Arc<str>, &'static str>,
}
