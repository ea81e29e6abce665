//! `onceward set-date`: corrects the date that quotas use.

use std::process::ExitCode;

use clap::Args;
use hyper::Method;
use serde::Deserialize;
use serde_json::json;

use crate::{
    client::{ApiRequest, ApiResponse},
    failure::Failure,
    output::Reading,
    target::Target,
};

/// Keys keep what they have used. The token needs the permission `cluster`. It is safe to repeat.
#[derive(Args)]
pub struct SetDateArgs {
    /// Today's date, like 2026-01-31. Nothing is changed unless the clocks of most nodes agree with it.
    today: String,
    #[command(flatten)]
    reading: Reading,
    #[command(flatten)]
    target: Target,
}

#[derive(Deserialize)]
struct Set {
    date: String,
}

pub async fn run(SetDateArgs { today, reading, target }: SetDateArgs) -> Result<ExitCode, Failure> {
    let request = ApiRequest::new(Method::POST, &["v1", "cluster", "date"], Some(json!({ "today": today })));
    reading.show(&target.client()?, request, text).await
}

fn text(response: &ApiResponse) -> Result<(String, ExitCode), Failure> {
    if !response.is_success() {
        return Err(response.failure().advise("not_found", "The node that was asked has an older version."));
    }
    Ok((format!("Quotas have the date {}.", response.parse::<Set>()?.date), ExitCode::SUCCESS))
}
