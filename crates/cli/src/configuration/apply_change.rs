//! Applies one configuration change through the API. Each call is idempotent.

use hyper::Method;
use onceward_yaml::YamlNode;
use serde_json::json;

use super::{
    comparison::{ChangeAction, EntryChange},
    files::Configuration,
    section::Section,
};
use crate::{
    client::{ApiRequest, Client},
    error::CliError,
    output::print_notice,
};

/// Applies a change. An entry's owner is set before the entry is written, and cleared after it is deleted, so that
/// another owner's run can't prune it in between.
pub async fn apply_change(
    client: &Client,
    change: &EntryChange,
    configuration: &Configuration,
    is_forced: bool,
) -> Result<(), CliError> {
    if change.action == ChangeAction::Delete {
        write_entry(client, change, configuration, is_forced).await?;
    }
    if let Some(owner) = &change.owner {
        let path = ["v1", "configuration", "owners", change.section.name(), &change.name];
        client
            .send_with_retries(&ApiRequest::new(Method::PUT, &path, Some(json!({ "owner": owner }))))
            .await?
            .error_for_status()?;
    }
    if change.action == ChangeAction::Create || change.fields.iter().any(|it| it.field != "owner") {
        write_entry(client, change, configuration, is_forced).await?;
    }
    Ok(())
}

async fn write_entry(
    client: &Client,
    change: &EntryChange,
    configuration: &Configuration,
    is_forced: bool,
) -> Result<(), CliError> {
    let path = change.section.api_path(&[change.id.as_ref().unwrap_or(&change.name)]);
    let mut put = ApiRequest::new(Method::PUT, &path, None);
    // The comparison has judged the hazards of all changes together. One write alone may have others.
    if matches!(change.section, Section::Policies | Section::Gates | Section::EnvoyDomains) {
        put = put.query("force", true);
    }
    let response = match configuration.entry(change.section, &change.name).map(|entry| &entry.body) {
        _ if let Some(id) = change.restores => {
            let path = ["v1", "policies", &change.name, "deleted", &id.to_string(), "restore"];
            client.send_with_retries(&ApiRequest::new(Method::POST, &path, None)).await?
        }
        None if change.section == Section::Gates => {
            client.send_with_retries(&ApiRequest::delete(&path).query("force", is_forced)).await?
        }
        None => client.send_with_retries(&ApiRequest::delete(&path)).await?,
        Some(endpoint) if change.section == Section::OperationalEndpoints => {
            return write_endpoint(client, change, endpoint).await;
        }
        // An event may have arrived since the comparison, and only the user may give it up.
        Some(body) if change.section == Section::Gates && !is_forced => {
            match client.send_with_retries(&ApiRequest::new(Method::PUT, &path, None).with_body(body)?).await? {
                refusal if refusal.status == 409 && !refusal.text.contains("events wait in the inbox") => {
                    client.send_with_retries(&put.with_body(body)?).await?
                }
                response => response,
            }
        }
        Some(body) => match body.as_text() {
            Some(domain) => client.send_with_retries(&put.with_yaml(domain)).await?,
            None => client.send_with_retries(&put.with_body(body)?).await?,
        },
    };
    match response.status {
        202 => print_notice(&format!("{}: some nodes can't be reached, and learn of the change later", change.title())),
        // An earlier attempt has already deleted the entry.
        404 if change.action == ChangeAction::Delete => {}
        _ => drop(response.error_for_status()?),
    }
    Ok(())
}

/// Creates or updates an operational endpoint. An update needs separate calls for the secret and the headers, which
/// only a creation accepts inline.
async fn write_endpoint(client: &Client, change: &EntryChange, entry: &YamlNode) -> Result<(), CliError> {
    let call = async |method: Method, below: &[&str], body: &YamlNode| {
        client.send_with_retries(&ApiRequest::new(method, &change.section.api_path(below), None).with_body(body)?).await
    };
    let mut endpoint = entry.clone();
    endpoint.set("uid", YamlNode::text(&change.name));
    if change.action == ChangeAction::Create {
        let response = call(Method::POST, &[], &endpoint).await?;
        // A 409 means that an earlier attempt or another run has created the endpoint, so fall through and update it.
        if response.status != 409 {
            return response.error_for_status().map(drop);
        }
    }
    let id = change.id.as_ref().unwrap_or(&change.name).as_str();
    let differs = |name: &str| change.fields.is_empty() || change.fields.iter().any(|it| it.field.starts_with(name));
    let given = |name: &str| entry.get(name).filter(|node| !node.is_null()).cloned();
    let object = |name: &str, node: YamlNode| YamlNode::map(vec![(name.to_owned(), node)]);
    endpoint.retain(|name, _| !["secret", "headers"].contains(&name));
    call(Method::PUT, &[id], &endpoint).await?.error_for_status()?;
    if differs("headers") {
        let headers = given("headers").unwrap_or(YamlNode::map(Vec::new()));
        call(Method::PUT, &[id, "headers"], &object("headers", headers)).await?.error_for_status()?;
    }
    if let Some(secret) = given("secret").filter(|_| differs("secret")) {
        call(Method::POST, &[id, "secret", "rotate"], &object("key", secret)).await?.error_for_status()?;
    }
    Ok(())
}
