//! Warns about values in an endpoint write that take effect, but probably not the intended one. Each warning names the
//! remedy.

use std::collections::BTreeSet;

use onceward_core::webhooks::{AppRef, EventTypeView, ListPage, Name, OPERATIONAL_TYPES, WebhookQuery};
use onceward_http::{json::truncate_for_error, problem::Problem};
use serde_json::{Map, Value};
use tokio::time::Instant;

use crate::{Services, webhooks::request::run_query};

/// Returns warnings for the filter and the event types of an accepted write.
pub async fn warnings_for_write(
    services: &Services,
    owner: &AppRef,
    filter: Option<&str>,
    types: Option<&BTreeSet<Name>>,
    deadline: Instant,
) -> Vec<String> {
    let mut warnings = filter.map(filter_warnings).unwrap_or_default();
    if let Some(types) = types.filter(|_| *owner != AppRef::Operational) {
        // The endpoint is already stored, so a slow lookup of event types must not fail the call.
        let soon = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 4;
        warnings.extend(event_type_warnings(services, types, soon).await.unwrap_or_default());
    }
    warnings
}

/// Warns about members that a valid filter names but a payload is unlikely to have.
pub fn filter_warnings(filter: &str) -> Vec<String> {
    let dotted = filter_members(filter).into_iter().map(|(name, _)| name).filter(|name| name.contains('.'));
    let warn = |name: String| {
        format!("the filter takes {name:?} as one name; for a nested member, write {}", nested_filter(&name))
    };
    dotted.map(warn).collect()
}

/// Writes a path like `order.id` as a filter: `{"order": {"id": …}}`.
pub(super) fn nested_filter(path: &str) -> String {
    path.rsplit('.').fold("…".to_owned(), |inner, part| format!("{{{part:?}: {inner}}}"))
}

/// Returns the member names in a filter, cut for error messages, each with whether it is at the top level of the
/// payload.
pub(super) fn filter_members(filter: &str) -> BTreeSet<(String, bool)> {
    let mut members = BTreeSet::new();
    collect_filter_members(&serde_json::from_str(filter).unwrap_or_default(), true, &mut members);
    members
}

fn collect_filter_members(condition: &Value, is_at_top: bool, members: &mut BTreeSet<(String, bool)>) {
    for element in condition.as_array().into_iter().flatten() {
        collect_filter_members(element, is_at_top, members);
    }
    for (name, inner) in condition.as_object().into_iter().flat_map(Map::iter) {
        let is_operator = name.starts_with('$');
        members.extend((!is_operator).then(|| (truncate_for_error(name), is_at_top)));
        collect_filter_members(inner, is_at_top && is_operator, members);
    }
}

/// Returns whether this is an operational event type, or a group that has one.
pub(super) fn is_operational(name: &Name) -> bool {
    OPERATIONAL_TYPES.iter().any(|it| name.includes_type(it))
}

/// Warns about event types that no message of an application is likely to have. If the cluster has no event types
/// defined, unknown names get no warning.
async fn event_type_warnings(
    services: &Services,
    types: &BTreeSet<Name>,
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    let names = types.iter().cloned().collect();
    let first = WebhookQuery::EventTypes {
        cursor: None,
        backwards: false,
        descending: false,
        include_archived: true,
        limit: 1,
    };
    let (unknown, described): (Vec<Name>, ListPage<EventTypeView, Name>) = tokio::try_join!(
        run_query(services, WebhookQuery::UnknownEventTypes { names }, deadline),
        run_query(services, first, deadline)
    )?;
    let warn = |unknown: &Name| match (is_operational(unknown), unknown.as_str()) {
        (true, name) => Some(format!("the cluster sends {name:?} only to operational endpoints; create one of those")),
        (false, name) => (!described.items.is_empty())
            .then(|| format!("there is no event type {name:?}; correct its name, or create it")),
    };
    Ok(unknown.iter().filter_map(warn).collect())
}
