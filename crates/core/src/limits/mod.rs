//! Rate limits: policies, buckets and the commands on them, one file per command.
//!
//! A bucket is a policy and a key. All arithmetic is exact (integers in units of 1/window token), so that the law
//! "at most burst + rate·d in every interval d" holds to the token.

mod ahead;
pub mod bounds;
mod bucket;
mod chain;
mod check;
mod copy_policies;
mod credit;
mod decide;
mod draft;
mod exempt;
mod expire;
mod fill;
mod hold;
mod leader;
mod local;
mod parse_error;
mod peek;
mod policy;
mod rate;
mod refund;
mod reset;
mod settle;
mod spend;
mod succession;
mod terms;
mod turn;

pub use ahead::{AheadCommand, LeaderFill};
pub use bucket::{Bucket, Grant};
pub use chain::PolicyChain;
pub use check::{CheckCommand, CheckItem, CheckReply, Decision, ItemResult, Mode, Refusal};
pub use copy_policies::{CopyPolicies, PolicyChange};
pub(crate) use copy_policies::{copy_anew, synced_revision};
pub use credit::CreditCommand;
pub use draft::{OverrideDraft, PolicyDraft};
pub use exempt::Exemptions;
pub use fill::Fill;
pub use hold::{HoldCommand, HoldId, HoldReply};
pub use leader::{AppliedLimits, HeldAhead, LeaderBuckets, LeaderRows, Leading};
pub use local::LocalBucket;
pub use parse_error::ParseError;
pub use peek::{DecodedPolicies, PeekQuery};
pub use policy::{FieldError, OnUnavailable, Override, Policy, PolicyName, PolicySpec};
pub use rate::{Rate, RateUnit};
pub use refund::{RefundCommand, RefundReply};
pub use reset::{ResetCommand, ResetReply};
pub use settle::{SettleCommand, SettleReply};
pub use spend::SpendCommand;
pub use succession::{RowAdvance, Succession};
pub use terms::{Algorithm, Allowance, Escrow, Terms};
pub(crate) use turn::{LimitsState, Turn, read_succession};
