//! `onceward limit reset`: gives a key its whole limit again.

use std::process::ExitCode;

use clap::Args;
use serde::Deserialize;

use super::{Bucket, in_path};
use crate::{
    client::{ApiRequest, ApiResponse},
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

#[derive(Deserialize)]
struct Usage {
    used: u64,
    reserved: u64,
    banned_for_ms: Option<u64>,
}

pub async fn run(ResetArgs { bucket: Bucket { policy, key }, target }: ResetArgs) -> Result<ExitCode, Failure> {
    let (client, policy) = (target.client()?, in_path(&policy));
    let path = ["v1", "limits", &policy, &key];
    // A token may be allowed to reset, but not to look.
    let before = client.ask(&ApiRequest::get(&path)).await.and_then(ApiResponse::succeeded);
    let before: Option<Usage> = before.and_then(|answer| answer.parse()).ok();
    let answer = client.ask(&ApiRequest::delete(&path)).await?;
    answer.succeeded().map_err(|failure| failure.advise("not_found", policy::unknown(&policy)))?;
    let shown = escape::line(&key);
    print(&match before {
        Some(Usage { banned_for_ms: Some(_), .. }) => {
            format!("the ban of {shown} is lifted, and its bucket is full again")
        }
        Some(Usage { used: 0, reserved: 0, .. }) => format!(
            "the key {shown} had no usage under this limit. Middleware may add a prefix to it. To find the key that was \
             refused, run: onceward limit refused {}",
            escape::argument(&key)
        ),
        _ => format!("the bucket of {shown} is full again"),
    })?;
    Ok(ExitCode::SUCCESS)
}
