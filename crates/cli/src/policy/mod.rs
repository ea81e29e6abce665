//! `onceward policy`: manages the policies of rate limits, quotas and slots.

mod change;
mod deleted;
mod render;
mod set;

pub(crate) use deleted::deleted_ids;

use std::{collections::BTreeMap, process::ExitCode};

use clap::Subcommand;
use serde::Deserialize;
use serde_json::Value;

use self::render::{render_list, render_policy};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    error::CliError,
    escape::quote_shell_argument,
    output::ReadOptions,
    target::ClusterOptions,
};

#[derive(Subcommand)]
pub enum PolicyCommand {
    /// Lists all policies.
    List {
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Shows a policy.
    Get {
        name: String,
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Creates a policy, or changes the given options and keeps the rest. On a terminal, it asks before it loses counts.
    Set(Box<set::SetArgs>),
    /// Deletes a policy. Its assigned plans, credits, periods and the counts of a quota can be restored for 30 days.
    Delete(deleted::DeleteArgs),
    /// Restores a deleted policy with its data. A policy that has since taken its name is deleted in turn.
    Restore(deleted::RestoreArgs),
}

#[derive(Deserialize)]
struct PolicyList {
    policies: Vec<Policy>,
}

#[derive(Deserialize)]
pub struct Policy {
    pub name: String,
    algorithm: String,
    #[serde(flatten)]
    own: LimitSettings,
    time_zone: Option<String>,
    #[serde(default)]
    notify_at: Vec<u8>,
    notify_below: Option<u64>,
    keep_periods: Option<u64>,
    #[serde(default)]
    pub plans: BTreeMap<String, Value>,
    on_unavailable: String,
    timeout_ms: u64,
    exempt: Vec<String>,
    overrides: BTreeMap<String, Value>,
    escrow: String,
    #[serde(default)]
    shadow: bool,
    ban_ms: Option<u64>,
    #[serde(default)]
    pending_shards: Vec<u16>,
    #[serde(default)]
    warnings: Vec<String>,
}

/// The limit of a policy, a plan or an override. A policy without a rate has the rate `none`.
#[derive(Default, Deserialize)]
struct LimitSettings {
    rate: Option<String>,
    burst: Option<u64>,
    limit: Option<u64>,
    overage: Option<Value>,
}

impl Policy {
    pub fn is_calendar(&self) -> bool {
        self.algorithm == "calendar"
    }
}

/// Fetches all policies.
pub async fn fetch_all(client: &Client) -> Result<Vec<Policy>, CliError> {
    let request = ApiRequest::get(&["v1", "policies"]);
    // Retry only if a node has responded. A reachable cluster gets time for an election, but a wrong address fails at
    // once.
    let response = client.send(&request).await?;
    let response = if response.status < 500 { response } else { client.send_with_retries(&request).await? };
    let PolicyList { policies } = response.error_for_status()?.parse()?;
    Ok(policies)
}

pub async fn run(command: PolicyCommand) -> Result<ExitCode, CliError> {
    match command {
        PolicyCommand::List { reading, target } => {
            reading.fetch_and_print(&target.client()?, ApiRequest::get(&["v1", "policies"]), render_list).await
        }
        PolicyCommand::Get { name, reading, target } => {
            let text = |response: &ApiResponse| match response.is_success() {
                true => Ok((render_policy(response)?, ExitCode::SUCCESS)),
                false => Err(response.to_error().with_advice_for_code("not_found", not_found_advice(&name))),
            };
            reading.fetch_and_print(&target.client()?, ApiRequest::get(&["v1", "policies", &name]), text).await
        }
        PolicyCommand::Set(args) => set::run(*args).await,
        PolicyCommand::Delete(args) => deleted::delete(args).await,
        PolicyCommand::Restore(args) => deleted::restore(args).await,
    }
}

/// Returns the advice for a policy that doesn't exist.
pub fn not_found_advice(name: &str) -> String {
    format!(
        "`onceward policy list` shows all policies. To create this one: onceward policy set {} 10/min",
        quote_shell_argument(name)
    )
}
