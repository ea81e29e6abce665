//! Parses the webhooks that an OpenAPI document describes.

use std::collections::BTreeMap;

use onceward_core::webhooks::{
    Name,
    bounds::{DESCRIPTION_BYTES_MAX, EVENT_TYPES_MAX},
};
use onceward_http::json::truncate_for_error;
use onceward_services::webhooks::fields::{NAME_ALLOWED, RemovableFieldPatch};
use serde_json::{Value, value::RawValue};

use super::{
    IMPORTED_SCHEMA_BYTES_MAX,
    bundle::bundle,
    document::{LazyDocument, compact_json},
};

const METHODS: [&str; 5] = ["post", "put", "patch", "get", "delete"];
/// The maximum number of a webhook's examples that are considered.
pub const EXAMPLES_MAX: usize = 32;

/// An error in the document: its JSON path, and the message.
pub type DocumentError = (String, String);

/// A webhook in the document that is not parsed yet.
pub struct UnparsedWebhook<'a> {
    /// The webhook's JSON path, for error messages.
    pub at: String,
    path_item: &'a RawValue,
}

/// The fields of an event type that a webhook in the document states. `None` means that it doesn't state the field.
#[derive(Default)]
pub struct ParsedWebhook {
    pub description: Option<String>,
    pub deprecated: Option<bool>,
    pub feature_flag: RemovableFieldPatch<Name>,
    pub group_name: RemovableFieldPatch<Name>,
    pub schema: Option<Value>,
    /// The examples of its media type as JSON text, in the document's order.
    pub examples: Vec<String>,
    /// Warnings about parts that were skipped. Each continues a sentence that begins with "the webhook".
    pub warnings: Vec<String>,
}

/// Returns the webhooks of a document, keyed by the names of their event types.
pub fn find_webhooks<'a>(document: &LazyDocument<'a>) -> Result<BTreeMap<Name, UnparsedWebhook<'a>>, DocumentError> {
    let section = |name| document.get(document.root, name).filter(|found| found.get().starts_with('{'));
    let Some(webhooks) = section("webhooks").or_else(|| section("x-webhooks")) else {
        let error = "is missing: it must be an object with a webhook for each event type";
        return Err(("webhooks".to_owned(), error.to_owned()));
    };
    let webhooks = document.members(document.follow_refs(webhooks).map_err(|error| ("webhooks".to_owned(), error))?);
    if webhooks.len() > EVENT_TYPES_MAX as usize {
        return Err(("webhooks".to_owned(), format!("must be at most {EVENT_TYPES_MAX}, not {}", webhooks.len())));
    }
    let mut items = BTreeMap::new();
    for (key, path_item) in webhooks.iter() {
        let at = format!("webhooks.{}", truncate_for_error(key));
        let name = event_type_name(key).map_err(|error| (at.clone(), error))?;
        if let Some(other) = items.insert(name.clone(), UnparsedWebhook { at: at.clone(), path_item }) {
            return Err((at, format!("and {} both become the event type {}; rename one", other.at, name.as_str())));
        }
    }
    Ok(items)
}

/// Derives an event type's name from a webhook's key. OpenAPI allows any key, and many documents write it like a path.
fn event_type_name(key: &str) -> Result<Name, String> {
    let name = key.trim_matches(['/', ' ']).replace(['/', ':'], ".").replace(' ', "_");
    Name::parse(&name).map_err(|error| error.to_string())
}

impl<'a> UnparsedWebhook<'a> {
    /// Parses the webhook. The error text continues a sentence that begins with "the webhook".
    pub fn parse(&self, document: &LazyDocument<'a>) -> Result<ParsedWebhook, String> {
        let item = document.follow_refs(self.path_item)?;
        let operation = METHODS.iter().find_map(|method| document.get(item, method));
        let operation = operation.map(|operation| document.follow_refs(operation)).transpose()?.unwrap_or(item);
        let body = document.get(operation, "requestBody").map(|body| document.follow_refs(body)).transpose()?;
        let texts = [
            (Some(operation), "description"),
            (Some(operation), "summary"),
            (body, "description"),
            (Some(item), "description"),
            (Some(item), "summary"),
        ];
        let mut texts = texts.into_iter().filter_map(|(object, name)| document.get_as::<String>(object?, name));
        let extension = |names: &[&str]| {
            let mut candidates =
                [operation, item].into_iter().flat_map(|object| names.iter().map(move |name| (object, name)));
            let found = candidates.find_map(|(object, name)| Some((name, *document.members(object).get(*name)?)));
            found
                .map(|(name, value)| parse_single_name(value).ok_or_else(|| invalid_extension_message(name)))
                .transpose()
        };
        let mut webhook = ParsedWebhook {
            description: texts.find(|text| !text.trim().is_empty()).map(sanitize_description),
            deprecated: document.get_as(operation, "deprecated"),
            feature_flag: extension(&["x-svix-feature-flags", "x-svix-feature-flag"])?,
            group_name: extension(&["x-svix-group-name"])?,
            ..ParsedWebhook::default()
        };
        match body.and_then(|body| json_media_type(document, body)) {
            Some(media_type) => webhook.read_payload(document, document.follow_refs(media_type)?)?,
            None => webhook.warnings.push("has no request body in JSON, so it gives no schema or example".to_owned()),
        }
        Ok(webhook)
    }
}

impl ParsedWebhook {
    fn read_payload<'a>(&mut self, document: &LazyDocument<'a>, media_type: &'a RawValue) -> Result<(), String> {
        self.schema = document.get(media_type, "schema").map(|schema| bundle(document, schema)).transpose()?;
        let several = document.get(media_type, "examples").map(|examples| document.members(examples));
        let several = several.iter().flat_map(|examples| examples.values().copied());
        let single = document.get(media_type, "example").map(|example| example_payload(document, example, false));
        for found in
            single.into_iter().chain(several.map(|example| example_payload(document, example, true))).take(EXAMPLES_MAX)
        {
            match found {
                Ok(example) => self.examples.push(example),
                Err(why) => self.warnings.push(format!("has an example that is left out, because it {why}")),
            }
        }
        Ok(())
    }
}

/// Returns the payload of an example as JSON text. An OpenAPI Example Object has it in `value`. The error text
/// continues a sentence that begins with "the example".
fn example_payload<'a>(
    document: &LazyDocument<'a>,
    example: &'a RawValue,
    is_example_object: bool,
) -> Result<String, String> {
    let mut found = document.follow_refs(example)?;
    let reference = document.get_as::<String>(example, "$ref");
    if is_example_object || reference.is_some_and(|reference| reference.starts_with("#/components/examples/")) {
        if document.get(found, "externalValue").is_some() {
            return Err("is in another file".to_owned());
        }
        let value = ["dataValue", "value", "serializedValue"].iter().find_map(|name| document.get(found, name));
        found = document.follow_refs(value.unwrap_or(found))?;
    }
    // A payload is sometimes written as a string with JSON in it.
    let quoted: Option<String> = serde_json::from_str(found.get()).ok();
    let unquoted = quoted.as_deref().and_then(|text| serde_json::from_str(text).ok());
    let text = compact_json(unquoted.unwrap_or(found));
    match text.len() > IMPORTED_SCHEMA_BYTES_MAX {
        true => Err(format!("has more than {IMPORTED_SCHEMA_BYTES_MAX} bytes")),
        false => Ok(text),
    }
}

/// Returns the request body's `application/json` entry, or else the first other media type that can be JSON.
fn json_media_type<'a>(document: &LazyDocument<'a>, body: &'a RawValue) -> Option<&'a RawValue> {
    let content = document.members(document.get(body, "content")?);
    let is_json = |name: &str| {
        let name = name.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        name.ends_with("/json") || name.ends_with("+json") || name == "*/*" || name == "application/*"
    };
    let other = || content.iter().find_map(|(name, media_type)| is_json(name).then_some(media_type));
    content.get("application/json").or_else(other).copied()
}

/// Removes control characters from a text, and truncates it to the maximum length of an event type's description.
fn sanitize_description(mut text: String) -> String {
    text.retain(|char| !char.is_control() || matches!(char, '\n' | '\r' | '\t'));
    let end = (0..=DESCRIPTION_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at));
    text.truncate(end.unwrap_or_default());
    text
}

/// Parses a single name, which may be wrapped in a list. Returns `Some(None)` for `null` or an empty list.
fn parse_single_name(value: &RawValue) -> Option<Option<Name>> {
    let single = serde_json::from_str::<Option<String>>(value.get()).map(Vec::from_iter);
    match single.or_else(|_| serde_json::from_str(value.get())).ok()?.as_slice() {
        [] => Some(None),
        [name] => Name::parse(name).ok().map(Some),
        _ => None,
    }
}

fn invalid_extension_message(name: &str) -> String {
    format!("has a wrong {name}: it must be one name of {NAME_ALLOWED}, or null")
}
