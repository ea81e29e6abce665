//! `onceward limit ban`: bans a key for a given time.

use std::process::ExitCode;

use clap::Args;
use hyper::Method;
use onceward_duration::format_exact_duration;
use serde_json::json;

use super::{BucketArgs, policy_path_segment, reset::KeyUsage};
use crate::{
    client::ApiRequest, error::CliError, escape, output::print, policy, target::ClusterOptions,
    times::bounded_duration_parser,
};

#[derive(Args)]
pub struct BanArgs {
    #[command(flatten)]
    bucket: BucketArgs,
    /// How long the ban lasts, from 1s to 365d. `onceward limit reset` lifts it earlier.
    #[arg(long = "for", value_name = "DURATION", value_parser = bounded_duration_parser("1s", "365d"))]
    ban_ms: u64,
    #[command(flatten)]
    target: ClusterOptions,
}

pub async fn run(
    BanArgs { bucket: BucketArgs { policy, key }, ban_ms, target }: BanArgs,
) -> Result<ExitCode, CliError> {
    let (client, policy) = (target.client()?, policy_path_segment(&policy));
    let before = KeyUsage::fetch(&client, &policy, &key).await;
    let request =
        ApiRequest::new(Method::PUT, &["v1", "limits", &policy, &key, "ban"], Some(json!({ "ban_ms": ban_ms })));
    let response = client.send(&request).await?;
    response
        .error_for_status()
        .map_err(|failure| failure.with_advice_for_code("not_found", policy::not_found_advice(&policy)))?;
    print(&format!("{} is banned for {}", escape::escape_single_line(&key), format_exact_duration(ban_ms)))?;
    if let Some(doubt) = before.and_then(|usage| usage.unused_key_warning(&key)) {
        print(&format!("But {doubt}"))?;
    }
    Ok(ExitCode::SUCCESS)
}
