//! Generates `docs/api.md` from the OpenAPI document.

use std::{collections::BTreeMap, fmt::Write};

use serde_json::{Map, Value};

use crate::support::api;

const INTRODUCTION: &str = "\
# API reference

This page is made from `GET /openapi.json`, which [client generators](languages.md) can read. At `/docs`, each node lets
you try a call. Any node takes any request. Bodies are JSON. Durations are integers whose names end in `_ms`. Every
response has an `X-Request-Id`, which the node logs (for checks only at the level `debug`), and in `Onceward-Node` the
node's id. If that node forwarded the request, `Onceward-Leader` has the other node's id. Call that one directly next
time to save a hop.
[Errors and retries](errors.md) explains what to do with errors. The calls below `/api/v1` are those of Svix.
";

#[tokio::test]
async fn the_api_reference_is_up_to_date() {
    let document = api().call("GET", "/openapi.json", "").await.json();
    super::assert_up_to_date("api.md", &reference(&document));
}

#[tokio::test]
async fn the_schema_of_configuration_files_is_up_to_date() {
    let schema = api().call("GET", "/v1/configuration/schema", "").await.json();
    super::assert_up_to_date("onceward.schema.json", &format!("{schema:#}\n"));
}

fn reference(document: &Value) -> String {
    let mut tags: BTreeMap<&str, String> = BTreeMap::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap().iter().filter(|(_, operation)| operation.is_object()) {
            let tag = operation["tags"][0].as_str().unwrap_or("node");
            let page = tags.entry(tag).or_default();
            write!(page, "\n### `{} {path}`\n\n{}", method.to_uppercase(), render_operation(operation)).unwrap();
        }
    }
    let mut page = INTRODUCTION.to_owned();
    for (tag, operations) in tags {
        write!(page, "\n## Calls: {tag}\n{operations}").unwrap();
    }
    page.push_str("\n## Objects\n");
    for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
        write!(page, "\n### {name}\n\n").unwrap();
        if let Some(text) = schema["description"].as_str() {
            write!(page, "{text}\n\n").unwrap();
        }
        page.push_str(&fields(schema));
    }
    page.trim_end().to_owned() + "\n"
}

fn render_operation(operation: &Value) -> String {
    let mut text = String::new();
    for part in ["summary", "description"] {
        if let Some(words) = operation[part].as_str() {
            write!(text, "{words}\n\n").unwrap();
        }
    }
    let parameters = operation["parameters"].as_array().into_iter().flatten().map(|parameter| {
        let place = parameter["in"].as_str().unwrap();
        let name = parameter["name"].as_str().unwrap();
        format!("| `{name}` | {place} | {} | {} |\n", kind(&parameter["schema"]), cell(&parameter["description"]))
    });
    let parameters: String = parameters.collect();
    if !parameters.is_empty() {
        write!(text, "| parameter | in | type | meaning |\n|---|---|---|---|\n{parameters}\n").unwrap();
    }
    if let Some(body) = content(&operation["requestBody"]) {
        write!(text, "Body: {body}\n\n").unwrap();
    }
    text.push_str("| status | meaning | body |\n|---|---|---|\n");
    for (status, answer) in operation["responses"].as_object().unwrap() {
        let body = content(answer).unwrap_or_default();
        writeln!(text, "| {status} | {} | {body} |", cell(&answer["description"])).unwrap();
    }
    text
}

/// Renders the type of a request or response body.
fn content(body: &Value) -> Option<String> {
    let (media, content) = body["content"].as_object()?.iter().next()?;
    Some(if content["schema"].is_object() { kind(&content["schema"]) } else { format!("`{media}`") })
}

/// Renders the fields of an object as a table. Other schemas get a single line.
fn fields(schema: &Value) -> String {
    let mut properties = Map::new();
    let mut required = Vec::new();
    let parts = schema["allOf"].as_array().cloned().unwrap_or_else(|| vec![schema.clone()]);
    let mut included = String::new();
    for part in &parts {
        if part["$ref"].is_string() {
            writeln!(included, "It also has the fields of {}.\n", kind(part)).unwrap();
        }
        properties.extend(part["properties"].as_object().cloned().unwrap_or_default());
        required.extend(part["required"].as_array().cloned().unwrap_or_default());
    }
    if properties.is_empty() && included.is_empty() {
        return format!("{}\n", kind(schema));
    }
    let rows = properties.iter().map(|(name, schema)| {
        let optional = if required.iter().any(|required| required == name) { "" } else { ", optional" };
        format!("| `{name}` | {}{optional} | {} |\n", kind(schema), cell(&schema["description"]))
    });
    let rows: String = rows.collect();
    format!("{included}| field | type | meaning |\n|---|---|---|\n{rows}")
}

/// Renders a schema's type in words, with a link if it has a name.
fn kind(schema: &Value) -> String {
    if let Some(reference) = schema["$ref"].as_str() {
        let name = reference.rsplit('/').next().unwrap();
        return format!("[{name}](#{})", name.to_lowercase());
    }
    let choices = ["oneOf", "anyOf", "allOf"].iter().find_map(|word| schema[word].as_array());
    if let Some(choices) = choices {
        return choices.iter().map(kind).collect::<Vec<_>>().join(" or ");
    }
    let name = match &schema["type"] {
        Value::String(name) => name.clone(),
        Value::Array(names) => names.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" or "),
        _ => "any value".to_owned(),
    };
    let name = match schema["items"].is_object() {
        true => name.replace("array", &format!("list of {}", kind(&schema["items"]))),
        false => name,
    };
    match (schema["minimum"].as_u64(), schema["maximum"].as_u64()) {
        (Some(least), Some(most)) => format!("{name}, {least} to {most}"),
        (None, Some(most)) => format!("{name}, at most {most}"),
        (Some(least), None) if least > 0 => format!("{name}, at least {least}"),
        _ => name,
    }
}

/// Escapes a text for a cell of a Markdown table.
fn cell(text: &Value) -> String {
    text.as_str().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|")
}
