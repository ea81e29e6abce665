//! `onceward export`: prints the cluster's configuration as a file for `apply`. Each secret is replaced by a reference
//! to an environment variable.

use std::process::ExitCode;

use clap::Args;
use onceward_yaml::{NodeContent, Scalar, YamlNode};

use super::{references::escape, section::Section};
use crate::{
    client::{ApiRequest, Client},
    error::CliError,
    escape::escape_json,
    output::{join_non_empty, print_notice, print_unescaped},
    target::ClusterOptions,
};

/// The page size for lists. This many event types fit into one document, even with the largest schemas.
const PAGE_LENGTH: u32 = 25;

#[derive(Args)]
pub struct ExportArgs {
    /// The sections to print. Default: all.
    #[arg(value_name = "SECTION")]
    sections: Vec<Section>,
    /// Prints JSON instead of YAML.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ClusterOptions,
}

struct Exporter {
    client: Client,
    /// The names of the environment variables that replace secrets.
    variables: Vec<String>,
}

pub async fn run(ExportArgs { sections, json: as_json, target }: ExportArgs) -> Result<ExitCode, CliError> {
    let (mut export, mut file) = (Exporter { client: target.connect().await?, variables: Vec::new() }, Vec::new());
    for section in Section::ALL.into_iter().filter(|section| sections.is_empty() || sections.contains(section)) {
        let entries = export.export_section(section).await.map_err(|failure| failure.with_location(section.name()))?;
        file.push((section.name().to_owned(), YamlNode::map(entries)));
    }
    let file = YamlNode::map(file);
    print_unescaped(&match as_json {
        true => escape_json(&serde_json::to_string_pretty(&file).expect("names are strings")),
        false => match file.to_yaml().map_err(CliError::new)? {
            // Printing trims trailing white space. Add YAML's end-of-document marker, so that the last value keeps its
            // own.
            yaml if yaml.trim_end().len() + 1 < yaml.len() => yaml + "...",
            yaml => yaml,
        },
    })?;
    if let Some(variables) = join_non_empty(&export.variables, ", ") {
        print_notice(&format!("Secrets are not exported. Set these variables before you apply the file: {variables}"));
    }
    Ok(ExitCode::SUCCESS)
}

impl Exporter {
    async fn export_section(&mut self, section: Section) -> Result<Vec<(String, YamlNode)>, CliError> {
        let mut entries = Vec::new();
        for mut entry in self.fetch_entries(section).await? {
            let text = |name: &str| entry.get(name).and_then(YamlNode::as_text).map(str::to_owned);
            let id = text("id").unwrap_or_default();
            let name = entry.as_text().map(str::to_owned).or_else(|| text("name")).or_else(|| text("uid"));
            let name = name.unwrap_or_else(|| id.replace('_', "-"));
            if section == Section::EnvoyDomains {
                entry = YamlNode::text(
                    self.client
                        .send_with_retries(&ApiRequest::get(&section.api_path(&[&name])))
                        .await?
                        .error_for_status()?
                        .text,
                );
            }
            escape(&mut entry);
            match section {
                Section::Policies => tidy_policy(&mut entry),
                Section::Gates => self.tidy_gate(&name, &mut entry),
                Section::EventTypes => tidy_event_type(&mut entry),
                Section::EnvoyDomains => {}
                Section::OperationalEndpoints => self.tidy_endpoint(&name, &id, &mut entry).await?,
            }
            entries.push((name, entry));
        }
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        Ok(entries)
    }

    async fn get(&self, request: &ApiRequest) -> Result<YamlNode, CliError> {
        let response = self.client.send_with_retries(request).await?.error_for_status()?;
        // Escape control characters, which JSON allows and YAML doesn't.
        YamlNode::read(&escape_json(&response.text))
            .map_err(|why| CliError::new(format!("cannot read the answer: {why}")))
    }

    async fn fetch_entries(&self, section: Section) -> Result<Vec<YamlNode>, CliError> {
        let (mut all, mut iterator) = (Vec::new(), None::<String>);
        loop {
            let request = ApiRequest::get(&section.api_path(&[]));
            let request = match section {
                Section::EventTypes => request.query("with_content", true).query("limit", PAGE_LENGTH),
                Section::OperationalEndpoints => request.query("limit", PAGE_LENGTH),
                _ => request,
            };
            let page = self.get(&iterator.iter().fold(request, |list, after| list.query("iterator", after))).await?;
            // The list is the only array of a page.
            all.extend(page.members().iter().flat_map(|(_, member)| member.elements()).cloned());
            iterator = page.get("iterator").and_then(YamlNode::as_text).map(str::to_owned);
            if iterator.is_none() || !page.get("done").is_some_and(is_empty) {
                return Ok(all);
            }
        }
    }

    /// Returns a reference to a new variable, with a unique name built from these words.
    fn new_variable_reference(&mut self, words: &[&str]) -> String {
        let letter = |letter: char| if letter.is_ascii_alphanumeric() { letter.to_ascii_uppercase() } else { '_' };
        let stem: String = words.join("_").chars().map(letter).collect();
        let mut names = (1..).map(|number| if number == 1 { stem.clone() } else { format!("{stem}_{number}") });
        let name = names.find(|name| !self.variables.contains(name)).expect("the numbers never end");
        self.variables.push(name.clone());
        format!("${{{name}}}")
    }

    fn tidy_gate(&mut self, name: &str, gate: &mut YamlNode) {
        let has_several = gate.get("upstreams").is_some();
        gate.retain(|field, _| field != "upstream" || !has_several);
        remove_redundant_fields(gate, &["name", "revision", "warnings"], &["cors_origins"]);
        for route in gate.get_mut("routes").map(YamlNode::children_mut).unwrap_or_default() {
            remove_redundant_fields(route, &[], &["exempt", "limits", "methods"]);
            route
                .get_mut("idempotency")
                .into_iter()
                .for_each(|keys| remove_redundant_fields(keys, &[], &["required", "events"]));
            let Some(receive) = route.get_mut("receive") else { continue };
            let inbox = receive.get("inbox").and_then(YamlNode::as_text).unwrap_or_default().to_owned();
            let mut references = Vec::new();
            for secret in receive.get_mut("secrets").map(YamlNode::children_mut).unwrap_or_default() {
                let reference = self.new_variable_reference(&["gate", name, &inbox, "secret"]);
                references.push((secret.as_text().map(str::to_owned), reference.clone()));
                *secret = YamlNode::text(reference);
            }
            let successors = receive.get_mut("successors").map(YamlNode::children_mut).unwrap_or_default();
            for secret in successors.into_iter().flat_map(YamlNode::children_mut) {
                if let Some((_, reference)) = references.iter().find(|(mask, _)| mask.as_deref() == secret.as_text()) {
                    *secret = YamlNode::text(reference.clone());
                }
            }
            if let Some(token) = receive.get_mut("verify_token") {
                *token = YamlNode::text(self.new_variable_reference(&["gate", name, &inbox, "verify_token"]));
            }
        }
    }

    async fn tidy_endpoint(&mut self, name: &str, id: &str, endpoint: &mut YamlNode) -> Result<(), CliError> {
        let response_only = ["id", "uid", "version", "createdAt", "updatedAt", "rateLimit", "filterTypes", "ordering"];
        remove_redundant_fields(endpoint, &response_only, &["description", "disabled", "metadata", "polling"]);
        endpoint.set("secret", YamlNode::text(self.new_variable_reference(&["endpoint", name, "secret"])));
        if let Some(oauth) = endpoint.get_mut("oauth") {
            remove_redundant_fields(oauth, &[], &["scopes"]);
            oauth.set(
                "clientSecret",
                YamlNode::text(self.new_variable_reference(&["endpoint", name, "client", "secret"])),
            );
        }
        let response = self.get(&ApiRequest::get(&Section::OperationalEndpoints.api_path(&[id, "headers"]))).await?;
        let shown =
            response.get("headers").map(YamlNode::members).unwrap_or_default().iter().map(|(name, _)| name.as_str());
        let sensitive =
            response.get("sensitive").map(YamlNode::elements).unwrap_or_default().iter().filter_map(YamlNode::as_text);
        let mut names: Vec<&str> = shown.chain(sensitive).collect();
        // In a file, credentials belong in a header and not in the URL.
        if let Some(YamlNode { content: NodeContent::Text(url), .. }) = endpoint.get_mut("url")
            && let Some(plain) = without_credentials(url)
        {
            *url = plain;
            names.push("Authorization");
        }
        // The URL of a chat webhook is itself a secret.
        if endpoint.get("preset").or(endpoint.get("template")).is_some() {
            endpoint.set("url", YamlNode::text(self.new_variable_reference(&["endpoint", name, "url"])));
        }
        let header = |header: &str| {
            (header.to_owned(), YamlNode::text(self.new_variable_reference(&["endpoint", name, header])))
        };
        let headers: Vec<_> = names.into_iter().map(header).collect();
        if !headers.is_empty() {
            endpoint.set("headers", YamlNode::map(headers));
        }
        Ok(())
    }
}

fn tidy_policy(policy: &mut YamlNode) {
    policy.retain(|field, value| (field, value.as_text()) != ("rate", Some("none")));
    remove_redundant_fields(policy, &["name", "revision"], &["exempt", "overrides"]);
}

fn tidy_event_type(event_type: &mut YamlNode) {
    let response_only = ["name", "createdAt", "updatedAt", "featureFlags"];
    remove_redundant_fields(event_type, &response_only, &["archived", "deprecated", "validatePayloads"]);
}

/// Removes the members that are null, those in `response_only`, and those in `by_default` whose value is empty.
fn remove_redundant_fields(entry: &mut YamlNode, response_only: &[&str], by_default: &[&str]) {
    entry.retain(|field, value| {
        !(value.is_null() || response_only.contains(&field) || by_default.contains(&field) && is_empty(value))
    });
}

fn is_empty(node: &YamlNode) -> bool {
    match &node.content {
        NodeContent::Scalar(scalar, _) => *scalar == Scalar::Bool(false),
        NodeContent::Text(text) => text.is_empty(),
        NodeContent::List(elements) => elements.is_empty(),
        NodeContent::Map(members) => members.is_empty(),
    }
}

/// Removes the user and password from a URL. Returns `None` if it has none.
fn without_credentials(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let at = rest.split('/').next()?.rfind('@')?;
    Some(format!("{scheme}://{}", &rest[at + 1..]))
}
