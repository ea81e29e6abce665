//! `onceward message`: publishes webhook messages and shows their delivery attempts.

use std::{path::Path, process::ExitCode};

use clap::{Args, Subcommand};
use hyper::Method;
use onceward_duration::format_exact_duration;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    client::{ApiRequest, ApiResponse},
    error::CliError,
    escape::quote_shell_argument,
    input::LineReader,
    output::{OutputFormat, ReadOptions, format_table, single_line_excerpt},
    paging::{ListPage, PagingArgs, fetch_all_pages, with_next_page_hint},
    resend,
    target::ClusterOptions,
};

/// How many characters of a receiver's response a table shows.
const RESPONSE_CHARS_MAX: usize = 60;

#[derive(Subcommand)]
pub enum MessageCommand {
    /// Publishes a message to the endpoints of an account.
    Send(SendArgs),
    /// Lists the messages of an account, with the newest first.
    List {
        account: String,
        #[command(flatten)]
        paging: PagingArgs,
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Shows every attempt to deliver a message, with the newest first.
    Attempts {
        account: String,
        /// The id or the event id of the message.
        message: String,
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Redelivers a message to the endpoints that have not received it. The exit status is 1 if there are none.
    Resend(resend::ResendArgs),
    /// Redelivers all of an account's messages whose retries are exhausted, and waits until they are queued.
    ResendFailed(resend::ResendFailedArgs),
}

#[derive(Args)]
pub struct SendArgs {
    account: String,
    /// Such as order.created
    event_type: String,
    /// A JSON object, or - to read it from the standard input.
    #[arg(default_value = "{}")]
    payload: String,
    /// Your id for the event. Sending it again publishes nothing new.
    #[arg(long, value_name = "ID")]
    event_id: Option<String>,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

/// The body of a publish request. The payload stays raw JSON, to keep the digits of its numbers and the order of its
/// fields.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NewMessage {
    event_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    event_id: Option<String>,
    payload: Box<RawValue>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Message {
    id: String,
    event_id: Option<String>,
    event_type: String,
    timestamp: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Attempt {
    url: String,
    response: String,
    response_status_code: u16,
    response_duration_ms: u64,
    status_text: String,
    timestamp: String,
}

pub async fn run(command: MessageCommand) -> Result<ExitCode, CliError> {
    match command {
        MessageCommand::Send(args) => send(args).await,
        MessageCommand::List { account, paging, reading, target } => {
            let request = paging.apply_to(ApiRequest::get(&["api", "v1", "app", &account, "msg"]));
            reading
                .fetch_and_print(&target.client()?, request, |api_response| render_messages(api_response, &account))
                .await
        }
        MessageCommand::Attempts { account, message, reading, target } => {
            let (client, path) = (target.client()?, ["api", "v1", "app", &account, "attempt", "msg", &message]);
            let read = async |as_json: bool| {
                let all = fetch_all_pages(&client, &path).await?;
                Ok((if as_json { all.text } else { render_attempts(all.parse()?) }, ExitCode::SUCCESS))
            };
            reading.print_or_watch(read).await
        }
        MessageCommand::Resend(args) => resend::resend_message(args).await,
        MessageCommand::ResendFailed(args) => resend::resend_failed(args).await,
    }
}

/// Returns the advice for an account that has no application yet.
pub fn no_application_advice(account: &str) -> String {
    let account = quote_shell_argument(account);
    format!(
        "An account gets messages once it has an endpoint: onceward endpoint add {account} https://example.com/hook"
    )
}

async fn send(args: SendArgs) -> Result<ExitCode, CliError> {
    let SendArgs { account, event_type, payload, event_id, format, target } = args;
    let payload = match payload.as_str() {
        "-" => LineReader::open(Path::new("-"))?.read_to_end()?,
        _ => payload,
    };
    let payload = serde_json::from_str(&payload).map_err(|error| {
        CliError::new(format!("the payload is not JSON: {error}")).with_advice("It must be like '{\"order\": 17}'.")
    })?;
    let request = ApiRequest::new(Method::POST, &["api", "v1", "app", &account, "msg"], None);
    let api_response =
        target.client()?.send(&request.with_body(&NewMessage { event_type, event_id, payload })?).await?;
    let api_response = api_response
        .error_for_status()
        .map_err(|failure| failure.with_advice_for_code("not_found", no_application_advice(&account)))?;
    let Message { id, .. } = api_response.parse()?;
    let text = format!(
        "accepted: {id}\nTo see whether it arrived: onceward message attempts {} {id}",
        quote_shell_argument(&account)
    );
    format.print(&api_response, &text)?;
    Ok(ExitCode::SUCCESS)
}

fn render_messages(api_response: &ApiResponse, account: &str) -> Result<(String, ExitCode), CliError> {
    if !api_response.is_success() {
        return Err(api_response.to_error().with_advice_for_code("not_found", no_application_advice(account)));
    }
    let ListPage::<Message> { data, iterator, done } = api_response.parse()?;
    let rows = data
        .into_iter()
        .map(|message| [message.id, message.event_type, message.event_id.unwrap_or_default(), message.timestamp]);
    let list = format_table(["ID", "TYPE", "EVENT ID", "PUBLISHED"], rows);
    Ok((with_next_page_hint(list, iterator.filter(|_| !done)), ExitCode::SUCCESS))
}

fn render_attempts(ListPage { data, .. }: ListPage<Attempt>) -> String {
    if data.is_empty() {
        return "there was no attempt yet".to_owned();
    }
    let rows = data.into_iter().map(|attempt| {
        let status = match attempt.response_status_code {
            0 => attempt.status_text,
            code => format!("{} ({code})", attempt.status_text),
        };
        let response = single_line_excerpt(&attempt.response, RESPONSE_CHARS_MAX);
        [attempt.timestamp, attempt.url, status, format_exact_duration(attempt.response_duration_ms), response]
    });
    format_table(["SENT", "TO", "RESULT", "TOOK", "ANSWER"], rows)
}
