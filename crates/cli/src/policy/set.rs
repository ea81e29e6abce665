//! `onceward policy set`: reads a policy, changes it, and writes it back with optimistic concurrency control.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use hyper::{
    Method,
    header::{IF_MATCH, IF_NONE_MATCH},
};
use serde_json::{Map, Value};
use tokio::time::sleep;

use super::{change::PolicyChange, render::render_policy};
use crate::{
    EXIT_NO,
    client::{ApiRequest, ApiResponse, Client},
    error::CliError,
    escape::quote_shell_argument,
    input::ask_confirmation,
    output::{OutputFormat, print_notice},
    target::ClusterOptions,
};

/// The most attempts. Each conflict means that another write has succeeded, so this many commands can run at once.
const TRIES_MAX: u32 = 200;
/// The longest backoff between attempts. The backoff is random, so that commands that have collided don't collide
/// again.
const BACKOFF_MS_MAX: u32 = 500;

#[derive(Args)]
pub struct SetArgs {
    name: String,
    #[command(flatten)]
    change: PolicyChange,
    /// Stores it even if that probably bills wrongly or breaks a gate, as by removing a plan that keys have.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

pub async fn run(SetArgs { name, change, force, format, target }: SetArgs) -> Result<ExitCode, CliError> {
    let (client, path) = (target.client()?, ["v1", "policies", name.as_str()]);
    let (mut tries, mut confirmed) = (0, None);
    let response = loop {
        let stored = client.send(&ApiRequest::get(&path)).await?;
        let (before, etag) = match stored.status {
            404 => (Map::new(), None),
            _ => stored.error_for_status().and_then(|stored| Ok((stored.parse()?, stored.etag)))?,
        };
        if before.is_empty() && !change.has_limit() {
            let example = format!("onceward policy set {} 10/min --burst 20", quote_shell_argument(&name));
            return Err(CliError::new(format!("the policy {name} is new and needs a rate")).with_advice(example));
        }
        let mut after = before.clone();
        change.clone().apply(&mut after);
        if let Some(lost) = describe_lost_counts(&before, &after).filter(|lost| confirmed.as_ref() != Some(lost)) {
            if !ask_confirmation(&format!("This loses {lost}. Type yes to go on:")) {
                print_notice("Nothing was changed.");
                return Ok(ExitCode::from(EXIT_NO));
            }
            confirmed = Some(lost);
        }
        let response = write_if_unchanged(&client, &path, after, etag, (before.is_empty(), force)).await?;
        tries += 1;
        if response.status != 412 || tries == TRIES_MAX {
            break response.error_for_status()?;
        }
        let backoff_ms = getrandom::u32().unwrap_or_default() % (20 * tries).min(BACKOFF_MS_MAX);
        sleep(Duration::from_millis(backoff_ms.into())).await;
    };
    format.print(&response, &render_policy(&response)?)?;
    Ok(ExitCode::SUCCESS)
}

/// Writes the policy on the condition that it hasn't changed.
async fn write_if_unchanged(
    client: &Client,
    path: &[&str],
    policy: Map<String, Value>,
    etag: Option<String>,
    (is_new, force): (bool, bool),
) -> Result<ApiResponse, CliError> {
    let condition = if is_new { Some((IF_NONE_MATCH, "*".to_owned())) } else { etag.map(|etag| (IF_MATCH, etag)) };
    let put =
        ApiRequest::new(Method::PUT, path, Some(policy.into())).query("force", force).with_precondition(condition);
    client.send(&put).await
}

/// Describes the counts that an edit would lose, if any. Switching between token bucket and sliding window loses none.
fn describe_lost_counts(before: &Map<String, Value>, after: &Map<String, Value>) -> Option<String> {
    let counts = |policy: &Map<String, Value>| match policy.get("algorithm")?.as_str()? {
        "calendar" => Some("each key's credits and its count in this period"),
        "concurrency" => Some("the slots that keys hold"),
        _ => Some("what each key has used of its rate"),
    };
    let kept = |policy: &Map<String, Value>| policy.get("keep_periods").and_then(Value::as_u64).unwrap_or(0);
    match counts(before).filter(|_| counts(before) != counts(after)) {
        // No warning is needed if the policy keeps periods, because the cluster then rejects a change of algorithm.
        Some(all) => (kept(before) == 0).then(|| all.to_owned()),
        None if kept(after) >= kept(before) || !after.contains_key("keep_periods") => None,
        None if kept(after) == 0 => Some("all closed periods".to_owned()),
        None => Some(format!("each key's closed periods beyond the latest {}", kept(after))),
    }
}
