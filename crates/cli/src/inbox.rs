//! `onceward inbox`: the webhooks that gates have received.

use std::process::ExitCode;

use clap::Subcommand;
use serde::Deserialize;

use crate::{
    client::{ApiRequest, ApiResponse, Client},
    escape::argument,
    failure::Failure,
    output::{Reading, counted, table},
    paging::{Page, Paging, more},
    resend,
    target::Target,
};

/// The API stops counting waiting events at this number.
const WAITING_COUNTED_MAX: u64 = 1_000;

#[derive(Subcommand)]
pub enum InboxCommand {
    /// Lists the inboxes of a gate. The commands of `onceward message` take an inbox's application as their account.
    List {
        gate: String,
        #[command(flatten)]
        reading: Reading,
        #[command(flatten)]
        target: Target,
    },
    /// Lists the events of an inbox, with the newest first.
    Events {
        gate: String,
        inbox: String,
        #[command(flatten)]
        paging: Paging,
        #[command(flatten)]
        reading: Reading,
        #[command(flatten)]
        target: Target,
    },
    /// Redelivers an event to the upstream, even if it was already delivered.
    Resend {
        gate: String,
        inbox: String,
        /// The provider's id of the event, or the id of its message.
        event: String,
        #[command(flatten)]
        target: Target,
    },
    /// Immediately retries the events that are in backoff. This uses up none of their attempts.
    Wake {
        gate: String,
        inbox: String,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Deserialize)]
struct Inboxes {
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
struct Event {
    event_id: String,
    event_type: String,
    timestamp: String,
    duplicates: u32,
    status_text: String,
    next_attempt: Option<String>,
    blocking: bool,
}

pub async fn run(command: InboxCommand) -> Result<ExitCode, Failure> {
    match command {
        InboxCommand::List { gate, reading, target } => reading.show(&target.client()?, of_gate(&gate), inboxes).await,
        InboxCommand::Events { gate, inbox, paging, reading, target } => {
            let client = target.client()?;
            let (app, endpoint) = find(&client, &gate, &inbox).await?;
            let request = paging.of(ApiRequest::get(&["api", "v1", "app", &app, "endpoint", &endpoint, "msg"]));
            reading.show(&client, request, events).await
        }
        InboxCommand::Resend { gate, inbox, event, target } => {
            let client = target.client()?;
            let (app, endpoint) = find(&client, &gate, &inbox).await?;
            resend::to(&client, &app, &event, &endpoint).await?;
            Ok(ExitCode::SUCCESS)
        }
        InboxCommand::Wake { gate, inbox, target } => {
            let client = target.client()?;
            let (app, endpoint) = find(&client, &gate, &inbox).await?;
            resend::wake(&client, &app, &endpoint).await
        }
    }
}

/// Returns a line for each inbox of a deleted gate that still has undelivered events.
pub async fn left_waiting(client: &Client, gate: &str) -> Vec<String> {
    let listed = client.send(&of_gate(gate)).await.and_then(|response| match response.status {
        404 => Ok(Inboxes { inboxes: Vec::new() }),
        _ => response.succeeded()?.parse(),
    });
    let Ok(Inboxes { inboxes }) = listed else {
        return vec![format!(
            "its inboxes can't be read now. `onceward inbox list {}` shows what waits.",
            argument(gate)
        )];
    };
    let describe = |Inbox { name, waiting, .. }| {
        let (least, events) =
            (if waiting >= WAITING_COUNTED_MAX { "at least " } else { "" }, counted(waiting, "event"));
        format!("the inbox {name} has {least}{events} waiting. Put the gate back, or their attempts fail.")
    };
    inboxes.into_iter().filter(|inbox| inbox.waiting > 0).map(describe).collect()
}

fn of_gate(gate: &str) -> ApiRequest {
    ApiRequest::get(&["v1", "gates", gate, "inboxes"])
}

/// Returns the ids of an inbox's application and endpoint.
async fn find(client: &Client, gate: &str, name: &str) -> Result<(String, String), Failure> {
    let Inboxes { inboxes } = client.send(&of_gate(gate)).await?.succeeded()?.parse()?;
    let inbox = inboxes.into_iter().find(|inbox| inbox.name == name).ok_or_else(|| {
        Failure::new(format!("there is no inbox {name}. `onceward inbox list {}` shows all inboxes.", argument(gate)))
    })?;
    inbox.app_id.zip(inbox.endpoint_id).ok_or_else(|| Failure::new(format!("the inbox {name} has no events yet")))
}

fn inboxes(response: &ApiResponse) -> Result<(String, ExitCode), Failure> {
    if !response.is_success() {
        return Err(response.failure());
    }
    let Inboxes { inboxes } = response.parse()?;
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
    Ok((table(["INBOX", "PATH", "STORED", "WAITING", "APPLICATION"], rows), ExitCode::SUCCESS))
}

fn events(response: &ApiResponse) -> Result<(String, ExitCode), Failure> {
    if !response.is_success() {
        return Err(response.failure());
    }
    let Page::<Event> { data, iterator, done } = response.parse()?;
    let rows = data.into_iter().map(|event| {
        let status = match (event.status_text.as_str(), event.next_attempt) {
            (_, Some(at)) => format!("waits until {at}"),
            ("success", _) => "delivered".to_owned(),
            ("pending", _) => "waits for an earlier one".to_owned(),
            _ if event.blocking => "failed, and later ones wait".to_owned(),
            _ => "failed".to_owned(),
        };
        [event.event_id, event.event_type, event.timestamp, event.duplicates.to_string(), status]
    });
    let list = table(["EVENT ID", "TYPE", "RECEIVED", "DUPLICATES", "STATUS"], rows);
    Ok((more(list, iterator.filter(|_| !done)), ExitCode::SUCCESS))
}
