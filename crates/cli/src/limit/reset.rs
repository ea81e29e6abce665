//! `onceward limit reset`: refills a key's bucket, and lifts its ban.

use std::process::ExitCode;

use clap::Args;
use serde::Deserialize;

use super::{Bucket, in_path};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    escape,
    failure::Failure,
    output::print,
    policy,
    target::Target,
};

#[derive(Args)]
pub struct ResetArgs {
    #[command(flatten)]
    bucket: Bucket,
    #[command(flatten)]
    target: Target,
}

/// A key's usage of a limit, read before a command changes it.
#[derive(Deserialize)]
pub(super) struct Usage {
    used: u64,
    reserved: u64,
    banned_for_ms: Option<u64>,
    #[serde(default)]
    warnings: Vec<String>,
}

impl Usage {
    /// Fetches the usage. Returns `None` if that fails, because an API token may be allowed to change a key but not to
    /// read it.
    pub(super) async fn of(client: &Client, policy: &str, key: &str) -> Option<Usage> {
        let response = client.send(&ApiRequest::get(&["v1", "limits", policy, key])).await;
        response.and_then(ApiResponse::succeeded).and_then(|response| response.parse()).ok()
    }

    /// If the key is unused, returns a warning that it is probably not the key that real requests use.
    pub(super) fn doubt(&self, key: &str) -> Option<String> {
        let (shown, argument) = (escape::line(key), escape::argument(key));
        matches!(self, Usage { used: 0, reserved: 0, banned_for_ms: None, .. }).then(|| {
            let why =
                self.warnings.first().map_or("middleware may add a prefix to it".to_owned(), |it| escape::line(it));
            format!(
                "the key {shown} had no usage under this limit: {why}. To find the key that was refused, run: onceward \
                 limit refused {argument}"
            )
        })
    }
}

pub async fn run(ResetArgs { bucket: Bucket { policy, key }, target }: ResetArgs) -> Result<ExitCode, Failure> {
    let (client, policy) = (target.client()?, in_path(&policy));
    let before = Usage::of(&client, &policy, &key).await;
    let response = client.send(&ApiRequest::delete(&["v1", "limits", &policy, &key])).await?;
    response.succeeded().map_err(|failure| failure.advise("not_found", policy::unknown(&policy)))?;
    let shown = escape::line(&key);
    print(&match before {
        Some(Usage { banned_for_ms: Some(_), .. }) => {
            format!("the ban of {shown} is lifted, and its bucket is full again")
        }
        _ => before.and_then(|it| it.doubt(&key)).unwrap_or_else(|| format!("the bucket of {shown} is full again")),
    })?;
    Ok(ExitCode::SUCCESS)
}
