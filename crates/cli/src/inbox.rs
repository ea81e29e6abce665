//! `onceward inbox`: the webhooks that gates have received.

use std::process::ExitCode;

use clap::Subcommand;
use serde::Deserialize;

use crate::{
    client::{ApiRequest, ApiResponse, Client},
    error::CliError,
    escape::quote_shell_argument,
    output::{ReadOptions, format_table, pluralize},
    paging::{ListPage, PagingArgs, with_next_page_hint},
    resend,
    target::ClusterOptions,
};

/// The API stops counting waiting events at this number.
const WAITING_COUNTED_MAX: u64 = 1_000;

#[derive(Subcommand)]
pub enum InboxCommand {
    /// Lists the inboxes of a gate. The commands of `onceward message` take an inbox's application as their account.
    List {
        gate: String,
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Lists the events of an inbox, with the newest first.
    Events {
        gate: String,
        inbox: String,
        #[command(flatten)]
        paging: PagingArgs,
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Redelivers an event to the upstream, even if it was already delivered.
    Resend {
        gate: String,
        inbox: String,
        /// The provider's id of the event, or the id of its message.
        event: String,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Immediately retries the events that are in backoff. This uses up none of their attempts.
    Wake {
        gate: String,
        inbox: String,
        #[command(flatten)]
        target: ClusterOptions,
    },
}

#[derive(Deserialize)]
struct InboxList {
    inboxes: Vec<Inbox>,
}

#[derive(Deserialize)]
struct Inbox {
    name: String,
    path: Option<String>,
    app_id: Option<String>,
    endpoint_id: Option<String>,
    stored: u64,
    waiting: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct InboxEvent {
    event_id: String,
    event_type: String,
    timestamp: String,
    duplicates: u32,
    status_text: String,
    next_attempt: Option<String>,
    blocking: bool,
    #[serde(default)]
    skipped: bool,
}

pub async fn run(command: InboxCommand) -> Result<ExitCode, CliError> {
    match command {
        InboxCommand::List { gate, reading, target } => {
            reading.fetch_and_print(&target.client()?, list_inboxes_request(&gate), inboxes).await
        }
        InboxCommand::Events { gate, inbox, paging, reading, target } => {
            let client = target.client()?;
            let (app, endpoint) = find_inbox_ids(&client, &gate, &inbox).await?;
            let request = paging.apply_to(ApiRequest::get(&["api", "v1", "app", &app, "endpoint", &endpoint, "msg"]));
            reading.fetch_and_print(&client, request, render_events).await
        }
        InboxCommand::Resend { gate, inbox, event, target } => {
            let client = target.client()?;
            let (app, endpoint) = find_inbox_ids(&client, &gate, &inbox).await?;
            resend::resend_to_endpoint(&client, &app, &event, &endpoint).await?;
            Ok(ExitCode::SUCCESS)
        }
        InboxCommand::Wake { gate, inbox, target } => {
            let client = target.client()?;
            let (app, endpoint) = find_inbox_ids(&client, &gate, &inbox).await?;
            resend::retry_waiting_messages(&client, &app, &endpoint).await
        }
    }
}

/// Returns a line for each inbox of a deleted gate that still has undelivered events.
pub async fn undelivered_event_notices(client: &Client, gate: &str) -> Vec<String> {
    let listed = client.send(&list_inboxes_request(gate)).await.and_then(|response| match response.status {
        404 => Ok(InboxList { inboxes: Vec::new() }),
        _ => response.error_for_status()?.parse(),
    });
    let Ok(InboxList { inboxes }) = listed else {
        return vec![format!(
            "its inboxes can't be read now. `onceward inbox list {}` shows what waits.",
            quote_shell_argument(gate)
        )];
    };
    let describe = |Inbox { name, waiting, .. }| {
        let (least, events) =
            (if waiting >= WAITING_COUNTED_MAX { "at least " } else { "" }, pluralize(waiting, "event"));
        format!("the inbox {name} has {least}{events} waiting. Put the gate back, or their attempts fail.")
    };
    inboxes.into_iter().filter(|inbox| inbox.waiting > 0).map(describe).collect()
}

fn list_inboxes_request(gate: &str) -> ApiRequest {
    ApiRequest::get(&["v1", "gates", gate, "inboxes"])
}

/// Returns the ids of an inbox's application and endpoint.
async fn find_inbox_ids(client: &Client, gate: &str, name: &str) -> Result<(String, String), CliError> {
    let InboxList { inboxes } = client.send(&list_inboxes_request(gate)).await?.error_for_status()?.parse()?;
    let inbox = inboxes.into_iter().find(|inbox| inbox.name == name).ok_or_else(|| {
        CliError::new(format!(
            "there is no inbox {name}. `onceward inbox list {}` shows all inboxes.",
            quote_shell_argument(gate)
        ))
    })?;
    inbox.app_id.zip(inbox.endpoint_id).ok_or_else(|| CliError::new(format!("the inbox {name} has no events yet")))
}

fn inboxes(response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    if !response.is_success() {
        return Err(response.to_error());
    }
    let InboxList { inboxes } = response.parse()?;
    if inboxes.is_empty() {
        return Ok(("no route of this gate has `receive`".to_owned(), ExitCode::SUCCESS));
    }
    let rows = inboxes.into_iter().map(|Inbox { name, path, app_id, stored, waiting, .. }| {
        [
            name,
            path.unwrap_or_else(|| "no route".to_owned()),
            stored.to_string(),
            format!("{waiting}{}", if waiting >= WAITING_COUNTED_MAX { " or more" } else { "" }),
            app_id.unwrap_or_default(),
        ]
    });
    Ok((format_table(["INBOX", "PATH", "STORED", "WAITING", "APPLICATION"], rows), ExitCode::SUCCESS))
}

fn render_events(response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    if !response.is_success() {
        return Err(response.to_error());
    }
    let ListPage::<InboxEvent> { data, iterator, done } = response.parse()?;
    let rows = data.into_iter().map(|event| {
        let status = match (event.status_text.as_str(), event.next_attempt) {
            (_, Some(at)) => format!("waits until {at}"),
            ("success", _) => "delivered".to_owned(),
            ("pending", _) => "waits for an earlier one".to_owned(),
            _ if event.skipped => "skipped".to_owned(),
            _ if event.blocking => "failed, and later ones wait".to_owned(),
            _ => "failed".to_owned(),
        };
        [event.event_id, event.event_type, event.timestamp, event.duplicates.to_string(), status]
    });
    let list = format_table(["EVENT ID", "TYPE", "RECEIVED", "DUPLICATES", "STATUS"], rows);
    Ok((with_next_page_hint(list, iterator.filter(|_| !done)), ExitCode::SUCCESS))
}
