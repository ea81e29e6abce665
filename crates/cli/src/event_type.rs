//! `onceward event-type`: the catalogue of event types.

use std::{collections::BTreeMap, path::PathBuf, process::ExitCode, time::Duration};

use clap::{Args, Subcommand};
use hyper::Method;
use serde::Deserialize;
use serde_json::{json, value::RawValue};

use crate::{
    client::{ApiRequest, ApiResponse},
    endpoint_options::{RawFields, raw_json},
    error::CliError,
    escape,
    input::{self, LineReader},
    output::{
        OutputFormat, ReadOptions, format_table, format_warnings, join_non_empty, pluralize, print, print_notice,
        single_line_excerpt,
    },
    paging::{ListPage, with_next_page_hint},
    target::ClusterOptions,
};

/// How much of a description a table shows.
const DESCRIPTION_CHARS_MAX: usize = 80;
/// The extra timeout for an import. A node may have to parse a large document and write thousands of event types before
/// it responds.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Subcommand)]
pub enum EventTypeCommand {
    /// Lists the event types by name.
    List {
        /// Also lists the archived ones.
        #[arg(long)]
        archived: bool,
        /// The page size.
        #[arg(long, value_name = "N", default_value_t = 250, value_parser = clap::value_parser!(u32).range(1..=250))]
        limit: u32,
        /// Continues the list after an earlier page.
        #[arg(long, value_name = "ITERATOR")]
        after: Option<String>,
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Creates an event type, or restores an archived one. That keeps what you don't name.
    Create(CreateArgs),
    /// Creates or updates event types from the webhooks of an OpenAPI document.
    Import(ImportArgs),
    /// Archives an event type, so that customers no longer see it.
    Archive {
        name: String,
        #[command(flatten)]
        target: ClusterOptions,
    },
}

#[derive(Args)]
pub struct CreateArgs {
    /// Such as order.paid
    name: String,
    /// What it means, for your customers.
    description: Option<String>,
    /// A file with version 1 of the JSON schema of its payloads, or - for the standard input.
    #[arg(long, value_name = "FILE")]
    schema: Option<PathBuf>,
    /// Refuses messages that don't match the schema.
    #[arg(long, requires = "schema")]
    validate: bool,
    /// The group in which the portal shows it.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Only links to the portal with this flag show it.
    #[arg(long, value_name = "FLAG")]
    feature_flag: Option<String>,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args)]
pub struct ImportArgs {
    /// The document in YAML or JSON, or - for the standard input.
    file: PathBuf,
    /// Archives all event types that are not in the document.
    #[arg(long)]
    replace_all: bool,
    /// Shows what would change, and changes nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EventType {
    name: String,
    description: String,
    #[serde(default)]
    archived: bool,
    deprecated: bool,
    group_name: Option<String>,
    /// The schemas by version. Each stays raw JSON to keep the order of its properties, which customers see.
    schemas: Option<BTreeMap<String, Box<RawValue>>>,
}

#[derive(Deserialize)]
struct ImportResponse {
    data: ImportChanges,
}

#[derive(Deserialize)]
struct ImportChanges {
    modified: Vec<String>,
    /// The event types that would be written. It is set only for a dry run.
    to_modify: Option<Vec<EventType>>,
    archived: Vec<String>,
    warnings: Vec<String>,
}

pub async fn run(command: EventTypeCommand) -> Result<ExitCode, CliError> {
    match command {
        EventTypeCommand::List { archived, limit, after, reading, target } => {
            let request = ApiRequest::get(&["api", "v1", "event-type"]).query("include_archived", archived);
            let request = after.iter().fold(request, |request, after| request.query("iterator", after));
            reading.fetch_and_print(&target.client()?, request.query("limit", limit), render_list).await
        }
        EventTypeCommand::Create(args) => create(args).await,
        EventTypeCommand::Import(args) => import(args).await,
        EventTypeCommand::Archive { name, target } => {
            let response = target.client()?.send(&ApiRequest::delete(&["api", "v1", "event-type", &name])).await?;
            let advice = "`onceward event-type list` shows all event types.";
            response.error_for_status().map_err(|failure| failure.with_advice_for_code("not_found", advice))?;
            print(&format!("archived the event type {name}"))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn create(args: CreateArgs) -> Result<ExitCode, CliError> {
    let CreateArgs { name, description, schema, validate, group, feature_flag, format, target } = args;
    let schema = schema.map(|file| input::read_document(&file, |_| ())).transpose()?;
    let (client, path) = (target.client()?, ["api", "v1", "event-type", &name]);
    // An invalid name (422) is rejected by the request below. An empty name makes this call return the list, which
    // fails to parse.
    let archived = match client.send(&ApiRequest::get(&path)).await? {
        ApiResponse { status: 404 | 422, .. } => None,
        stored => stored.error_for_status()?.parse::<EventType>().ok().filter(|stored| stored.archived),
    };
    let (request, done, mut fields) = match archived {
        Some(_) => {
            (ApiRequest::new(Method::PATCH, &path, None), "restored", RawFields::from([("archived", raw_json(false))]))
        }
        None => {
            let required = RawFields::from([("name", raw_json(&name)), ("description", raw_json(""))]);
            (ApiRequest::new(Method::POST, &path[..3], None), "created", required)
        }
    };
    let texts = [("description", description), ("groupName", group), ("featureFlag", feature_flag)];
    fields.extend(texts.into_iter().filter_map(|(field, text)| Some((field, raw_json(text?)))));
    fields.extend(validate.then(|| ("validatePayloads", raw_json(true))));
    let mut newest = None;
    if let Some(schema) = schema {
        let mut schemas = archived.and_then(|stored| stored.schemas).unwrap_or_default();
        schemas.insert("1".to_owned(), schema);
        newest = schemas.keys().filter_map(|version| version.parse::<u64>().ok()).max();
        fields.insert("schemas", raw_json(schemas));
    }
    let response = client.send(&request.with_body(&fields)?).await?.error_for_status()?;
    if let Some(version @ 2..) = newest {
        let remedy = "change it with `onceward apply`";
        print_notice(&format!(
            "warning: --schema sets version 1, but validation and examples use version {version}; {remedy}"
        ));
    }
    format.print(&response, &format!("{done} the event type {name}"))?;
    Ok(ExitCode::SUCCESS)
}

async fn import(ImportArgs { file, replace_all, dry_run, format, target }: ImportArgs) -> Result<ExitCode, CliError> {
    let body =
        json!({ "specRaw": LineReader::open(&file)?.read_to_end()?, "replaceAll": replace_all, "dryRun": dry_run });
    let request =
        ApiRequest::post(&["api", "v1", "event-type", "import", "openapi"], body).extra_timeout(IMPORT_TIMEOUT);
    let response = target.client()?.send(&request).await?.error_for_status()?;
    let ImportResponse { data } = response.parse()?;
    let written = data.to_modify.map_or(data.modified, |types| types.into_iter().map(|found| found.name).collect());
    let line = |verb: &str, names: &[String]| {
        let list = join_non_empty(names, ", ")
            .map(|list| format!(": {}", escape::escape_single_line(&list)))
            .unwrap_or_default();
        format!("{verb} {}{list}\n", pluralize(names.len() as u64, "event type"))
    };
    let mut text = line(if dry_run { "would write" } else { "wrote" }, &written);
    if replace_all {
        text += &line(if dry_run { "would archive" } else { "archived" }, &data.archived);
    }
    format.print(&response, &(text + &format_warnings(&data.warnings)))?;
    Ok(ExitCode::SUCCESS)
}

fn render_list(response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    if !response.is_success() {
        return Err(response.to_error());
    }
    let ListPage::<EventType> { data, iterator, done } = response.parse()?;
    if data.is_empty() && done {
        let text = "there are no event types. Create one: onceward event-type create order.paid 'An order was paid.'";
        return Ok((text.to_owned(), ExitCode::SUCCESS));
    }
    let rows = data.into_iter().map(|found| {
        let state = match (found.archived, found.deprecated) {
            (true, _) => "archived",
            (false, true) => "deprecated",
            (false, false) => "active",
        };
        let description = single_line_excerpt(&found.description, DESCRIPTION_CHARS_MAX);
        [found.name, found.group_name.unwrap_or_else(|| "–".to_owned()), state.to_owned(), description]
    });
    let list = format_table(["NAME", "GROUP", "STATE", "DESCRIPTION"], rows);
    Ok((with_next_page_hint(list, iterator.filter(|_| !done)), ExitCode::SUCCESS))
}
