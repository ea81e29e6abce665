//! `onceward limit bans`: lists the keys that are currently banned.

use std::process::ExitCode;

use clap::Args;
use onceward_duration::format_duration;
use serde::Deserialize;

use crate::{
    client::ApiRequest,
    error::CliError,
    output::{ReadOptions, format_table},
    paging::{self, ListPage},
    target::ClusterOptions,
};

#[derive(Args)]
pub struct BansArgs {
    /// Shows only keys that contain this text, such as a customer's id.
    text: Option<String>,
    /// Shows only the bans of this policy or rate.
    #[arg(long)]
    policy: Option<String>,
    #[command(flatten)]
    reading: ReadOptions,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
struct BannedKey {
    policy: String,
    key: String,
    by: String,
    banned_for_ms: u64,
    enforced: Option<bool>,
}

pub async fn run(BansArgs { text, policy, reading, target }: BansArgs) -> Result<ExitCode, CliError> {
    let client = target.client()?;
    let parameters = [("q", text), ("policy", policy)];
    let given = parameters.iter().filter_map(|(name, value)| Some((*name, value.as_ref()?)));
    let list = || given.clone().fold(ApiRequest::get(&["v1", "bans"]), |list, (name, value)| list.query(name, value));
    let read = async |as_json: bool| {
        let response = paging::fetch_all_pages_with(&client, list).await?;
        Ok((if as_json { response.text } else { render_bans(response.parse()?) }, ExitCode::SUCCESS))
    };
    reading.print_or_watch(read).await
}

fn render_bans(ListPage { data, .. }: ListPage<BannedKey>) -> String {
    let row = |it: BannedKey| {
        let hidden = if it.enforced == Some(false) { " (not enforced)" } else { "" };
        [it.policy.trim_start_matches('=').to_owned(), it.key, it.by, format_duration(it.banned_for_ms) + hidden]
    };
    match data.is_empty() {
        true => "no such key is banned".to_owned(),
        false => format_table(["LIMIT", "KEY", "BY", "ENDS IN"], data.into_iter().map(row)),
    }
}
