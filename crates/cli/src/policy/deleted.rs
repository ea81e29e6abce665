//! `onceward policy delete` and `onceward policy restore`.

use std::process::ExitCode;

use clap::Args;
use hyper::Method;
use serde::Deserialize;

use super::{not_found_advice, render::render_policy};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    error::CliError,
    output::{OutputFormat, format_table, print, print_notice},
    target::ClusterOptions,
};

#[derive(Args)]
pub struct DeleteArgs {
    name: String,
    /// Removes its data at once, even if the policy is deleted already.
    #[arg(long)]
    purge: bool,
    /// Purges this deleted policy of the name. Without it, only the last policy that had the name is purged.
    #[arg(long, requires = "purge")]
    id: Option<u64>,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args)]
pub struct RestoreArgs {
    name: String,
    /// Which one, if the name has several deleted policies. Without it, the command lists them.
    #[arg(long)]
    id: Option<u64>,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Default, Deserialize)]
struct DeletedPolicyList {
    deleted: Vec<DeletedPolicy>,
}

#[derive(Deserialize)]
struct DeletedPolicy {
    id: u64,
    deleted_at: String,
    restorable_until: String,
    replaced: bool,
    #[serde(default)]
    last: bool,
}

async fn list(client: &Client, name: &str) -> Result<DeletedPolicyList, CliError> {
    client.send_with_retries(&ApiRequest::get(&["v1", "policies", name, "deleted"])).await?.error_for_status()?.parse()
}

/// Returns the ids of the deleted policies with this name, or an empty list if they can't be fetched.
pub(crate) async fn deleted_ids(client: &Client, name: &str) -> Vec<u64> {
    list(client, name).await.unwrap_or_default().deleted.iter().map(|it| it.id).collect()
}

pub async fn delete(DeleteArgs { name, purge, id, target }: DeleteArgs) -> Result<ExitCode, CliError> {
    let client = target.client()?;
    let mut response = match id {
        Some(id) => purge_deleted(&client, &name, Some(id)).await?,
        None => client.send(&ApiRequest::delete(&["v1", "policies", &name]).query("purge", purge)).await?,
    };
    if purge && id.is_none() && response.status == 404 {
        response = purge_deleted(&client, &name, None).await?;
    }
    response
        .error_for_status()
        .map_err(|failure| failure.with_advice_for_code("not_found", not_found_advice(&name)))?;
    print(&id.map_or(format!("deleted the policy {name}"), |id| format!("purged the deleted policy {id} of {name}")))?;
    // Ignore errors, because the deletion has succeeded.
    let deleted = list(&client, &name).await.unwrap_or_default().deleted;
    if let Some(DeletedPolicy { id, deleted_at, restorable_until: until, replaced, .. }) = deleted.last() {
        let choice = if deleted.len() > 1 || *replaced { format!(" --id {id}") } else { String::new() };
        print_notice(&format!(
            "Until {until}, `onceward policy restore {name}{choice}` brings back the one deleted at {deleted_at}."
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Purges a deleted policy. Without an id, it only purges the last policy that had the name, so that repeating the
/// command doesn't purge earlier ones.
async fn purge_deleted(client: &Client, name: &str, id: Option<u64>) -> Result<ApiResponse, CliError> {
    let all = list(client, name).await?.deleted;
    let meant: Vec<_> = all.iter().filter(|it| id.map_or(it.last, |id| it.id == id)).collect();
    match (&meant[..], all.len()) {
        ([only], _) => {
            client.send(&ApiRequest::delete(&["v1", "policies", name, "deleted", &only.id.to_string()])).await
        }
        (_, 0) if id.is_some() => Err(CliError::new(format!("nothing was purged: {name} has no deleted policy"))),
        (_, 0) => Err(CliError::new(format!("there is no policy {name}")).with_advice(not_found_advice(name))),
        _ => {
            let why =
                id.map_or("is known to be the last that had the name".to_owned(), |id| format!("has the id {id}"));
            Err(CliError::new(format!(
                "nothing was purged: no deleted policy {name} {why}; {}",
                choose_id_advice(&all)
            )))
        }
    }
}

pub async fn restore(RestoreArgs { name, id, format, target }: RestoreArgs) -> Result<ExitCode, CliError> {
    let client = target.connect().await?;
    let before = list(&client, &name).await?.deleted;
    let id = id.map_or_else(|| sole_restore_candidate(&name, &before), Ok)?.to_string();
    let path = ["v1", "policies", &name, "deleted", &id, "restore"];
    let response = client.send_with_retries(&ApiRequest::new(Method::POST, &path, None)).await?.error_for_status()?;
    format.print(&response, &render_policy(&response)?)?;
    let after = list(&client, &name).await.unwrap_or_default().deleted;
    if let Some(DeletedPolicy { id, .. }) = after.iter().find(|it| before.iter().all(|known| known.id != it.id)) {
        print_notice(&format!(
            "The policy that had this name meanwhile is deleted, and its counts and credits are not merged. \
             `onceward policy restore {name} --id {id}` brings it back."
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the id of the only candidate for a restore. A policy that an earlier restore replaced is never chosen, so
/// that repeating the command doesn't undo that restore.
fn sole_restore_candidate(name: &str, all: &[DeletedPolicy]) -> Result<u64, CliError> {
    match all.iter().filter(|it| !it.replaced).collect::<Vec<_>>()[..] {
        [only] => Ok(only.id),
        _ if all.is_empty() => {
            Err(CliError::new(format!("no deleted policy {name} can be restored: it had no data, or that is purged")))
        }
        _ => Err(CliError::new(choose_id_advice(all))),
    }
}

fn choose_id_advice(all: &[DeletedPolicy]) -> String {
    let rows = all.iter().map(|it| [it.id.to_string(), it.deleted_at.clone(), it.restorable_until.clone()]);
    format!("choose one with --id:\n{}", format_table(["ID", "DELETED", "RESTORABLE UNTIL"], rows))
}
