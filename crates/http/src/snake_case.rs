//! Accepts snake_case spellings of camelCase fields, by renaming them in the request body.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use onceward_core::webhooks::bounds::COMPLETION_MESSAGES_MAX;
use serde_json::{json, value::RawValue};
use utoipa::openapi::OpenApi;

use crate::{bounds::BATCH_REQUESTS_MAX, routes::ErasedHandler};

/// A map from snake_case field names to their camelCase forms.
type CamelCaseNames = BTreeMap<String, String>;

type Members<'t> = BTreeMap<&'t str, &'t RawValue>;

/// A request extension that makes the body extractor rename snake_case fields.
#[derive(Clone)]
pub(crate) struct FieldRenamer {
    names: Arc<CamelCaseNames>,
}

pub(crate) fn wrap_handler(handler: ErasedHandler, description: &'static OpenApi) -> ErasedHandler {
    let names = LazyLock::new(|| Arc::new(collect_camel_case_names(description)));
    Arc::new(move |mut request| {
        request.extensions_mut().insert(FieldRenamer { names: Arc::clone(&names) });
        handler(request)
    })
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
    pub(crate) fn apply(self, body: Bytes, json_bytes: usize) -> Bytes {
        let Ok(text) = str::from_utf8(&body[..json_bytes]) else { return body };
        let mut found = Vec::new();
        if self.may_apply_to(text) {
            let requests = self.find_in_request(text, &mut found).remove("requests");
            for request in elements(requests).into_iter().take(BATCH_REQUESTS_MAX) {
                if let Some(completion) = members(request.get()).get("complete") {
                    self.find_in_request(completion.get(), &mut found);
                }
            }
        }
        if found.is_empty() {
            return body;
        }
        found.sort_by_key(|name| name.as_ptr());
        let (mut written, mut from) = (Vec::with_capacity(body.len()), 0);
        for name in &found {
            let at = name.as_ptr().addr() - text.as_ptr().addr();
            written.extend_from_slice(&body[from..at]);
            written.extend_from_slice(self.names[*name].as_bytes());
            from = at + name.len();
        }
        written.extend_from_slice(&body[from..]);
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

    /// Works like [`FieldRenamer::find_fields_to_rename`], and also looks into a request's messages and applications.
    fn find_in_request<'t>(&self, request: &'t str, found: &mut Vec<&'t str>) -> Members<'t> {
        let members = self.find_fields_to_rename(request, found);
        let mut applications = Vec::from_iter(members.get("application").copied());
        for message in elements(members.get("messages").copied()).into_iter().take(COMPLETION_MESSAGES_MAX) {
            applications.extend(self.find_fields_to_rename(message.get(), found).remove("application"));
        }
        for application in applications {
            self.find_fields_to_rename(application.get(), found);
        }
        members
    }

    /// Adds the names to rename to `found`, as slices of the object's text, and returns the object's members.
    fn find_fields_to_rename<'t>(&self, object: &'t str, found: &mut Vec<&'t str>) -> Members<'t> {
        let members = members(object);
        // A field in both spellings is refused as a duplicate, unless the snake_case one is null.
        let is_needless =
            |name: &str, camel_case: &str| members[name].get() == "null" && members.contains_key(camel_case);
        found.extend(members.keys().filter(|name| self.names.get(**name).is_some_and(|it| !is_needless(name, it))));
        members
    }
}

/// Returns nothing for text that is no object. The handler reports that.
fn members(object: &str) -> Members<'_> {
    serde_json::from_str(object).unwrap_or_default()
}

fn elements(list: Option<&RawValue>) -> Vec<&RawValue> {
    list.and_then(|list| serde_json::from_str(list.get()).ok()).unwrap_or_default()
}
