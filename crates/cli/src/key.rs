//! `onceward key`: begins, completes and inspects idempotency keys.

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use clap::{Args, Subcommand, ValueEnum};
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::{
    Value, json,
    value::{RawValue, to_raw_value},
};

use crate::{
    EXIT_NO,
    client::{ApiRequest, ApiResponse},
    error::CliError,
    escape::quote_shell_argument,
    output::{OutputFormat, ReadOptions, format_key_value_pairs, format_table, print},
    paging::{ListPage, with_next_page_hint},
    target::ClusterOptions,
    times::bounded_duration_parser,
};

#[derive(Subcommand)]
pub enum KeyCommand {
    /// Starts the work of a key, or shows its stored outcome. The exit status is 0 only if you should do the work.
    Begin(BeginArgs),
    /// Stores the outcome of the work. Every retry gets it.
    Complete {
        #[command(flatten)]
        key: IdempotencyKeyArgs,
        /// The fencing token from `begin`.
        #[arg(long, value_name = "N")]
        fencing_token: u64,
        #[command(flatten)]
        response: StoredResponseArgs,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Frees a key, because its work had no effect.
    Abandon {
        #[command(flatten)]
        key: IdempotencyKeyArgs,
        /// The fencing token from `begin`.
        #[arg(long, value_name = "N")]
        fencing_token: u64,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Shows a key's record.
    Get {
        #[command(flatten)]
        key: IdempotencyKeyArgs,
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Lists the keys of an account, or the indeterminate keys of all accounts.
    List(ListArgs),
    /// Stores the outcome of an indeterminate key whose work was done.
    Settle {
        #[command(flatten)]
        key: IdempotencyKeyArgs,
        #[command(flatten)]
        response: StoredResponseArgs,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Frees an indeterminate key whose work was not done. A key in any other state stays as it is.
    Release {
        #[command(flatten)]
        key: IdempotencyKeyArgs,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Deletes a key's record, even a completed one. The next retry does the work again.
    Free {
        #[command(flatten)]
        key: IdempotencyKeyArgs,
        #[command(flatten)]
        target: ClusterOptions,
    },
}

#[derive(Args)]
pub struct IdempotencyKeyArgs {
    /// On whose behalf the work is done. Accounts never see each other's keys.
    account: String,
    key: String,
}

#[derive(Args)]
pub struct StoredResponseArgs {
    /// The HTTP status that retries get.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(100..=599))]
    status: u16,
    /// The body that retries get.
    #[arg(long, default_value = "", value_name = "TEXT")]
    body: String,
    /// A message to publish atomically with the outcome, like {"eventType": "order.paid", "payload": {}}. Up to 16
    /// times.
    #[arg(long, value_name = "JSON", value_parser = normalize_json)]
    message: Vec<Box<RawValue>>,
}

#[derive(Args)]
pub struct BeginArgs {
    #[command(flatten)]
    key: IdempotencyKeyArgs,
    /// A hash of the request. The same key with another one is refused.
    #[arg(long, value_name = "HASH", default_value = "-", allow_hyphen_values = true)]
    fingerprint: String,
    /// How long the attempt owns the key, unless it extends this: from 1s to 1h.
    #[arg(long, value_name = "DURATION", default_value = "30", value_parser = bounded_duration_parser("1s", "1h"))]
    lease: u64,
    /// What happens if the lease ends without an outcome.
    #[arg(long, value_enum, default_value = "hold")]
    on_lease_expiry: OnLeaseExpiry,
    /// How long to wait for the outcome of another attempt: up to 30s.
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = bounded_duration_parser("0s", "30s"))]
    wait: u64,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
enum OnLeaseExpiry {
    /// The key is indeterminate until you complete, settle or release it.
    Hold,
    /// The next `begin` with `takeover` gets the key, and does the work again.
    Takeover,
}

#[derive(Args)]
pub struct ListArgs {
    /// Without one, the indeterminate keys of all accounts are listed.
    account: Option<String>,
    /// Only keys in this state.
    #[arg(long, value_enum)]
    state: Option<KeyState>,
    /// The page size.
    #[arg(long, value_name = "N", requires = "account", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=250))]
    limit: u32,
    /// Continues the list after an earlier page.
    #[arg(long, value_name = "ITERATOR", requires = "account")]
    after: Option<String>,
    #[command(flatten)]
    reading: ReadOptions,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Clone, Copy, ValueEnum)]
enum KeyState {
    #[value(alias = "in_progress", alias = "in progress")]
    InProgress,
    Completed,
    /// An attempt died without an outcome, and an operator must check what happened.
    Indeterminate,
}

#[derive(Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
enum BeginResponse {
    Started { token: u64 },
    Completed { response: StoredResponse },
}

#[derive(Deserialize)]
struct StoredResponse {
    status: u16,
    #[serde(default)]
    body: String,
}

#[derive(Deserialize)]
struct KeyRecord {
    key: String,
    state: String,
    created_at: String,
    lease_expires_at: Option<String>,
    completed_at: Option<String>,
    expires_at: Option<String>,
    response: Option<StoredResponse>,
}

#[derive(Deserialize)]
struct KeyRecordPage {
    data: Vec<KeyRecord>,
    iterator: Option<String>,
}

#[derive(Deserialize)]
struct Indeterminate {
    account: String,
    key: String,
    created_at: String,
    #[serde(default)]
    request: String,
}

impl StoredResponseArgs {
    /// Builds the request to `/v1/idempotency/<name>`, with this response and its messages added to `fields`.
    fn into_request(self, name: &str, mut fields: Value) -> Result<ApiRequest, CliError> {
        #[derive(Serialize)]
        struct CompletionBody {
            #[serde(flatten)]
            fields: Value,
            #[serde(skip_serializing_if = "Vec::is_empty")]
            messages: Vec<Box<RawValue>>,
        }
        fields["response"] = json!({ "status": self.status, "body": self.body });
        ApiRequest::new(Method::POST, &["v1", "idempotency", name], None)
            .with_body(&CompletionBody { fields, messages: self.message })
    }
}

/// Sorts the members of JSON objects and removes white space, so that a retry sends the same bytes. Numbers keep their
/// digits.
fn normalize_json(json: &str) -> serde_json::Result<Box<RawValue>> {
    match serde_json::from_str(json)? {
        Value::Object(_) => {
            let members = serde_json::from_str::<BTreeMap<String, &RawValue>>(json)?.into_iter();
            let members = members.map(|(name, value)| normalize_json(value.get()).map(|value| (name, value)));
            to_raw_value(&members.collect::<Result<BTreeMap<_, _>, _>>()?)
        }
        Value::Array(_) => {
            let elements = serde_json::from_str::<Vec<&RawValue>>(json)?.into_iter();
            to_raw_value(&elements.map(|element| normalize_json(element.get())).collect::<Result<Vec<_>, _>>()?)
        }
        Value::Number(_) => RawValue::from_string(json.to_owned()),
        other => to_raw_value(&other),
    }
}

pub async fn run(command: KeyCommand) -> Result<ExitCode, CliError> {
    let (api_request, target, done) = match command {
        KeyCommand::Begin(args) => return begin(args).await,
        KeyCommand::List(args) => return list(args).await,
        KeyCommand::Get { key: IdempotencyKeyArgs { account, key }, reading, target } => {
            let api_request = ApiRequest::get(&["v1", "idempotency", &account, &key]);
            return reading.fetch_and_print(&target.client()?, api_request, render_record).await;
        }
        KeyCommand::Complete { key: IdempotencyKeyArgs { account, key }, fencing_token, response, target } => {
            let fields = json!({ "account": account, "key": key, "token": fencing_token });
            (response.into_request("complete", fields)?, target, format!("completed {key}"))
        }
        KeyCommand::Abandon { key: IdempotencyKeyArgs { account, key }, fencing_token, target } => {
            let body = json!({ "account": account, "key": key, "token": fencing_token });
            (ApiRequest::post(&["v1", "idempotency", "abandon"], body), target, format!("{key} is free again"))
        }
        KeyCommand::Settle { key: IdempotencyKeyArgs { account, key }, response, target } => {
            let fields = json!({ "account": account, "key": key });
            (response.into_request("settle", fields)?, target, format!("completed {key}"))
        }
        KeyCommand::Release { key: IdempotencyKeyArgs { account, key }, target } => {
            let api_request = ApiRequest::new(Method::POST, &["v1", "idempotency", &account, &key, "release"], None);
            (api_request, target, format!("{key} is free again"))
        }
        KeyCommand::Free { key: IdempotencyKeyArgs { account, key }, target } => {
            let api_request = ApiRequest::new(Method::DELETE, &["v1", "idempotency", &account, &key], None);
            (api_request, target, format!("{key} is free again"))
        }
    };
    target.client()?.send(&api_request).await?.error_for_status()?;
    print(&done)?;
    Ok(ExitCode::SUCCESS)
}

async fn begin(args: BeginArgs) -> Result<ExitCode, CliError> {
    let BeginArgs {
        key: IdempotencyKeyArgs { account, key },
        fingerprint,
        lease,
        on_lease_expiry,
        wait,
        format,
        target,
    } = args;
    let body = json!({
        "account": account, "key": key, "fingerprint": fingerprint,
        "lease_ms": lease, "on_lease_expiry": on_lease_expiry, "wait_ms": wait,
    });
    let api_request =
        ApiRequest::post(&["v1", "idempotency", "begin"], body).extra_timeout(Duration::from_millis(wait));
    let api_response = target.client()?.send(&api_request).await?;
    let (text, code) = match api_response.status {
        200 | 201 => match api_response.parse()? {
            BeginResponse::Started { token } => {
                let (account, key) = (quote_shell_argument(&account), quote_shell_argument(&key));
                (
                    format!(
                        "started: do the work. Then: onceward key complete {account} {key} --fencing-token {token}"
                    ),
                    0,
                )
            }
            BeginResponse::Completed { response } => {
                (format!("done already, with status {}\n{}", response.status, response.body), EXIT_NO)
            }
        },
        409 => (api_response.to_error().to_string(), EXIT_NO),
        _ => return Err(api_response.to_error()),
    };
    format.print(&api_response, &text)?;
    Ok(ExitCode::from(code))
}

async fn list(args: ListArgs) -> Result<ExitCode, CliError> {
    let Some(account) = args.account else {
        if !matches!(args.state, None | Some(KeyState::Indeterminate)) {
            return Err(CliError::new("only indeterminate keys can be listed without an account"));
        }
        return args
            .reading
            .fetch_and_print(&args.target.client()?, ApiRequest::get(&["v1", "idempotency"]), render_indeterminate_keys)
            .await;
    };
    let mut api_request = ApiRequest::get(&["v1", "idempotency", &account]).query("limit", args.limit);
    if let Some(state) = args.state {
        let state = match state {
            KeyState::InProgress => "in_progress",
            KeyState::Completed => "completed",
            KeyState::Indeterminate => "indeterminate",
        };
        api_request = api_request.query("state", state);
    }
    if let Some(after) = args.after {
        api_request = api_request.query("iterator", after);
    }
    args.reading.fetch_and_print(&args.target.client()?, api_request, render_list).await
}

fn render_list(api_response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    if !api_response.is_success() {
        return Err(api_response.to_error());
    }
    let KeyRecordPage { data, iterator } = api_response.parse()?;
    let rows = data.into_iter().map(|record| {
        let until = record.expires_at.or(record.lease_expires_at).unwrap_or_default();
        [record.key, record.state.replace('_', " "), record.created_at, until]
    });
    Ok((with_next_page_hint(format_table(["KEY", "STATE", "BEGUN", "UNTIL"], rows), iterator), ExitCode::SUCCESS))
}

fn render_indeterminate_keys(api_response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    if !api_response.is_success() {
        return Err(api_response.to_error());
    }
    let ListPage::<Indeterminate> { data, done, .. } = api_response.parse()?;
    if data.is_empty() && done {
        return Ok(("no key is indeterminate".to_owned(), ExitCode::SUCCESS));
    }
    let rows = data.into_iter().map(|found| [found.account, found.key, found.created_at, found.request]);
    let more = if done { "" } else { "\n\nThere may be more. They appear when these are settled or released." };
    Ok((format_table(["ACCOUNT", "KEY", "BEGUN", "REQUEST"], rows) + more, ExitCode::SUCCESS))
}

fn render_record(api_response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    if !api_response.is_success() {
        return Err(api_response.to_error());
    }
    let record: KeyRecord = api_response.parse()?;
    let text = format_key_value_pairs([
        ("key", Some(record.key)),
        ("state", Some(record.state.replace('_', " "))),
        ("begun", Some(record.created_at)),
        ("lease ends", record.lease_expires_at),
        ("completed", record.completed_at),
        ("kept until", record.expires_at),
        ("status", record.response.as_ref().map(|response| response.status.to_string())),
        ("body", record.response.map(|response| response.body)),
    ]);
    Ok((text, ExitCode::SUCCESS))
}
