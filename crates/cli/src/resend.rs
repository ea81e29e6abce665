//! `onceward message resend` and `resend-failed`: redelivers messages.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use hyper::Method;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;

use crate::{
    EXIT_NO,
    client::{ApiRequest, Client},
    error::CliError,
    escape,
    output::{pluralize, print},
    paging::{ListPage, fetch_all_pages},
    target::ClusterOptions,
    times::parse_past_instant,
};

const JOB_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Args)]
pub struct ResendArgs {
    account: String,
    /// The id or the event id of the message.
    message: String,
    /// Sends it to this endpoint, even if it was already delivered there. Can be repeated.
    #[arg(long = "endpoint", value_name = "ID")]
    endpoints: Vec<String>,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args)]
pub struct ResendFailedArgs {
    account: String,
    /// Only messages that were published since then, at most 14 days ago: 2h (ago), 2026-12-24 (in UTC) or
    /// 2026-12-24T18:00:00+01:00.
    #[arg(long, value_name = "TIME", value_parser = parse_past_instant)]
    since: Timestamp,
    /// Only messages that were published before then. Default: now.
    #[arg(long, value_name = "TIME", value_parser = parse_past_instant)]
    until: Option<Timestamp>,
    /// Only to this endpoint. Can be repeated. Default: to all enabled endpoints.
    #[arg(long = "endpoint", value_name = "ID")]
    endpoints: Vec<String>,
    #[command(flatten)]
    target: ClusterOptions,
}

/// An endpoint. When it is listed for a message, it also has the status of that delivery.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Endpoint {
    id: String,
    disabled: bool,
    status_text: Option<String>,
}

#[derive(Deserialize)]
struct Job {
    id: String,
    status: String,
    data: JobProgress,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JobProgress {
    messages_sent: u64,
}

pub async fn resend_message(
    ResendArgs { account, message, mut endpoints, target }: ResendArgs,
) -> Result<ExitCode, CliError> {
    let client = target.client()?;
    if endpoints.is_empty() {
        let mut deliveries =
            list_endpoints(&client, &["api", "v1", "app", &account, "msg", &message, "endpoint"]).await?;
        deliveries.retain(|delivery| delivery.status_text.as_deref() != Some("success"));
        // A message's endpoint list still includes deleted endpoints.
        endpoints =
            enabled_endpoints(&client, &account, |id| deliveries.iter().any(|delivery| delivery.id == id)).await?;
    }
    if endpoints.is_empty() {
        print("no enabled endpoint lacks this message. To send it anyway, name one with --endpoint.")?;
        return Ok(ExitCode::from(EXIT_NO));
    }
    for endpoint in endpoints {
        resend_to_endpoint(&client, &account, &message, &endpoint).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Redelivers a message to one endpoint.
pub async fn resend_to_endpoint(client: &Client, account: &str, message: &str, endpoint: &str) -> Result<(), CliError> {
    let path = ["api", "v1", "app", account, "msg", message, "endpoint", endpoint, "resend"];
    client
        .send(&ApiRequest::new(Method::POST, &path, None))
        .await?
        .error_for_status()
        .map_err(|failure| failure.with_location(endpoint))?;
    print(&escape::escape_single_line(&format!("{endpoint}: queued {message} again")))
}

pub async fn resend_failed(args: ResendFailedArgs) -> Result<ExitCode, CliError> {
    let ResendFailedArgs { account, since, until, mut endpoints, target } = args;
    let client = target.client()?;
    if endpoints.is_empty() {
        endpoints = enabled_endpoints(&client, &account, |_| true).await?;
    }
    if endpoints.is_empty() {
        print("the account has no enabled endpoint")?;
        return Ok(ExitCode::from(EXIT_NO));
    }
    let mut times = json!({ "since": since.to_string() });
    if let Some(until) = until {
        times["until"] = until.to_string().into();
    }
    for endpoint in endpoints {
        let recover =
            ApiRequest::post(&["api", "v1", "app", &account, "endpoint", &endpoint, "recover"], times.clone());
        let sent = run_job(&client, &recover).await.map_err(|failure| failure.with_location(&endpoint))?;
        print(&escape::escape_single_line(&format!("{endpoint}: {sent}")))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Immediately retries an endpoint's messages that are in backoff.
pub async fn retry_waiting_messages(client: &Client, account: &str, endpoint: &str) -> Result<ExitCode, CliError> {
    let wake = ApiRequest::new(Method::POST, &["api", "v1", "app", account, "endpoint", endpoint, "wake"], None);
    print(&run_job(client, &wake).await?).map(|()| ExitCode::SUCCESS)
}

/// Starts a background job, waits for it to finish, and returns a summary of what it did.
async fn run_job(client: &Client, start: &ApiRequest) -> Result<String, CliError> {
    let mut job: Job = client.send(start).await?.error_for_status()?.parse()?;
    while job.status == "running" {
        tokio::time::sleep(JOB_POLL_INTERVAL).await;
        let response = client.send_with_retries(&ApiRequest::get(&["api", "v1", "background-task", &job.id])).await?;
        // A token that is bound to an account may start a job, but not read it.
        if response.status == 403 {
            return Ok(format!("the job {} queues the messages again", job.id));
        }
        job = response.error_for_status()?.parse()?;
    }
    let sent = pluralize(job.data.messages_sent, "message");
    match job.status.as_str() {
        "finished" => Ok(format!("queued {sent} again")),
        _ => Err(CliError::new(format!("the job {} was cancelled or has failed, after {sent}", job.id))),
    }
}

/// Returns the ids of the account's enabled endpoints that `is_chosen` accepts. Prints a line for each chosen one that
/// is disabled.
async fn enabled_endpoints(
    client: &Client,
    account: &str,
    is_chosen: impl Fn(&str) -> bool,
) -> Result<Vec<String>, CliError> {
    let mut ids = Vec::new();
    for Endpoint { id, disabled, .. } in list_endpoints(client, &["api", "v1", "app", account, "endpoint"]).await? {
        match (is_chosen(&id), disabled) {
            (true, true) => print(&escape::escape_single_line(&format!("{id}: skipped, because it is disabled")))?,
            (true, false) => ids.push(id),
            (false, _) => {}
        }
    }
    Ok(ids)
}

async fn list_endpoints(client: &Client, path: &[&str]) -> Result<Vec<Endpoint>, CliError> {
    Ok(fetch_all_pages(client, path).await?.parse::<ListPage<Endpoint>>()?.data)
}
