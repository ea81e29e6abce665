//! The `onceward` subcommands that use a cluster over HTTP, like any other client. Only `dev` also runs a cluster, by
//! starting nodes as child processes of the same executable.
//!
//! - [`Command`]: the subcommands, each in its own file
//! - [`target`], `client`: choosing a cluster and calling it
//! - `input`, `times`: parsing the files and times that users give
//! - `output`, [`error`], `escape`: output and errors, for people and for programs
//! - [`local`], `dev_state`: clusters on this machine

mod application;
mod audit;
pub mod client;
mod configuration;
mod dev;
mod dev_state;
mod endpoint;
mod endpoint_options;
pub mod error;
mod escape;
mod event_type;
mod gate;
mod inbox;
mod input;
mod key;
mod layout;
mod limit;
pub mod local;
mod message;
pub mod output;
mod paging;
mod policy;
mod portal;
mod reencrypt;
mod replace;
mod resend;
mod restored;
mod set_date;
mod status;
pub mod target;
mod times;
mod upgrade;

use std::{pin::Pin, process::ExitCode};

use clap::Subcommand;

use error::CliError;

/// The warning that a debug build prints when it starts a node. It is `None` in a release build.
pub const DEBUG_BUILD_WARNING: Option<&str> = match cfg!(debug_assertions) {
    true => Some("This is a debug build, not for benchmarks or production. Build with --release for those."),
    false => None,
};

/// The exit code for a negative result: a denied check, a key that another attempt owns, or an unhealthy cluster.
pub const EXIT_NO: u8 = 1;

#[derive(Subcommand)]
pub enum Command {
    /// Runs a cluster on this machine until Ctrl-C, to try things.
    Dev(dev::DevArgs),
    /// Shows the nodes of the cluster, and whether every shard has a leader.
    Status(status::StatusArgs),
    /// Applies a file's policies, gates, event types, Envoy domains and operational endpoints to the cluster.
    Apply(configuration::FileArgs),
    /// Shows what `apply` would change. The exit status is 1 if there are changes.
    Diff(configuration::FileArgs),
    /// Prints the configuration of the cluster as a file for `apply`.
    Export(configuration::export::ExportArgs),
    /// Lists, shows and changes the policies of rate limits, quotas and slots, with their plans.
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Checks the limits of single keys, shows their usage, and assigns plans to them.
    #[command(subcommand)]
    Limit(limit::LimitCommand),
    /// Manages gates, the reverse proxies in front of your APIs, and explains how they would handle a request.
    #[command(subcommand)]
    Gate(gate::GateCommand),
    /// Shows and resends the webhooks that gates have received.
    #[command(subcommand)]
    Inbox(inbox::InboxCommand),
    /// Works with idempotency keys.
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Publishes webhook messages, shows whether they arrived, and redelivers them.
    #[command(subcommand)]
    Message(message::MessageCommand),
    /// Lists the applications, which are the accounts that can get webhook messages.
    #[command(subcommand)]
    Application(application::ApplicationCommand),
    /// Manages the endpoints that get webhook messages.
    #[command(subcommand)]
    Endpoint(endpoint::EndpointCommand),
    /// Manages the catalogue of event types.
    #[command(subcommand)]
    EventType(event_type::EventTypeCommand),
    /// Opens the portal for your customers.
    #[command(subcommand)]
    Portal(portal::PortalCommand),
    /// Adds a node to the cluster, and waits until it has its share of the replicas.
    Join(layout::JoinArgs),
    /// Moves all replicas off nodes, and removes the nodes from the cluster.
    Drain(layout::DrainArgs),
    /// Sets how many replicas each data shard has, and waits for the change to finish.
    Replicas(layout::ReplicasArgs),
    /// Prints the audit log as JSON lines.
    Audit(audit::AuditArgs),
    /// Shows and releases what a restored cluster holds back.
    Restored(restored::RestoredArgs),
    /// Sets the quota date from the nodes' clocks, after they were wrong or the cluster was down for half a year.
    SetDate(set_date::SetDateArgs),
    /// Lets a node that lost its disk come back with an empty data directory.
    Replace(replace::ReplaceArgs),
    /// Finishes a rolling upgrade, after all nodes run the new version.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Encrypts the secrets of all endpoints with the first of webhooks.keys, so that the other keys can be removed.
    Reencrypt(reencrypt::ReencryptArgs),
}

/// Runs a command. The exit code is 0 or [`EXIT_NO`].
///
/// The future is boxed, so that it is compiled in this crate, which is optimised less than the caller's.
pub fn run(command: Command) -> Pin<Box<dyn Future<Output = Result<ExitCode, CliError>>>> {
    Box::pin(dispatch(command))
}

async fn dispatch(command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Dev(args) => dev::run(args).await,
        Command::Status(args) => status::run(args).await,
        Command::Apply(args) => configuration::run_apply(args).await,
        Command::Diff(args) => configuration::diff(args).await,
        Command::Export(args) => configuration::export::run(args).await,
        Command::Policy(command) => policy::run(command).await,
        Command::Limit(command) => limit::run(command).await,
        Command::Gate(command) => gate::run(command).await,
        Command::Inbox(command) => inbox::run(command).await,
        Command::Key(command) => key::run(command).await,
        Command::Message(command) => message::run(command).await,
        Command::Application(command) => application::run(command).await,
        Command::Endpoint(command) => endpoint::run(command).await,
        Command::EventType(command) => event_type::run(command).await,
        Command::Portal(command) => portal::run(command).await,
        Command::Join(args) => layout::join(args).await,
        Command::Drain(args) => layout::drain(args).await,
        Command::Replicas(args) => layout::replicas(args).await,
        Command::Audit(args) => audit::run(args).await,
        Command::Restored(args) => restored::run(args).await,
        Command::SetDate(args) => set_date::run(args).await,
        Command::Replace(args) => replace::run(args).await,
        Command::Upgrade(command) => upgrade::run(command).await,
        Command::Reencrypt(args) => reencrypt::run(args).await,
    }
}
