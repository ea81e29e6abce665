//! `onceward application`: lists the accounts that can receive webhook messages.

use std::process::ExitCode;

use clap::Subcommand;
use serde::Deserialize;

use crate::{
    client::{ApiRequest, ApiResponse},
    failure::Failure,
    output::{Reading, table},
    paging::{Page, Paging, more},
    target::Target,
};

#[derive(Subcommand)]
pub enum ApplicationCommand {
    /// Lists the applications with their accounts.
    List {
        #[command(flatten)]
        paging: Paging,
        #[command(flatten)]
        reading: Reading,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Application {
    id: String,
    uid: Option<String>,
    name: String,
    created_at: String,
}

pub async fn run(command: ApplicationCommand) -> Result<ExitCode, Failure> {
    let ApplicationCommand::List { paging, reading, target } = command;
    reading.show(&target.client()?, paging.of(ApiRequest::get(&["api", "v1", "app"])), listed).await
}

fn listed(response: &ApiResponse) -> Result<(String, ExitCode), Failure> {
    if !response.is_success() {
        return Err(response.failure());
    }
    let Page::<Application> { data, iterator, done } = response.parse()?;
    let rows =
        data.into_iter().map(|app| [app.uid.unwrap_or_else(|| app.id.clone()), app.name, app.id, app.created_at]);
    Ok((more(table(["ACCOUNT", "NAME", "ID", "CREATED"], rows), iterator.filter(|_| !done)), ExitCode::SUCCESS))
}
