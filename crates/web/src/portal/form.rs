//! Converts between the portal's forms and the API's request bodies.

use std::collections::{BTreeMap, BTreeSet};

use onceward_core::{
    limits::FieldError,
    webhooks::{EndpointOptions, EndpointView, Preset},
};
use onceward_http::problem::Problem;
use onceward_services::{
    now_ms,
    webhooks::{endpoint, fields::HEADERS_ALLOWED, headers},
};
use serde_json::{json, value::RawValue};

use crate::page::{Form, text::without_digit_groups};

const HOUR_MS: u64 = 3_600_000;

impl Form {
    /// Builds the form for editing an endpoint.
    pub fn from_endpoint(endpoint: &EndpointView) -> Form {
        let field = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let types = endpoint.spec.event_types.iter().flatten().map(|name| field("eventTypes", name.as_str()));
        let texts = [
            field("url", &endpoint.spec.url),
            field("description", &endpoint.spec.description),
            field("ordering", endpoint::ordering_name(endpoint.spec.ordering)),
            field("throttleRate", &endpoint.spec.rate_limit.map(|rate| rate.to_string()).unwrap_or_default()),
            field("polling", if endpoint.spec.polled { "true" } else { "" }),
        ];
        let EndpointOptions { filter, template, preset, oauth, .. } = &endpoint.spec.options;
        let options = [
            field("filter", filter.as_deref().unwrap_or_default()),
            field("template", template.as_deref().unwrap_or_default()),
            field("preset", preset.map_or("", Preset::name)),
        ];
        let client = oauth.iter().flat_map(|it| {
            [
                field("oauth.tokenUrl", &it.token_url),
                field("oauth.clientId", &it.client_id),
                field("oauth.clientAuth", if it.authenticates_in_body { "body" } else { "basic" }),
                field("oauth.scopes", &it.scopes.join(" ")),
                field("oauth.audience", it.audience.as_deref().unwrap_or_default()),
                field("oauth.resource", it.resource.as_deref().unwrap_or_default()),
            ]
        });
        Form(texts.into_iter().chain(types).chain(options).chain(client).collect())
    }

    /// Returns whether this is a polled endpoint, which has no URL.
    pub fn is_polled_endpoint(&self) -> bool {
        self.first_value("polling") == "true"
    }

    /// Returns the event types that are checked or typed.
    pub fn event_types(&self) -> impl Iterator<Item = &str> {
        let typed = self.first_value("otherEventTypes").split(|it: char| it == ',' || it.is_whitespace());
        self.values("eventTypes").chain(typed.filter(|name| !name.is_empty()))
    }

    pub fn has_event_type(&self, name: &str) -> bool {
        self.values("eventTypes").any(|chosen| chosen == name)
    }

    /// Returns the API request body for the endpoint that the form describes. Fields that the user hasn't changed are
    /// left out.
    pub fn endpoint_body(&self) -> Result<Vec<u8>, Problem> {
        let original = self.original().map(|it| it.json_fields()).unwrap_or_default();
        to_json_object(self.json_fields().into_iter().filter(|(name, json)| original.get(name) != Some(json)))
    }

    /// Returns an API request body with only the fields that a preview needs.
    pub fn preview_body(&self) -> Result<Vec<u8>, Problem> {
        to_json_object(
            self.json_fields()
                .into_iter()
                .filter(|(name, _)| ["eventTypes", "filter", "template", "preset"].contains(name)),
        )
    }

    /// Returns the JSON text of each field. If no event type is chosen, the endpoint gets all of them.
    fn json_fields(&self) -> BTreeMap<&'static str, String> {
        let types = Some(BTreeSet::from_iter(self.event_types())).filter(|types| !types.is_empty());
        // Normalize as browsers do, which drop the line endings in an input and replace NUL.
        let text =
            |name: &str| self.first_value(name).replace(['\r', '\n'], "").replace('\0', "\u{FFFD}").trim().to_owned();
        let optional = |name: &str| Some(text(name)).filter(|text| !text.is_empty());
        let mut fields = vec![("description", json!(text("description"))), ("eventTypes", json!(types))];
        fields.extend((!self.is_polled_endpoint()).then(|| ("url", json!(text("url")))));
        fields.extend(optional("ordering").map(|ordering| ("ordering", json!(ordering))));
        // Anything that isn't a number stays a string, so that the API's validation reports the field.
        let rate = optional("throttleRate")
            .map(|text| without_digit_groups(&text).parse::<u64>().map_or(json!(text), |rate| json!(rate)));
        // The form of a polling endpoint lacks some of these options, so include each only if it is present.
        fields.extend(self.has("throttleRate").then(|| ("throttleRate", json!(rate))));
        fields.extend(self.has("preset").then(|| ("preset", json!(optional("preset")))));
        let client = optional("oauth.tokenUrl").or(optional("oauth.clientId")).map(|_| {
            json!({
                "tokenUrl": optional("oauth.tokenUrl"),
                "clientId": optional("oauth.clientId"),
                "clientSecret": optional("oauth.clientSecret"),
                "clientAuth": optional("oauth.clientAuth"),
                "scopes": Vec::from_iter(self.first_value("oauth.scopes").split_whitespace()),
                "audience": optional("oauth.audience"),
                "resource": optional("oauth.resource"),
            })
        });
        fields.extend(self.has("preset").then(|| ("oauth", json!(client))));
        let typed = ["filter", "template"].into_iter().filter(|name| self.has(name)).map(|name| {
            let json = self.first_value(name).trim().replace('\r', "");
            (name, if json.is_empty() { "null".to_owned() } else { json })
        });
        fields.into_iter().map(|(name, value)| (name, value.to_string())).chain(typed).collect()
    }

    /// Returns the wall-clock time that lies as many hours back as the form's field `hours` says, unless that is empty.
    pub fn since_wall_ms(&self) -> Option<u64> {
        let hours = self.first_value("hours").parse::<u64>().ok()?;
        Some(now_ms().saturating_sub(hours.saturating_mul(HOUR_MS)))
    }
}

/// Validates the form of a header. A header without a value is removed.
pub fn header_patch(name: &str, value: Option<&str>) -> Result<BTreeMap<String, Option<String>>, Problem> {
    let parse = |value| headers::parse_patch(json!({ "headers": { name: value } }).to_string().as_bytes());
    parse(None).map_err(|problem| in_words_of_header_form(problem, "Name"))?;
    parse(value).map_err(|problem| in_words_of_header_form(problem, "Value"))
}

/// Rewords an error of the API about the JSON field `headers`, so that it speaks of `subject` instead.
pub fn in_words_of_header_form(problem: Problem, subject: &str) -> Problem {
    match problem.errors.first() {
        None => problem,
        Some(error) if error.message.starts_with(HEADERS_ALLOWED) => {
            Problem::invalid(format!("the endpoint's headers {}", error.message))
        }
        Some(error) => Problem::invalid(format!(
            "{subject} {}",
            error.message.replace("is not a header's name:", "must consist of")
        )),
    }
}

/// Joins members into a JSON object. Their texts stay as they were typed, so that numbers keep their digits.
fn to_json_object(members: impl Iterator<Item = (&'static str, String)>) -> Result<Vec<u8>, Problem> {
    let checked = members.map(|(name, json)| {
        let fault = |error| FieldError { field: name.to_owned(), message: format!("must be JSON: {error}") };
        Ok((name, RawValue::from_string(json).map_err(|error| Problem::invalid_fields(vec![fault(error)]))?))
    });
    Ok(serde_json::to_vec(&checked.collect::<Result<BTreeMap<_, _>, Problem>>()?).expect("it is JSON"))
}
