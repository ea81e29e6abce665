//! `onceward upgrade finish`: upgrades the cluster to the newest format.

use std::process::ExitCode;

use clap::Subcommand;
use hyper::Method;
use serde::Deserialize;

use crate::{
    client::{ApiRequest, ApiResponse},
    error::CliError,
    output::ReadOptions,
    target::ClusterOptions,
};

#[derive(Subcommand)]
pub enum UpgradeCommand {
    /// Upgrades to the newest storage format. You can't roll back afterwards. The API token needs the permission
    /// `cluster`.
    Finish {
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
}

#[derive(Deserialize)]
struct UpgradeResponse {
    former_format: u16,
    format: u16,
}

pub async fn run(UpgradeCommand::Finish { reading, target }: UpgradeCommand) -> Result<ExitCode, CliError> {
    let request = ApiRequest::new(Method::POST, &["v1", "cluster", "upgrade", "finish"], None);
    reading.fetch_and_print(&target.client()?, request, render_upgrade_result).await
}

fn render_upgrade_result(response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    if !response.is_success() {
        return Err(response.to_error());
    }
    let UpgradeResponse { former_format, format } = response.parse()?;
    let text = match former_format == format {
        true => format!("The cluster has format {format} already."),
        false => format!("The cluster is upgraded from format {former_format} to format {format}."),
    };
    Ok((text, ExitCode::SUCCESS))
}
