//! `onceward limit purchases` and `onceward limit revoke`.

use std::process::ExitCode;

use clap::Args;
use serde::Deserialize;

use super::key_warnings;
use crate::{
    client::ApiRequest,
    error::CliError,
    escape,
    output::{OutputFormat, format_table, pluralize, print_notice},
    paging::{ListPage, PagingArgs, with_next_page_hint},
    target::ClusterOptions,
};

#[derive(Args)]
pub struct ListArgs {
    policy: String,
    key: String,
    #[command(flatten)]
    paging: PagingArgs,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args)]
pub struct RevokeArgs {
    policy: String,
    key: String,
    /// The id of the purchase.
    #[arg(long)]
    id: String,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
struct Purchase {
    id: String,
    amount: u64,
    left: u64,
    added_at: Option<String>,
    expires_at: Option<String>,
    revoked: Option<u64>,
}

#[derive(Deserialize)]
struct Revocation {
    revoked: u64,
    credits: u64,
    #[serde(default)]
    guessed: bool,
}

pub async fn list(ListArgs { policy, key, paging, format, target }: ListArgs) -> Result<ExitCode, CliError> {
    let request = paging.apply_to(ApiRequest::get(&["v1", "limits", &policy, &key, "credits"]));
    let client = target.client()?;
    let response = client.send(&request).await?.error_for_status()?;
    key_warnings::fetch_and_show(&client, &policy, &key).await;
    let ListPage::<Purchase> { data, iterator, .. } = response.parse()?;
    let row = |it: Purchase| {
        let [revoked, added, expires] = [it.revoked.map(|units| units.to_string()), it.added_at, it.expires_at]
            .map(|cell| cell.map_or("–".to_owned(), |text| text.replace(".000Z", "Z")));
        [it.id, it.amount.to_string(), it.left.to_string(), revoked, expires, added]
    };
    let text = match data.is_empty() {
        true => format!("{} has bought no credits", escape::escape_single_line(&key)),
        false => format_table(["ID", "AMOUNT", "LEFT", "REVOKED", "EXPIRES", "ADDED"], data.into_iter().map(row)),
    };
    format.print(&response, &with_next_page_hint(text, iterator))?;
    Ok(ExitCode::SUCCESS)
}

pub async fn revoke(RevokeArgs { policy, key, id, format, target }: RevokeArgs) -> Result<ExitCode, CliError> {
    let request = ApiRequest::delete(&["v1", "limits", &policy, &key, "credits", &id]);
    let response = target.connect().await?.send_with_retries(&request).await?.error_for_status()?;
    let Revocation { revoked, credits, guessed } = response.parse()?;
    if guessed {
        print_notice(
            "warning: the amount is a guess; purchases from before version 0.4.0 have no date, and count by their ids",
        );
    }
    format.print(
        &response,
        &format!("took back {}; {} has {credits} now", pluralize(revoked, "credit"), escape::escape_single_line(&key)),
    )?;
    Ok(ExitCode::SUCCESS)
}
