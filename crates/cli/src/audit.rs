//! `onceward audit`: prints the audit log as JSON lines.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use serde::Deserialize;

use crate::{
    client::{ApiRequest, ApiResponse},
    error::CliError,
    escape::escape_multiline,
    output::print,
    target::ClusterOptions,
};

const FOLLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The oldest event comes first. The token needs the permission `cluster`.
#[derive(Args)]
pub struct AuditArgs {
    /// Prints only events with greater numbers.
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    after: u64,
    /// Prints only the events of one section.
    #[arg(long, value_parser = ["cluster", "services", "tenants", "forbidden"])]
    section: Option<String>,
    /// Keeps printing new events until Ctrl-C, even through an outage.
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
struct AuditEvent {
    number: u64,
}

pub async fn run(AuditArgs { mut after, section, follow, target }: AuditArgs) -> Result<ExitCode, CliError> {
    let client = target.client()?;
    let mut is_following = false;
    loop {
        let request = ApiRequest::get(&["v1", "audit"]).query("after", after);
        let request = section.iter().fold(request, |request, section| request.query("section", section));
        let page = match client.send(&request).await {
            Err(_) | Ok(ApiResponse { status: 500.., .. }) if is_following => String::new(),
            response => response?.error_for_status()?.text,
        };
        is_following = follow;
        match page.lines().last() {
            Some(last) => {
                after =
                    ApiResponse { status: 200, etag: None, text: escape_multiline(last) }.parse::<AuditEvent>()?.number;
                print(&page)?;
            }
            None if follow => tokio::time::sleep(FOLLOW_POLL_INTERVAL).await,
            None => return Ok(ExitCode::SUCCESS),
        }
    }
}
