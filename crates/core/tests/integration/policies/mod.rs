//! Tests of parsing and validating policies, and of what can be computed from a policy without a shard.

mod drafts;
mod exemptions;
mod kinds;
mod names;
mod rates;
mod shares;
