//! Accepts snake_case spellings of camelCase fields, by renaming them in the request body.
//!
//! These operations ignore unknown fields, so a snake_case field must never make a call fail. If the call is rejected,
//! it has had no effect, and is retried with that field ignored.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, Mutex},
};

use axum::{
    extract::Request,
    http::{HeaderValue, request::Parts},
    response::Response,
};
use bytes::Bytes;
use onceward_core::webhooks::bounds::COMPLETION_MESSAGES_MAX;
use serde_json::{json, value::RawValue};
use utoipa::openapi::OpenApi;

use crate::{problem::Problem, routes::ErasedHandler};

/// Pairs of field names that are aliases for the same setting.
const SYNONYMS: [[&str; 2]; 4] = [
    ["eventTypes", "filterTypes"],
    ["throttleRate", "rateLimit"],
    ["featureFlag", "featureFlags"],
    ["payloadRetentionPeriod", "payloadRetentionHours"],
];
/// The response header that lists the snake_case fields that were ignored.
const IGNORED_FIELDS_HEADER: &str = "onceward-ignored-fields";

/// A map from snake_case field names to their camelCase forms.
type CamelCaseNames = BTreeMap<String, String>;
/// The location of a field: the JSON path of its object, like `messages[1].`, and its name.
type FieldLocation = (String, String);

/// A request extension that makes the body extractor rename snake_case fields.
#[derive(Clone)]
pub(crate) struct FieldRenamer {
    names: Arc<CamelCaseNames>,
    ignored: Vec<FieldLocation>,
    original: Arc<Mutex<Option<OriginalRequest>>>,
}

struct OriginalRequest {
    head: Parts,
    body: Bytes,
    renamed: Vec<FieldLocation>,
}

pub(crate) fn wrap_handler(handler: ErasedHandler, description: &'static OpenApi) -> ErasedHandler {
    let names = LazyLock::new(|| Arc::new(collect_camel_case_names(description)));
    Arc::new(move |request| Box::pin(call_with_renaming(handler.clone(), Arc::clone(&names), request)))
}

async fn call_with_renaming(handler: ErasedHandler, names: Arc<CamelCaseNames>, mut request: Request) -> Response {
    let (mut renaming, mut first_rejection) =
        (FieldRenamer { names, ignored: Vec::new(), original: Arc::default() }, None);
    loop {
        request.extensions_mut().insert(renaming.clone());
        let mut response = handler(request).await;
        if !response.status().is_client_error() {
            let ignored: Vec<_> = renaming.ignored.iter().map(|(within, name)| format!("{within}{name}")).collect();
            if let Some(ignored) = first_rejection.and_then(|_| HeaderValue::try_from(ignored.join(", ")).ok()) {
                response.headers_mut().insert(IGNORED_FIELDS_HEADER, ignored);
            }
            return response;
        }
        let original = renaming.original.lock().ok().and_then(|mut it| it.take());
        // Don't retry without `event_type`, because the call would fail anyway.
        let original = original.filter(|it| it.renamed.iter().all(|(_, name)| name != "event_type"));
        let Some(OriginalRequest { head, body, mut renamed }) = original else {
            return first_rejection.unwrap_or(response);
        };
        let problem = response.extensions().get::<Problem>();
        let is_blamed = |(within, name): &FieldLocation| {
            let is_in =
                |text: &str| text.starts_with(within.trim_end_matches('.')) && text.contains(&renaming.names[name]);
            problem.is_some_and(|it| {
                it.errors.iter().any(|it| is_in(&it.field)) || it.errors.is_empty() && is_in(&it.detail)
            })
        };
        if renamed.iter().any(is_blamed) {
            renamed.retain(is_blamed);
        }
        renaming.ignored.extend(renamed);
        request = Request::from_parts(head, body.into());
        first_rejection.get_or_insert(response);
    }
}

fn collect_camel_case_names(description: &OpenApi) -> CamelCaseNames {
    let components = json!(description.components);
    let schemas = components["schemas"].as_object().into_iter().flatten();
    let fields = schemas.filter_map(|(_, schema)| schema["properties"].as_object()).flat_map(|fields| fields.keys());
    let in_snake_case = |name: &str| {
        name.chars().flat_map(|it| it.is_uppercase().then_some('_').into_iter().chain(it.to_lowercase())).collect()
    };
    fields.filter(|name| name.contains(char::is_uppercase)).map(|name| (in_snake_case(name), name.clone())).collect()
}

impl FieldRenamer {
    /// Renames the fields in a body whose first `json_bytes` are JSON. All other bytes stay unchanged.
    pub(crate) fn apply(self, head: Parts, body: Bytes, json_bytes: usize) -> Bytes {
        let Ok(text) = str::from_utf8(&body[..json_bytes]) else { return body };
        let mut found = Vec::new();
        if self.may_apply_to(text) {
            let members = self.find_fields_to_rename("", text, &mut found);
            let messages = members.get("messages").and_then(|it| serde_json::from_str::<Vec<&RawValue>>(it.get()).ok());
            for (at, message) in messages.iter().flatten().enumerate().take(COMPLETION_MESSAGES_MAX) {
                self.find_fields_to_rename(&format!("messages[{at}]."), message.get(), &mut found);
            }
            if let Some(application) = members.get("application") {
                self.find_fields_to_rename("application.", application.get(), &mut found);
            }
        }
        if found.is_empty() {
            return body;
        }
        found.sort_by_key(|(_, name)| name.as_ptr());
        let (mut written, mut from) = (Vec::with_capacity(body.len()), 0);
        for (_, name) in &found {
            let at = name.as_ptr().addr() - text.as_ptr().addr();
            written.extend_from_slice(&body[from..at]);
            written.extend_from_slice(self.names[*name].as_bytes());
            from = at + name.len();
        }
        written.extend_from_slice(&body[from..]);
        let renamed = found.into_iter().map(|(within, name)| (within, name.to_owned())).collect();
        if let Ok(mut original) = self.original.lock() {
            *original = Some(OriginalRequest { head, body, renamed });
        }
        written.into()
    }

    /// Returns whether one of the snake_case names occurs before a quote. This quick scan saves most large bodies a
    /// second parse.
    fn may_apply_to(&self, mut text: &str) -> bool {
        let is_of_name = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
        while let Some(at) = text.find('_') {
            let start = at - text[..at].bytes().rev().take_while(is_of_name).count();
            let (name, rest) = text[start..].split_at(at - start + text[at..].bytes().take_while(is_of_name).count());
            if rest.starts_with('"') && self.names.contains_key(name) {
                return true;
            }
            text = rest;
        }
        false
    }

    /// Adds the names to rename to `found`, as slices of the object's text, and returns the object's members.
    fn find_fields_to_rename<'t>(
        &self,
        within: &str,
        object: &'t str,
        found: &mut Vec<(String, &'t str)>,
    ) -> BTreeMap<&'t str, &'t RawValue> {
        let members: BTreeMap<&str, &RawValue> = serde_json::from_str(object).unwrap_or_default();
        let is_given = |name: &str| {
            let mut synonyms = SYNONYMS.iter().filter(|names| names.contains(&name)).flatten().copied();
            members.contains_key(name) || synonyms.any(|name| members.contains_key(name))
        };
        let known = members.keys().filter(|name| self.names.get(**name).is_some_and(|name| !is_given(name)));
        let wanted = known.filter(|name| !self.ignored.iter().any(|it| it.0 == within && it.1 == **name));
        found.extend(wanted.map(|name| (within.to_owned(), *name)));
        members
    }
}
