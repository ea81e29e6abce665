//! `onceward endpoint`: manages the endpoints that an account's webhook messages are delivered to.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use hyper::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    client::{ApiRequest, Client},
    endpoint_options::{EndpointOptionFlags, RawFields, raw_json},
    error::CliError,
    escape::quote_shell_argument,
    message::no_application_advice,
    output::{ReadOptions, format_key_value_pairs, format_table, format_warnings, print, print_notice},
    paging::{ListPage, fetch_all_pages},
    resend,
    target::ClusterOptions,
};

/// The option names that `--remove` accepts, each with its field in the API.
const REMOVABLE_OPTIONS: [(&str, &str); 6] = [
    ("filter", "filter"),
    ("template", "template"),
    ("preset", "preset"),
    ("oauth", "oauth"),
    ("second-signature", "secondSignature"),
    ("throttle-rate", "throttleRate"),
];

#[derive(Subcommand)]
pub enum EndpointCommand {
    /// Adds an endpoint to an account, and shows the secret with which it verifies messages.
    Add {
        account: String,
        #[arg(id = "endpoint_url", value_name = "URL")]
        url: String,
        /// Sends only messages of this type, or of a group like 'user.*'. Can be repeated. Default: all types.
        #[arg(long = "type", value_name = "EVENT_TYPE")]
        types: Vec<String>,
        #[command(flatten)]
        options: Box<EndpointOptionFlags>,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Changes an endpoint's filter, body, OAuth client, second signature or throttle. What you don't name stays.
    Set {
        #[command(flatten)]
        one: EndpointSelector,
        #[command(flatten)]
        options: Box<EndpointOptionFlags>,
        /// Removes this option. Can be repeated.
        #[arg(long, value_name = "OPTION", value_parser = REMOVABLE_OPTIONS.map(|(name, _)| name))]
        remove: Vec<String>,
    },
    /// Lists the endpoints of an account.
    List {
        account: String,
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Re-enables a disabled endpoint.
    Enable(EndpointSelector),
    /// Stops the deliveries to an endpoint.
    Disable(EndpointSelector),
    /// Immediately retries the messages that are in backoff. This uses up none of their attempts.
    Wake(EndpointSelector),
    /// Deletes an endpoint and its pending deliveries.
    Delete(EndpointSelector),
}

#[derive(Args)]
pub struct EndpointSelector {
    account: String,
    /// The id of the endpoint.
    endpoint: String,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Endpoint {
    id: String,
    url: String,
    disabled: bool,
    event_types: Option<Vec<String>>,
    filter: Option<Value>,
    template: Option<Value>,
    preset: Option<Value>,
    oauth: Option<Value>,
    #[serde(default)]
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct Secret {
    key: String,
}

pub async fn run(command: EndpointCommand) -> Result<ExitCode, CliError> {
    match command {
        EndpointCommand::Add { account, url, types, options, target } => {
            let mut fields = options.fields(None)?;
            fields.extend([
                ("url", raw_json(url)),
                ("eventTypes", raw_json(Some(types).filter(|types| !types.is_empty()))),
            ]);
            add(&account, &fields, target).await
        }
        EndpointCommand::Set { one, options, remove } => update_endpoint(one, &options, &remove).await,
        EndpointCommand::List { account, reading, target } => {
            let client = target.client()?;
            reading.print_or_watch(async |json| Ok((list(&client, &account, json).await?, ExitCode::SUCCESS))).await
        }
        EndpointCommand::Enable(one) => {
            let EndpointSelector { account, endpoint, .. } = &one;
            let resend = format!(
                "onceward message resend-failed {} --since 1d --endpoint {}",
                quote_shell_argument(account),
                quote_shell_argument(endpoint)
            );
            let done = format!("enabled the endpoint {endpoint}\nTo send what it has missed: {resend}");
            set_disabled(one, false, &done).await
        }
        EndpointCommand::Disable(one) => {
            let done = format!("disabled the endpoint {}", one.endpoint);
            set_disabled(one, true, &done).await
        }
        EndpointCommand::Wake(one) => {
            resend::retry_waiting_messages(&one.target.client()?, &one.account, &one.endpoint).await
        }
        EndpointCommand::Delete(EndpointSelector { account, endpoint, target }) => {
            let api_request = ApiRequest::delete(&["api", "v1", "app", &account, "endpoint", &endpoint]);
            target.client()?.send(&api_request).await?.error_for_status()?;
            print(&format!("deleted the endpoint {endpoint}"))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn set_disabled(one: EndpointSelector, disabled: bool, done: &str) -> Result<ExitCode, CliError> {
    let path = ["api", "v1", "app", &one.account, "endpoint", &one.endpoint];
    let api_request = ApiRequest::new(Method::PATCH, &path, Some(json!({ "disabled": disabled })));
    one.target.client()?.send(&api_request).await?.error_for_status()?;
    print(done).map(|()| ExitCode::SUCCESS)
}

async fn update_endpoint(
    one: EndpointSelector,
    options: &EndpointOptionFlags,
    remove: &[String],
) -> Result<ExitCode, CliError> {
    let (client, path) = (one.target.client()?, ["api", "v1", "app", &one.account, "endpoint", &one.endpoint]);
    let stored: Endpoint = client.send(&ApiRequest::get(&path)).await?.error_for_status()?.parse()?;
    let mut fields = options.fields(stored.oauth)?;
    for (name, field) in REMOVABLE_OPTIONS.into_iter().filter(|(name, _)| remove.iter().any(|it| it == name)) {
        if fields.insert(field, raw_json(())).is_some() {
            return Err(CliError::new(format!("give the {name} or remove it, but not both")));
        }
    }
    if fields.is_empty() {
        return Err(CliError::new(
            "name what to change: --filter, --template, --preset, --oauth-…, --second-signature, --throttle-rate or --remove",
        ));
    }
    send_endpoint_fields(&client, ApiRequest::new(Method::PATCH, &path, None), &fields).await?;
    print(&format!("changed the endpoint {}", one.endpoint)).map(|()| ExitCode::SUCCESS)
}

async fn add(account: &str, fields: &RawFields, target: ClusterOptions) -> Result<ExitCode, CliError> {
    let client = target.client()?;
    let application = ApiRequest::post(&["api", "v1", "app"], json!({ "name": account, "uid": account }));
    client.send(&application.query("get_if_exists", true)).await?.error_for_status()?;
    let endpoints = ["api", "v1", "app", account, "endpoint"];
    let Endpoint { id, url, .. } =
        send_endpoint_fields(&client, ApiRequest::new(Method::POST, &endpoints, None), fields).await?;
    let secret = ApiRequest::get(&["api", "v1", "app", account, "endpoint", &id, "secret"]);
    let Secret { key } = client.send(&secret).await?.error_for_status()?.parse()?;
    print(&format_key_value_pairs([("endpoint", Some(id)), ("url", Some(url)), ("secret", Some(key))]))?;
    Ok(ExitCode::SUCCESS)
}

/// Sends the request with these fields as its body, and prints the node's warnings about them.
async fn send_endpoint_fields(client: &Client, request: ApiRequest, fields: &RawFields) -> Result<Endpoint, CliError> {
    let written: Endpoint = client.send(&request.with_body(fields)?).await?.error_for_status()?.parse()?;
    format_warnings(&written.warnings).lines().for_each(print_notice);
    Ok(written)
}

async fn list(client: &Client, account: &str, as_json: bool) -> Result<String, CliError> {
    let all = fetch_all_pages(client, &["api", "v1", "app", account, "endpoint"]).await;
    let all = all.map_err(|failure| failure.with_advice_for_code("not_found", no_application_advice(account)))?;
    if as_json {
        return Ok(all.text);
    }
    let rows = all.parse::<ListPage<Endpoint>>()?.data.into_iter().map(|endpoint| {
        let types = endpoint.event_types.map_or("all".to_owned(), |types| types.join(", "));
        let types = if endpoint.filter.is_some() { types + " (filtered)" } else { types };
        let state = if endpoint.disabled { "disabled" } else { "enabled" };
        let is_chat = endpoint.template.is_some() || endpoint.preset.is_some();
        let url =
            if is_chat { Vec::from_iter(endpoint.url.split('/').take(3)).join("/") + "/…" } else { endpoint.url };
        [endpoint.id, url, state.to_owned(), types]
    });
    Ok(format_table(["ID", "URL", "STATE", "TYPES"], rows))
}
