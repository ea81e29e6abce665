//! `onceward limit reset`: refills a key's bucket, and lifts its ban.

use std::process::ExitCode;

use clap::Args;
use serde::Deserialize;

use super::{BucketArgs, policy_path_segment};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    error::CliError,
    escape,
    output::print,
    policy,
    target::ClusterOptions,
};

#[derive(Args)]
pub struct ResetArgs {
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    target: ClusterOptions,
}

/// A key's usage of a limit, read before a command changes it.
#[derive(Deserialize)]
pub(super) struct KeyUsage {
    used: u64,
    reserved: u64,
    banned_for_ms: Option<u64>,
    #[serde(default)]
    warnings: Vec<String>,
}

impl KeyUsage {
    /// Fetches the usage. Returns `None` if that fails, because an API token may be allowed to change a key but not to
    /// read it.
    pub(super) async fn fetch(client: &Client, policy: &str, key: &str) -> Option<KeyUsage> {
        let response = client.send(&ApiRequest::get(&["v1", "limits", policy, key])).await;
        response.and_then(ApiResponse::error_for_status).and_then(|response| response.parse()).ok()
    }

    /// If the key is unused, returns a warning that it is probably not the key that real requests use.
    pub(super) fn unused_key_warning(&self, key: &str) -> Option<String> {
        let (shown, argument) = (escape::escape_single_line(key), escape::quote_shell_argument(key));
        matches!(self, KeyUsage { used: 0, reserved: 0, banned_for_ms: None, .. }).then(|| {
            let why = self
                .warnings
                .first()
                .map_or("middleware may add a prefix to it".to_owned(), |it| escape::escape_single_line(it));
            format!(
                "the key {shown} had no usage under this limit: {why}. To find the key that was refused, run: onceward \
                 limit refused {argument}"
            )
        })
    }
}

pub async fn run(ResetArgs { bucket: BucketArgs { policy, key }, target }: ResetArgs) -> Result<ExitCode, CliError> {
    let (client, policy) = (target.client()?, policy_path_segment(&policy));
    let before = KeyUsage::fetch(&client, &policy, &key).await;
    let response = client.send(&ApiRequest::delete(&["v1", "limits", &policy, &key])).await?;
    response
        .error_for_status()
        .map_err(|failure| failure.with_advice_for_code("not_found", policy::not_found_advice(&policy)))?;
    let shown = escape::escape_single_line(&key);
    print(&match before {
        Some(KeyUsage { banned_for_ms: Some(_), .. }) => {
            format!("the ban of {shown} is lifted, and its bucket is full again")
        }
        _ => before
            .and_then(|it| it.unused_key_warning(&key))
            .unwrap_or_else(|| format!("the bucket of {shown} is full again")),
    })?;
    Ok(ExitCode::SUCCESS)
}
