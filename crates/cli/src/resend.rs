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
    escape,
    failure::Failure,
    output::{counted, print},
    paging::{Page, fetch_all_pages},
    target::Target,
    times::past,
};

const JOB_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Args)]
pub struct OneArgs {
    account: String,
    /// The id or the event id of the message.
    message: String,
    /// Sends it to this endpoint, even if it was already delivered there. Can be repeated.
    #[arg(long = "endpoint", value_name = "ID")]
    endpoints: Vec<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
pub struct FailedArgs {
    account: String,
    /// Only messages that were published since then, at most 14 days ago: 2h (ago), 2026-12-24 (in UTC) or
    /// 2026-12-24T18:00:00+01:00.
    #[arg(long, value_name = "TIME", value_parser = past)]
    since: Timestamp,
    /// Only messages that were published before then. Default: now.
    #[arg(long, value_name = "TIME", value_parser = past)]
    until: Option<Timestamp>,
    /// Only to this endpoint. Can be repeated. Default: to all enabled endpoints.
    #[arg(long = "endpoint", value_name = "ID")]
    endpoints: Vec<String>,
    #[command(flatten)]
    target: Target,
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
    data: Progress,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Progress {
    messages_sent: u64,
}

pub async fn one(OneArgs { account, message, mut endpoints, target }: OneArgs) -> Result<ExitCode, Failure> {
    let client = target.client()?;
    if endpoints.is_empty() {
        let mut deliveries = listed(&client, &["api", "v1", "app", &account, "msg", &message, "endpoint"]).await?;
        deliveries.retain(|delivery| delivery.status_text.as_deref() != Some("success"));
        // A message's endpoint list still includes deleted endpoints.
        endpoints = enabled(&client, &account, |id| deliveries.iter().any(|delivery| delivery.id == id)).await?;
    }
    if endpoints.is_empty() {
        print("no enabled endpoint lacks this message. To send it anyway, name one with --endpoint.")?;
        return Ok(ExitCode::from(EXIT_NO));
    }
    for endpoint in endpoints {
        to(&client, &account, &message, &endpoint).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Redelivers a message to one endpoint.
pub async fn to(client: &Client, account: &str, message: &str, endpoint: &str) -> Result<(), Failure> {
    let path = ["api", "v1", "app", account, "msg", message, "endpoint", endpoint, "resend"];
    client
        .send(&ApiRequest::new(Method::POST, &path, None))
        .await?
        .succeeded()
        .map_err(|failure| failure.at(endpoint))?;
    print(&escape::line(&format!("{endpoint}: queued {message} again")))
}

pub async fn failed(args: FailedArgs) -> Result<ExitCode, Failure> {
    let FailedArgs { account, since, until, mut endpoints, target } = args;
    let client = target.client()?;
    if endpoints.is_empty() {
        endpoints = enabled(&client, &account, |_| true).await?;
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
        let sent = finish(&client, &recover).await.map_err(|failure| failure.at(&endpoint))?;
        print(&escape::line(&format!("{endpoint}: {sent}")))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Immediately retries an endpoint's messages that are in backoff.
pub async fn wake(client: &Client, account: &str, endpoint: &str) -> Result<ExitCode, Failure> {
    let wake = ApiRequest::new(Method::POST, &["api", "v1", "app", account, "endpoint", endpoint, "wake"], None);
    print(&finish(client, &wake).await?).map(|()| ExitCode::SUCCESS)
}

/// Starts a background job, waits for it to finish, and returns a summary of what it did.
async fn finish(client: &Client, start: &ApiRequest) -> Result<String, Failure> {
    let mut job: Job = client.send(start).await?.succeeded()?.parse()?;
    while job.status == "running" {
        tokio::time::sleep(JOB_POLL_INTERVAL).await;
        let response = client.insist(&ApiRequest::get(&["api", "v1", "background-task", &job.id])).await?;
        // A token that is bound to an account may start a job, but not read it.
        if response.status == 403 {
            return Ok(format!("the job {} queues the messages again", job.id));
        }
        job = response.succeeded()?.parse()?;
    }
    let sent = counted(job.data.messages_sent, "message");
    match job.status.as_str() {
        "finished" => Ok(format!("queued {sent} again")),
        _ => Err(Failure::new(format!("the job {} was cancelled or has failed, after {sent}", job.id))),
    }
}

/// Returns the ids of the account's enabled endpoints that `is_chosen` accepts. Prints a line for each chosen one that
/// is disabled.
async fn enabled(client: &Client, account: &str, is_chosen: impl Fn(&str) -> bool) -> Result<Vec<String>, Failure> {
    let mut ids = Vec::new();
    for Endpoint { id, disabled, .. } in listed(client, &["api", "v1", "app", account, "endpoint"]).await? {
        match (is_chosen(&id), disabled) {
            (true, true) => print(&escape::line(&format!("{id}: skipped, because it is disabled")))?,
            (true, false) => ids.push(id),
            (false, _) => {}
        }
    }
    Ok(ids)
}

async fn listed(client: &Client, path: &[&str]) -> Result<Vec<Endpoint>, Failure> {
    Ok(fetch_all_pages(client, path).await?.parse::<Page<Endpoint>>()?.data)
}
