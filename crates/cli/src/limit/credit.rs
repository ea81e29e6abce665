//! `onceward limit credit`: adds prepaid units to a key.

use std::process::ExitCode;

use clap::Args;
use serde::Deserialize;
use serde_json::json;

use super::key_warnings;
use crate::{
    client::ApiRequest,
    error::CliError,
    escape,
    output::{OutputFormat, pluralize},
    policy,
    target::ClusterOptions,
};

#[derive(Args)]
pub struct CreditArgs {
    policy: String,
    key: String,
    /// How many units to add.
    amount: u64,
    /// Identifies the purchase, like a payment id. A retry with the same id adds nothing.
    #[arg(long)]
    id: String,
    /// Unused credits expire at this time, such as 2027-01-31 in the policy's zone or 2027-01-31T00:00:00Z. Default:
    /// never.
    #[arg(long, value_name = "DATE")]
    expires: Option<String>,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
struct CreditResponse {
    credits: u64,
}

pub async fn run(
    CreditArgs { policy, key, amount, id, expires, format, target }: CreditArgs,
) -> Result<ExitCode, CliError> {
    let body = json!({ "id": id, "amount": amount, "expires_at": expires });
    let response = target
        .client()?
        .send_with_retries(&ApiRequest::post(&["v1", "limits", &policy, &key, "credits"], body))
        .await?;
    let response = response
        .error_for_status()
        .map_err(|failure| failure.with_advice_for_code("not_found", policy::not_found_advice(&policy)))?;
    let done = if response.status == 201 { "added" } else { "this id has already added" };
    let CreditResponse { credits } = response.parse()?;
    format.print(
        &response,
        &format!("{done} {}; {} has {credits} now", pluralize(amount, "credit"), escape::escape_single_line(&key)),
    )?;
    key_warnings::show(&key_warnings::from_response(&response));
    Ok(ExitCode::SUCCESS)
}
