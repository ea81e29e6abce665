//! `onceward limit purchases` and `onceward limit revoke`.

use std::process::ExitCode;

use clap::Args;
use serde::Deserialize;

use super::key_warnings;
use crate::{
    client::ApiRequest,
    escape,
    failure::Failure,
    output::{Format, counted, print_notice, table},
    paging::{Page, Paging, more},
    target::Target,
};

#[derive(Args)]
pub struct ListArgs {
    policy: String,
    key: String,
    #[command(flatten)]
    paging: Paging,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
pub struct RevokeArgs {
    policy: String,
    key: String,
    /// The id of the purchase.
    #[arg(long)]
    id: String,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    target: Target,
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

pub async fn list(ListArgs { policy, key, paging, format, target }: ListArgs) -> Result<ExitCode, Failure> {
    let request = paging.of(ApiRequest::get(&["v1", "limits", &policy, &key, "credits"]));
    let client = target.client()?;
    let response = client.send(&request).await?.succeeded()?;
    key_warnings::fetch_and_show(&client, &policy, &key).await;
    let Page::<Purchase> { data, iterator, .. } = response.parse()?;
    let row = |it: Purchase| {
        let [revoked, added, expires] = [it.revoked.map(|units| units.to_string()), it.added_at, it.expires_at]
            .map(|cell| cell.map_or("–".to_owned(), |text| text.replace(".000Z", "Z")));
        [it.id, it.amount.to_string(), it.left.to_string(), revoked, expires, added]
    };
    let text = match data.is_empty() {
        true => format!("{} has bought no credits", escape::line(&key)),
        false => table(["ID", "AMOUNT", "LEFT", "REVOKED", "EXPIRES", "ADDED"], data.into_iter().map(row)),
    };
    format.print(&response, &more(text, iterator))?;
    Ok(ExitCode::SUCCESS)
}

pub async fn revoke(RevokeArgs { policy, key, id, format, target }: RevokeArgs) -> Result<ExitCode, Failure> {
    let request = ApiRequest::delete(&["v1", "limits", &policy, &key, "credits", &id]);
    let response = target.reached().await?.insist(&request).await?.succeeded()?;
    let Revocation { revoked, credits, guessed } = response.parse()?;
    if guessed {
        print_notice(
            "warning: the amount is a guess; purchases from before format 5 have no date, and count by their ids",
        );
    }
    format.print(
        &response,
        &format!("took back {}; {} has {credits} now", counted(revoked, "credit"), escape::line(&key)),
    )?;
    Ok(ExitCode::SUCCESS)
}
