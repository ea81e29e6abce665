//! The rules of storage formats 1 to 8, which no cluster serves any more. This folder is frozen.
//!
//! # Problem
//!
//! A data directory or a backup of any release must open in this one. It holds two kinds of old data:
//!
//! - **Log entries.** The rows on disk lag behind the log, so a node applies its last entries again when it starts.
//!   Their callers already have their responses, so each entry must do exactly what it did in its own release. The
//!   directory can't be converted offline instead, because a node doesn't know which of those entries are committed.
//! - **Rows.** An upgrade doesn't rewrite them. A quota that nobody has read since format 3 still has that format's
//!   layout, even in a shard of the newest format.
//!
//! # Technique
//!
//! Each shard stores its [`Format`](crate::format::Format) in a row, which only a log entry changes. Where a rule has
//! changed, `apply` calls a *switch*, such as `has_inexact_debits`, which compares that row with the format that
//! brought the new rule. A small difference is a branch at the caller, and a larger one has a file here. Old rows are
//! recognised by their own fields, and are upgraded when they are next used, or expire.
//!
//! Most functions here are methods of today's types, such as `Bucket` and `Quota`, whose fields they share.
//!
//! | file | formats | what it has |
//! |---|---|---|
//! | `capabilities` | 3 to 9 | the format that brought each rule |
//! | `limit_rules`, `quota_rules`, `idempotency_rules`, `webhook_rules`, `system_rules` | 2 to 8 | the switches |
//! | [`conversion`] | 1 | the rewrite of rows and entries, before the replicas open |
//! | `row_advances` | 2 | answering ahead by an advance in each bucket's row |
//! | `expiring_holds`, `expiring_hold_rows`, `bucket_grants` | 2, 3 | checks over several shards, without a decider |
//! | `forgiven_debts` | 2, 3 | changes of a policy's algorithm that end a bucket's debt |
//! | `listed_leases` | 3 | leases whose estimate is charged instead of reserved |
//! | `undated_quotas` | 3 | quotas that apply a policy's edits as of their next read |
//! | `unjournaled_quotas` | 3 to 5 | charges and refunds of quotas without a journal |
//! | `last_lost_day` | 3 to 5 | one day in place of a record of each lost period |
//! | `inbox_duplicates` | 4, 5 | the ids under which inboxes stored their events |
//! | `ban_backfill` | 7 | the indexing of bans that are older than their index |
//!
//! # Invariants
//!
//! - What this code does never changes, even where it is wrong: replicas that replay the same entry in different
//!   releases must get the same rows. The golden files in `tests/golden/` pin it.
//! - No node proposes the commands that are defined here.
//!
//! # Example
//!
//! A node of format 3 is killed with entries up to 107 in its log, and rows up to 100. Entry 104 takes a lease with an
//! estimate of 40. This release applies 101 to 107 while the shard's row still says 3, so it charges the 40 at once and
//! lists the lease, as the old release did. A later entry upgrades the shard, and new leases reserve their estimates
//! from then on. When the old lease is settled at 25, its row says that it is listed, so 15 are refunded.

mod ban_backfill;
mod bucket_grants;
mod capabilities;
pub mod conversion;
mod expiring_hold_rows;
mod expiring_holds;
mod forgiven_debts;
mod idempotency_rules;
mod inbox_duplicates;
mod last_lost_day;
mod limit_rules;
mod listed_leases;
mod quota_rules;
mod row_advances;
mod system_rules;
mod undated_quotas;
mod unjournaled_quotas;
mod webhook_rules;

pub use self::{
    bucket_grants::GRANTS_MAX,
    expiring_hold_rows::ABORTED_ATTEMPTS_MAX,
    expiring_holds::{EndLegacyHold, EndLegacyHoldReply, LegacyHold},
    inbox_duplicates::predates_successors,
    row_advances::{ROW_ADVANCE_AGE_US, SpendCommand},
};
pub(crate) use self::{
    bucket_grants::Grant, capabilities::PastCapability, expiring_hold_rows::LegacyHoldRow, inbox_duplicates::*,
    row_advances::RowAdvance, system_rules::*, unjournaled_quotas::*, webhook_rules::*,
};
