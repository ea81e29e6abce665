//! The forms of the portal.

use std::{
    collections::BTreeSet,
    time::{SystemTime, UNIX_EPOCH},
};

use onceward_api::webhooks::endpoint;
use onceward_core::webhooks::EndpointView;
use serde_json::{Map, Value, json};

use crate::page::Form;

const HOUR_MS: u64 = 3_600_000;
/// As far back as `recover` in the API.
const HOURS_MAX: u64 = 14 * 24;

impl Form {
    /// The form for changing an endpoint.
    pub fn of(endpoint: &EndpointView) -> Form {
        let field = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let types = endpoint.spec.event_types.iter().flatten().map(|name| field("eventTypes", name.as_str()));
        let texts = [
            field("url", &endpoint.spec.url),
            field("description", &endpoint.spec.description),
            field("ordering", endpoint::name_of(endpoint.spec.ordering)),
            field("polling", if endpoint.spec.polled { "true" } else { "" }),
        ];
        Form(texts.into_iter().chain(types).collect())
    }

    /// Whether the receiver reads its messages, so that there is no address.
    pub fn polls(&self) -> bool {
        self.one("polling") == "true"
    }

    pub fn has_type(&self, name: &str) -> bool {
        self.all("eventTypes").any(|chosen| chosen == name)
    }

    /// The endpoint that the form describes, as the API takes it. It lacks the fields that are still as they were shown.
    pub fn endpoint(&self) -> Vec<u8> {
        let (mut fields, original) = (self.fields(), self.original().map(|it| it.fields()).unwrap_or_default());
        fields.retain(|name, value| original.get(name) != Some(value));
        Value::from(fields).to_string().into_bytes()
    }

    /// Without a chosen event type, the endpoint gets all.
    fn fields(&self) -> Map<String, Value> {
        let types = Some(BTreeSet::from_iter(self.all("eventTypes"))).filter(|types| !types.is_empty());
        // Browsers drop the line ends in an input, and replace NUL.
        let text = |name: &str| json!(self.one(name).replace(['\r', '\n'], "").replace('\0', "\u{FFFD}").trim());
        let mut fields = vec![("description", text("description")), ("eventTypes", json!(types))];
        fields.extend((!self.polls()).then(|| ("url", text("url"))));
        fields.extend((!self.one("ordering").is_empty()).then(|| ("ordering", text("ordering"))));
        fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// `hours` ago, in display time.
    pub fn since_wall_ms(&self) -> u64 {
        let hours = self.one("hours").parse::<u64>().unwrap_or(HOURS_MAX).min(HOURS_MAX);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        now.saturating_sub(hours * HOUR_MS)
    }
}
