//! How a policy is read and checked, and what it comes to without a shard.

mod drafts;
mod exemptions;
mod kinds;
mod names;
mod rates;
mod shares;
