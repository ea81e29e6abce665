//! `onceward limit refused`: lists the keys that were refused in the last 24 hours.

use std::process::ExitCode;

use clap::Args;
use serde::Deserialize;

use crate::{
    client::ApiRequest,
    error::CliError,
    escape,
    output::{self, ReadOptions, format_table},
    target::ClusterOptions,
};

#[derive(Args)]
pub struct RefusedArgs {
    /// Shows only keys that contain this text, such as a customer's id.
    text: Option<String>,
    /// Shows only the refusals of this policy or rate.
    #[arg(long)]
    policy: Option<String>,
    /// Shows the keys with the most refusals first, instead of the latest.
    #[arg(long)]
    by_count: bool,
    #[command(flatten)]
    reading: ReadOptions,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
struct RefusedKeyList {
    data: Vec<RefusedKey>,
    incomplete: Vec<String>,
    #[serde(default)]
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct RefusedKey {
    policy: String,
    key: String,
    plan: Option<String>,
    reason: String,
    shadow: bool,
    count: u64,
    first_at: String,
    last_at: String,
}

pub async fn run(RefusedArgs { text, policy, by_count, reading, target }: RefusedArgs) -> Result<ExitCode, CliError> {
    let client = target.client()?;
    let parameters = [("q", text), ("policy", policy), ("order", by_count.then(|| "count".to_owned()))];
    let given = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let request = given.fold(ApiRequest::get(&["v1", "refusals"]), |request, (name, value)| request.query(name, value));
    let read = async |as_json: bool| {
        let response = client.send(&request).await?.error_for_status()?;
        let text = if as_json { response.text } else { render_refusals(response.parse()?) };
        Ok((text, ExitCode::SUCCESS))
    };
    reading.print_or_watch(read).await
}

fn render_refusals(RefusedKeyList { data, incomplete, warnings }: RefusedKeyList) -> String {
    let row = |it: RefusedKey| {
        let reason = it.reason + if it.shadow { " (shadow)" } else { "" };
        let (limit, plan) = (it.policy.trim_start_matches('=').to_owned(), it.plan.unwrap_or_else(|| "–".to_owned()));
        [limit, it.key, plan, reason, it.count.to_string(), it.first_at, it.last_at]
    };
    let rows = match data.is_empty() {
        true => "no such key was refused in the last 24 hours".to_owned(),
        false => format_table(["LIMIT", "KEY", "PLAN", "REASON", "COUNT", "FIRST", "LAST"], data.into_iter().map(row)),
    };
    let text =
        incomplete.iter().fold(rows, |text, why| format!("{text}\nincomplete: {}", escape::escape_single_line(why)));
    format!("{text}\n{}", output::format_warnings(&warnings))
}
