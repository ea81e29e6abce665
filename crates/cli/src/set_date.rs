//! `onceward set-date`: corrects the date that quotas use.

use std::process::ExitCode;

use clap::Args;
use hyper::Method;
use serde::Deserialize;
use serde_json::json;

use crate::{
    client::{ApiRequest, ApiResponse},
    error::CliError,
    output::ReadOptions,
    target::ClusterOptions,
};

/// Keys keep what they have used. The token needs the permission `cluster`. It is safe to repeat.
#[derive(Args)]
pub struct SetDateArgs {
    /// Today's date, like 2026-01-31. Nothing is changed unless the clocks of most nodes agree with it.
    today: String,
    #[command(flatten)]
    reading: ReadOptions,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
struct SetDateResponse {
    date: String,
}

pub async fn run(SetDateArgs { today, reading, target }: SetDateArgs) -> Result<ExitCode, CliError> {
    let request = ApiRequest::new(Method::POST, &["v1", "cluster", "date"], Some(json!({ "today": today })));
    reading.fetch_and_print(&target.client()?, request, render_date).await
}

fn render_date(response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    if !response.is_success() {
        return Err(response.to_error());
    }
    Ok((format!("Quotas have the date {}.", response.parse::<SetDateResponse>()?.date), ExitCode::SUCCESS))
}
