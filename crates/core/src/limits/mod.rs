//! Limits: policies, the buckets, quotas and slots of their keys, and the commands on them.
//!
//! Each part uses only those before it: `policy`, `items` and `results`, `counter`, `tx`, `commands`, `leader`.
//!
//! All arithmetic is exact (integers in units of 1/window token), so that the law "at most burst + rate·d in every
//! interval d" holds to the token.

pub mod bounds;
mod commands;
mod counter;
mod items;
mod leader;
mod policy;
mod results;
mod tx;

pub(crate) use commands::copy_policies::copy_anew;
pub use commands::{
    ahead::{AheadCommand, LeaderFill},
    assign::Change,
    assign::{AssignCommand, AssignmentChange},
    check::{CheckCommand, NoteRefusal},
    copy_policies::{CopyPolicies, PolicyChange},
    credit::CreditCommand,
    decide::{DecideCommand, FenceCommand, ForgetOutcome},
    format2::SpendCommand,
    format3::{EndLapsingHold, EndLapsingHoldReply, LapsingHold},
    hold::{EndHold, HoldCommand},
    lease::{LeaseAction, LeaseCommand, LeaseItem, LeaseOutcome},
    peek::{DecodedPolicies, PeekQuery},
    refund::{RefundCommand, RefundReply},
    reset::{ResetCommand, ResetReply},
    set_date::SetDate,
};
pub use counter::{bucket::Bucket, date::ShardDate, fill::Fill, local::LocalBucket, succession::Succession};
pub use items::{CheckItem, HoldId, ItemOptions, Mode};
pub use leader::{LeaderBuckets, LeaderRows, Leading, holds::HeldAhead};
pub use policy::{
    Policy, PolicyName,
    calendar::{Anchor, Calendar, Period, PeriodUnit, Zone},
    chain::PolicyChain,
    draft::{FieldError, OverrideDraft, PolicyDraft},
    exempt::Exemptions,
    parse_error::ParseError,
    rate::{Rate, RateUnit},
    spec::{Meter, OnUnavailable, Override, PlanChoice, PolicyOptions, PolicySpec},
    terms::{Algorithm, Allowance, Escrow, Terms},
};
pub use results::{CheckReply, Decision, HoldReply, ItemResult, Metered, Refusal, Usage};
pub(crate) use tx::{LimitsState, LimitsTx, policies::synced_revision, read_succession};
pub use tx::{
    Memory,
    applied::AppliedLimits,
    assignments::{Assignment, AssignmentsQuery, WhichAssignments},
    holds::Overdue,
};
