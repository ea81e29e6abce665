//! `onceward limit`: checks and manages the limits of individual keys.

mod assign;
mod assignment_reader;
mod assignments;
mod ban;
mod bans;
mod check;
mod credit;
mod csv_cells;
mod import;
mod key_warnings;
mod periods;
mod purchases;
mod refused;
mod reset;
mod spreadsheet;
mod usage;

use std::process::ExitCode;

use clap::{Args, Subcommand};

use crate::error::CliError;

#[derive(Subcommand)]
pub enum LimitCommand {
    /// Takes tokens or a slot, if there are enough. The exit status is 1 if the check is refused.
    Check(check::CheckArgs),
    /// Shows what is left, and takes nothing.
    Peek(check::PeekArgs),
    /// Renews the reservations and slots of a check with --lease.
    Extend(check::ExtendArgs),
    /// Settles a check made with --lease: replaces its estimates with actual costs, and frees its slots.
    Settle(check::SettleArgs),
    /// Resets a key's bucket to full, and lifts its ban.
    Reset(reset::ResetArgs),
    /// Refuses a key under a rate for a time.
    Ban(ban::BanArgs),
    /// Lists the keys that are banned now, and says whether a person or the policy began each ban.
    Bans(bans::BansArgs),
    /// Lists the keys that were refused in the last 24 hours, and those that a shadow would have refused.
    Refused(refused::RefusedArgs),
    /// Shows the plan of a key in each policy, and what it has used there.
    Usage(usage::UsageArgs),
    /// Gives a key a plan in all policies that have the plan, or an anchor for its periods.
    Assign(assign::AssignArgs),
    /// Assigns plans and anchors to many keys, from CSV or JSON lines. It is safe to retry.
    Import(import::ImportArgs),
    /// Lists all assignments of a policy as CSV or JSON lines, which `import` reads.
    Assignments(assignments::AssignmentsArgs),
    /// Adds prepaid units to a key of a quota, once for each --id.
    Credit(credit::CreditArgs),
    /// Lists a key's purchases of credits, with what is left of each.
    Purchases(purchases::ListArgs),
    /// Revokes the unused credits of a purchase.
    Revoke(purchases::RevokeArgs),
    /// Shows what a key was charged in each period that its quota keeps.
    History(periods::HistoryArgs),
    /// Lists what all keys of a quota were charged in a month or on a day, as CSV or JSON lines.
    Export(periods::ExportArgs),
}

#[derive(Args)]
pub struct BucketArgs {
    /// The name of a policy, or a rate like 100/min.
    policy: String,
    /// The key to limit: a customer, a login, an address.
    key: String,
}

/// Returns whether the argument is an inline rate like `100/min`. A policy name never has a slash or a space.
fn is_inline_rate(policy: &str) -> bool {
    policy.contains(['/', ' '])
}

/// Returns the URL path segment for a policy name or an inline rate.
fn policy_path_segment(policy: &str) -> String {
    if is_inline_rate(policy) { format!("={policy}") } else { policy.to_owned() }
}

pub async fn run(command: LimitCommand) -> Result<ExitCode, CliError> {
    match command {
        LimitCommand::Check(args) => check::check(args).await,
        LimitCommand::Peek(args) => check::peek(args).await,
        LimitCommand::Extend(args) => check::extend(args).await,
        LimitCommand::Settle(args) => check::settle(args).await,
        LimitCommand::Reset(args) => reset::run(args).await,
        LimitCommand::Ban(args) => ban::run(args).await,
        LimitCommand::Bans(args) => bans::run(args).await,
        LimitCommand::Refused(args) => refused::run(args).await,
        LimitCommand::Usage(args) => usage::run(args).await,
        LimitCommand::Assign(args) => assign::run(args).await,
        LimitCommand::Import(args) => import::run(args).await,
        LimitCommand::Assignments(args) => assignments::run(args).await,
        LimitCommand::Credit(args) => credit::run(args).await,
        LimitCommand::Purchases(args) => purchases::list(args).await,
        LimitCommand::Revoke(args) => purchases::revoke(args).await,
        LimitCommand::History(args) => periods::history(args).await,
        LimitCommand::Export(args) => periods::export(args).await,
    }
}
