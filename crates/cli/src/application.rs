//! `onceward application`: lists the accounts that can receive webhook messages.

use std::process::ExitCode;

use clap::Subcommand;
use serde::Deserialize;

use crate::{
    client::{ApiRequest, ApiResponse},
    error::CliError,
    output::{ReadOptions, format_table},
    paging::{ListPage, PagingArgs, with_next_page_hint},
    target::ClusterOptions,
};

#[derive(Subcommand)]
pub enum ApplicationCommand {
    /// Lists the applications with their accounts.
    List {
        #[command(flatten)]
        paging: PagingArgs,
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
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

pub async fn run(command: ApplicationCommand) -> Result<ExitCode, CliError> {
    let ApplicationCommand::List { paging, reading, target } = command;
    reading
        .fetch_and_print(&target.client()?, paging.apply_to(ApiRequest::get(&["api", "v1", "app"])), render_list)
        .await
}

fn render_list(response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    if !response.is_success() {
        return Err(response.to_error());
    }
    let ListPage::<Application> { data, iterator, done } = response.parse()?;
    let rows =
        data.into_iter().map(|app| [app.uid.unwrap_or_else(|| app.id.clone()), app.name, app.id, app.created_at]);
    Ok((
        with_next_page_hint(format_table(["ACCOUNT", "NAME", "ID", "CREATED"], rows), iterator.filter(|_| !done)),
        ExitCode::SUCCESS,
    ))
}
