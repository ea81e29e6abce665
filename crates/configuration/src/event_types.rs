//! Compares the `event_types` section of a configuration. Pruning archives an event type, as the API's `DELETE` does.

use std::collections::BTreeMap;

use onceward_core::webhooks::{EventTypeSpec, EventTypeView, Name};
use onceward_http::{json::RawObject, problem::Problem};
use onceward_services::{Services, bounds::WEBHOOKS_BODY_BYTES_MAX, webhooks::event_type};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    fields::{FieldChange, changed_fields},
    report::{Change, DiffReport, Section, SectionEntries, check_size},
};

const SECTION: Section = Section::EventTypes;
pub const FIELDS: [&str; 7] =
    ["description", "archived", "deprecated", "schemas", "validatePayloads", "groupName", "featureFlag"];

pub async fn compare(
    report: &mut DiffReport,
    services: &Services,
    listed: SectionEntries<RawObject>,
    deadline: impl Fn() -> Instant,
) -> Result<(), Problem> {
    let by_name = |found: EventTypeView| Some((found.name.as_str().to_owned(), found.spec));
    let stored = BTreeMap::from_iter(event_type::collect_event_types(services, true, by_name, deadline).await?);
    for (name, _) in stored.iter().filter(|(name, spec)| !spec.archived && !listed.contains_key(*name)) {
        report.record_unlisted_deletion(Change::delete(SECTION, name));
    }
    report.check_capacity(SECTION, stored.len(), listed.keys().filter(|name| !stored.contains_key(*name)).count());
    for (name, entry) in listed {
        let (at, Some(entry)) = (SECTION.entry_path(&name), entry) else { continue };
        let entry = report.reject_unknown_fields(&at, &entry, &FIELDS);
        let Some(spec) = report.ok_or_record_errors(&at, parse_entry(&name, &entry))? else { continue };
        let fields = stored.get(&name).map(|stored| changed_event_type_fields(stored, &spec));
        let Some(change) = Change::create_or_update(SECTION, &name, fields) else { continue };
        report
            .ok_or_record_errors(&at, event_type::check_schemas(services, spec.schemas.as_deref(), spec.validates))?;
        report.writes.push(change);
        // Compiling a JSON Schema is slow, so let other tasks run between entries.
        tokio::task::yield_now().await;
    }
    Ok(())
}

fn parse_entry(name: &str, entry: &str) -> Result<EventTypeSpec, Problem> {
    Name::parse(name).map_err(|error| Problem::invalid(format!("the name {error}")))?;
    event_type::parse_put(check_size(entry, WEBHOOKS_BODY_BYTES_MAX)?)
}

fn changed_event_type_fields(before: &EventTypeSpec, after: &EventTypeSpec) -> Vec<FieldChange> {
    let mut fields = changed_fields(&comparable_settings(before), &comparable_settings(after));
    // The order of a schema's properties is visible to customers, so reordering them counts as a change.
    let schemas = |spec: &EventTypeSpec| spec.schemas.as_deref().and_then(onceward_yaml::compact);
    if fields.is_empty() && schemas(before) != schemas(after) {
        fields.push(FieldChange { field: "the order in schemas".to_owned(), before: None, after: None });
    }
    fields
}

fn comparable_settings(spec: &EventTypeSpec) -> Value {
    let schemas = spec.schemas.as_deref().map(|text| serde_json::from_str(text).unwrap_or_else(|_| Value::from(text)));
    json!({
        "description": spec.description,
        "archived": spec.archived,
        "deprecated": spec.deprecated,
        "schemas": schemas,
        "validatePayloads": spec.validates,
        "groupName": spec.group_name.as_ref().map(Name::as_str),
        "featureFlag": spec.feature_flag.as_ref().map(Name::as_str),
    })
}
