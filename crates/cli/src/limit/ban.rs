//! `onceward limit ban`: bans a key for a given time.

use std::process::ExitCode;

use clap::Args;
use hyper::Method;
use serde_json::json;

use super::{Bucket, in_path, reset::Usage};
use crate::{
    client::ApiRequest,
    escape,
    failure::Failure,
    output::{duration, print},
    policy,
    target::Target,
    times::duration_within,
};

#[derive(Args)]
pub struct BanArgs {
    #[command(flatten)]
    bucket: Bucket,
    /// How long the ban lasts, from 1s to 365d. `onceward limit reset` lifts it earlier.
    #[arg(long = "for", value_name = "DURATION", value_parser = duration_within("1s", "365d"))]
    ban_ms: u64,
    #[command(flatten)]
    target: Target,
}

pub async fn run(BanArgs { bucket: Bucket { policy, key }, ban_ms, target }: BanArgs) -> Result<ExitCode, Failure> {
    let (client, policy) = (target.client()?, in_path(&policy));
    let before = Usage::of(&client, &policy, &key).await;
    let request =
        ApiRequest::new(Method::PUT, &["v1", "limits", &policy, &key, "ban"], Some(json!({ "ban_ms": ban_ms })));
    let response = client.send(&request).await?;
    response.succeeded().map_err(|failure| failure.advise("not_found", policy::unknown(&policy)))?;
    print(&format!("{} is banned for {}", escape::line(&key), duration(ban_ms)))?;
    if let Some(doubt) = before.and_then(|usage| usage.doubt(&key)) {
        print(&format!("But {doubt}"))?;
    }
    Ok(ExitCode::SUCCESS)
}
