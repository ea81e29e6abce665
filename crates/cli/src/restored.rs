//! `onceward restored`: shows what a restored cluster may have lost, and releases the deliveries and keys that it holds
//! back.

use std::process::ExitCode;

use clap::{Args, ValueEnum};
use hyper::Method;
use serde::Deserialize;

use crate::{
    client::ApiRequest,
    error::CliError,
    output::{OutputFormat, format_key_value_pairs},
    target::ClusterOptions,
};

/// The token needs the permission `cluster`. It is safe to repeat.
#[derive(Args)]
pub struct RestoredArgs {
    /// Without one, it only shows the state.
    action: Option<RestoredAction>,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Clone, Copy, ValueEnum)]
enum RestoredAction {
    /// Resumes webhook deliveries, including those that the old cluster may have sent.
    ReleaseDeliveries,
    /// Lets idempotency keys begin that have no record. Lost keys that were not settled then run again.
    TrustUnknownKeys,
}

#[derive(Deserialize)]
struct RestoreStatus {
    restored: bool,
    source: Option<String>,
    former_cluster_id: Option<String>,
    lost_from: Option<String>,
    restored_at: Option<String>,
    indeterminate_keys: u64,
    deliveries_held: bool,
    unknown_keys_doubted: bool,
}

pub async fn run(RestoredArgs { action, format, target }: RestoredArgs) -> Result<ExitCode, CliError> {
    let post = |name| ApiRequest::new(Method::POST, &["v1", "cluster", "restored", name], None);
    let request = match action {
        None => ApiRequest::get(&["v1", "cluster", "restored"]),
        Some(RestoredAction::ReleaseDeliveries) => post("release-deliveries"),
        Some(RestoredAction::TrustUnknownKeys) => post("trust-unknown-keys"),
    };
    let response = target.client()?.send(&request).await?.error_for_status()?;
    format.print(&response, &render_status(response.parse()?))?;
    Ok(ExitCode::SUCCESS)
}

fn render_status(restored: RestoreStatus) -> String {
    if !restored.restored {
        return "This cluster was never restored.".to_owned();
    }
    let deliveries =
        if restored.deliveries_held { "held until `onceward restored release-deliveries`" } else { "released" };
    let unknown_keys = match restored.unknown_keys_doubted {
        true => "indeterminate until `onceward restored trust-unknown-keys`",
        false => "begin as new keys",
    };
    format_key_value_pairs([
        ("source", restored.source),
        ("former cluster", restored.former_cluster_id),
        ("lost from", restored.lost_from),
        ("restored at", restored.restored_at),
        ("keys without an outcome", Some(format!("{} were made indeterminate", restored.indeterminate_keys))),
        ("unknown keys", Some(unknown_keys.to_owned())),
        ("deliveries", Some(deliveries.to_owned())),
    ])
}
