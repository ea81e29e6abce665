//! `onceward endpoint`: where the webhook messages of an account go.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use hyper::Method;
use serde::Deserialize;
use serde_json::json;

use crate::{
    client::{ApiRequest, ApiResponse},
    escape::argument,
    failure::Failure,
    message::no_account,
    output::{Reading, pairs, print, table},
    resend,
    target::Target,
};

#[derive(Subcommand)]
pub enum EndpointCommand {
    /// Adds an endpoint to an account, and shows the secret with which it verifies messages.
    Add {
        account: String,
        url: String,
        /// Sends only messages of this type. Can be repeated. Default: all types.
        #[arg(long = "type", value_name = "EVENT_TYPE")]
        types: Vec<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Lists the endpoints of an account.
    List {
        account: String,
        #[command(flatten)]
        reading: Reading,
        #[command(flatten)]
        target: Target,
    },
    /// Re-enables a disabled endpoint.
    Enable(OneEndpoint),
    /// Stops the deliveries to an endpoint.
    Disable(OneEndpoint),
    /// Immediately retries the messages that are in backoff. This uses up none of their attempts.
    Wake(OneEndpoint),
    /// Deletes an endpoint and its pending deliveries.
    Delete(OneEndpoint),
}

#[derive(Args)]
pub struct OneEndpoint {
    account: String,
    /// The id of the endpoint.
    endpoint: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Deserialize)]
struct Page {
    data: Vec<Endpoint>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Endpoint {
    id: String,
    url: String,
    disabled: bool,
    event_types: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Secret {
    key: String,
}

pub async fn run(command: EndpointCommand) -> Result<ExitCode, Failure> {
    match command {
        EndpointCommand::Add { account, url, types, target } => add(&account, &url, types, target).await,
        EndpointCommand::List { account, reading, target } => {
            let question = ApiRequest::get(&["api", "v1", "app", &account, "endpoint"]).query("limit", 250);
            reading.show(&target.client()?, question, |answer| listed(answer, &account)).await
        }
        EndpointCommand::Enable(one) => {
            let OneEndpoint { account, endpoint, .. } = &one;
            let resend = format!(
                "onceward message resend-failed {} --since 1d --endpoint {}",
                argument(account),
                argument(endpoint)
            );
            let done = format!("enabled the endpoint {endpoint}\nTo send what it has missed: {resend}");
            set_disabled(one, false, &done).await
        }
        EndpointCommand::Disable(one) => {
            let done = format!("disabled the endpoint {}", one.endpoint);
            set_disabled(one, true, &done).await
        }
        EndpointCommand::Wake(one) => resend::wake(&one.target.client()?, &one.account, &one.endpoint).await,
        EndpointCommand::Delete(OneEndpoint { account, endpoint, target }) => {
            let question = ApiRequest::delete(&["api", "v1", "app", &account, "endpoint", &endpoint]);
            target.client()?.ask(&question).await?.succeeded()?;
            print(&format!("deleted the endpoint {endpoint}"))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn set_disabled(one: OneEndpoint, disabled: bool, done: &str) -> Result<ExitCode, Failure> {
    let path = ["api", "v1", "app", &one.account, "endpoint", &one.endpoint];
    let question = ApiRequest::new(Method::PATCH, &path, Some(json!({ "disabled": disabled })));
    one.target.client()?.ask(&question).await?.succeeded()?;
    print(done).map(|()| ExitCode::SUCCESS)
}

async fn add(account: &str, url: &str, types: Vec<String>, target: Target) -> Result<ExitCode, Failure> {
    let client = target.client()?;
    let application = ApiRequest::post(&["api", "v1", "app"], json!({ "name": account, "uid": account }));
    client.ask(&application.query("get_if_exists", true)).await?.succeeded()?;
    let types = Some(types).filter(|types| !types.is_empty());
    let endpoints = ["api", "v1", "app", account, "endpoint"];
    let endpoint = ApiRequest::post(&endpoints, json!({ "url": url, "eventTypes": types }));
    let Endpoint { id, url, .. } = client.ask(&endpoint).await?.succeeded()?.parse()?;
    let secret = ApiRequest::get(&["api", "v1", "app", account, "endpoint", &id, "secret"]);
    let Secret { key } = client.ask(&secret).await?.succeeded()?.parse()?;
    print(&pairs([("endpoint", Some(id)), ("url", Some(url)), ("secret", Some(key))]))?;
    Ok(ExitCode::SUCCESS)
}

fn listed(answer: &ApiResponse, account: &str) -> Result<(String, ExitCode), Failure> {
    if !answer.is_success() {
        return Err(answer.failure().advise("not_found", no_account(account)));
    }
    let Page { data } = answer.parse()?;
    let rows = data.into_iter().map(|endpoint| {
        let types = endpoint.event_types.map_or("all".to_owned(), |types| types.join(", "));
        let state = if endpoint.disabled { "disabled" } else { "enabled" };
        [endpoint.id, endpoint.url, state.to_owned(), types]
    });
    Ok((table(["ID", "URL", "STATE", "TYPES"], rows), ExitCode::SUCCESS))
}
