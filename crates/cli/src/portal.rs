//! `onceward portal`: creates links to the portal, where a customer manages its webhooks.

use std::process::ExitCode;

use clap::Subcommand;
use serde::Deserialize;
use serde_json::json;

use crate::{
    client::ApiRequest, error::CliError, output::OutputFormat, target::ClusterOptions, times::bounded_duration_parser,
};

#[derive(Subcommand)]
pub enum PortalCommand {
    /// Prints a link that opens the portal of an account. Show it to that customer, and to nobody else.
    Link {
        account: String,
        /// How long the link is valid, from 1h to 7d.
        #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = parse_expiry_s)]
        expiry: u64,
        /// Also shows the event types with this flag. Can be repeated.
        #[arg(long = "feature-flag", value_name = "FLAG")]
        feature_flags: Vec<String>,
        /// Creates the account's application, if it has none yet.
        #[arg(long)]
        create: bool,
        #[command(flatten)]
        format: OutputFormat,
        #[command(flatten)]
        target: ClusterOptions,
    },
}

#[derive(Deserialize)]
struct PortalLink {
    url: String,
}

fn parse_expiry_s(text: &str) -> Result<u64, String> {
    Ok(bounded_duration_parser("1h", "7d")(text)? / 1_000)
}

pub async fn run(command: PortalCommand) -> Result<ExitCode, CliError> {
    let PortalCommand::Link { account, expiry, feature_flags, create, format, target } = command;
    let mut body = json!({ "expiry": expiry, "featureFlags": feature_flags });
    if create {
        body["application"] = json!({ "name": account, "uid": account });
    }
    let request = ApiRequest::post(&["api", "v1", "auth", "app-portal-access", &account], body);
    let response = target.client()?.send(&request).await?.error_for_status();
    let response =
        response.map_err(|failure| failure.with_advice_for_code("not_found", "For a new customer, add --create."))?;
    let PortalLink { url } = response.parse()?;
    format.print(&response, &url)?;
    Ok(ExitCode::SUCCESS)
}
