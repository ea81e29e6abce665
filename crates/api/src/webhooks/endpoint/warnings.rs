//! Warns about fields in an endpoint write that have no effect, or probably not the intended one. They aren't rejected,
//! because existing programs send them. Each warning names the field and the remedy.

use std::collections::BTreeSet;

use onceward_core::webhooks::{AppRef, EndpointSpec, EventTypeView, ListPage, Name, OPERATIONAL_TYPES, WebhookQuery};
use onceward_http::{
    json::{Field, Validator, read_object, truncate_for_error},
    problem::Problem,
};
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::EndpointBody;
use crate::{App, webhooks::request::run_query};

/// Fields that only responses have. They get no warning, because a program may send back what it has read.
const READ_ONLY: [&str; 4] = ["id", "createdAt", "updatedAt", "warnings"];
/// The top-level members of every operational event's payload. It has no others.
const OPERATIONAL_MEMBERS: [&str; 2] = ["type", "data"];
const OPERATIONAL_MEMBERS_HINT: &str = "an operational event has only type and data";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WriteKind {
    Post,
    PutOfNew,
    /// `PUT` or `PATCH` of an endpoint that exists.
    Change,
}

/// Returns warnings for an accepted write, by comparing its body with the resulting endpoint.
pub async fn warnings_for_write(
    app: &App,
    owner: &AppRef,
    (write, body): (WriteKind, &[u8]),
    spec: &EndpointSpec,
    deadline: Instant,
) -> Vec<String> {
    let (mut validator, is_operational) = (Validator::default(), *owner == AppRef::Operational);
    let Ok(body) = read_object::<EndpointBody>(body, &mut validator) else { return Vec::new() };
    let mut warnings = ignored_field_warnings(&body, write, spec, is_operational);
    if let Field::Given(filter) = &body.filter {
        warnings.extend(filter_warnings(filter.text(), is_operational));
    }
    if let (Field::Given(template), true) = (&body.template, is_operational) {
        warnings.extend(operational_template_warnings(template.get()));
    }
    if let Some(types) =
        spec.event_types.as_ref().filter(|_| is_given(&body.event_types) || is_given(&body.filter_types))
    {
        // The endpoint is already stored, so a slow lookup of event types must not fail the call.
        let soon = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 4;
        warnings.extend(event_type_warnings(app, types, is_operational, soon).await.unwrap_or_default());
    }
    let unknown = validator.finish(Some(())).err().into_iter().flat_map(|problem| problem.errors);
    let unknown = unknown.filter(|error| !READ_ONLY.contains(&error.field.as_str()));
    warnings.extend(unknown.map(|error| format!("{:?} is ignored, because it {}", error.field, error.message)));
    warnings
}

fn is_given<T>(field: &Field<T>) -> bool {
    matches!(field, Field::Given(_))
}

/// Warns about fields that this kind of write, or this kind of endpoint, ignores.
fn ignored_field_warnings(
    body: &EndpointBody,
    write: WriteKind,
    spec: &EndpointSpec,
    is_operational: bool,
) -> Vec<String> {
    const POLLS: &str = "a polling endpoint sends no requests; remove it, or create an endpoint without polling";
    let has_url = matches!(&body.url, Field::Given(url) if !url.is_empty());
    let has_headers = matches!(&body.headers, Field::Given(headers) if headers.count > 0);
    let has_order = matches!(&body.ordering, Field::Given(ordering) if ordering != "best_effort");
    let switches = matches!(body.polling, Field::Given(polls) if polls != spec.polled);
    let all = [
        ("polling", switches, "only a new endpoint can choose it; create another endpoint"),
        ("url", spec.polled && has_url, POLLS),
        ("headers", spec.polled && has_headers, POLLS),
        ("throttleRate", spec.polled && (is_given(&body.throttle_rate) || is_given(&body.rate_limit)), POLLS),
        ("retryScheduleSeconds", spec.polled && is_given(&body.retry_schedule), POLLS),
        (
            "headers",
            !spec.polled && has_headers && write != WriteKind::Post,
            "only POST takes them; send them to the endpoint's /headers",
        ),
        (
            "secret",
            is_given(&body.secret) && write == WriteKind::Change,
            "the endpoint exists; change it at the endpoint's /secret/rotate",
        ),
        (
            "channels",
            is_operational && is_given(&body.channels),
            "operational events have no channel; use eventTypes or a filter",
        ),
        ("ordering", is_operational && has_order, "each shard sends its own operational events; remove it"),
    ];
    all.into_iter()
        .filter(|(_, applies, _)| *applies)
        .map(|(field, _, why)| format!("{field} is ignored, because {why}"))
        .collect()
}

/// Warns about members that a valid filter names but a payload is unlikely to have.
pub fn filter_warnings(filter: &str, is_operational: bool) -> Vec<String> {
    let (filter, mut members) = (serde_json::from_str(filter).unwrap_or_default(), BTreeSet::new());
    collect_filter_members(&filter, true, &mut members);
    let warn = |(name, is_at_top): (&str, bool)| {
        let name = truncate_for_error(name);
        if name.contains('.') {
            let nested = name.rsplit('.').fold("…".to_owned(), |inner, part| format!("{{{part:?}: {inner}}}"));
            return Some(format!("the filter takes {name:?} as one name; for a nested member, write {nested}"));
        }
        (is_operational && is_at_top && !OPERATIONAL_MEMBERS.contains(&name.as_str())).then(|| {
            format!("the filter names {name:?}, but {OPERATIONAL_MEMBERS_HINT}; write {{\"data\": {{{name:?}: …}}}}")
        })
    };
    members.into_iter().filter_map(warn).collect()
}

/// Collects the member names in a filter condition, each with whether it is at the top level of the payload.
fn collect_filter_members<'f>(condition: &'f Value, is_at_top: bool, members: &mut BTreeSet<(&'f str, bool)>) {
    for element in condition.as_array().into_iter().flatten() {
        collect_filter_members(element, is_at_top, members);
    }
    for (name, inner) in condition.as_object().into_iter().flat_map(Map::iter) {
        let is_operator = name.starts_with('$');
        members.extend((!is_operator).then_some((name.as_str(), is_at_top)));
        collect_filter_members(inner, is_at_top && is_operator, members);
    }
}

fn operational_template_warnings(template: &str) -> Vec<String> {
    let names = template.split("{payload.").skip(1).filter_map(|rest| rest.split(['.', '}']).next()).map(str::trim);
    let missing = BTreeSet::from_iter(names.filter(|name| !OPERATIONAL_MEMBERS.contains(name)).map(truncate_for_error));
    let warn = |name| {
        format!("the template names {{payload.{name}}}, but {OPERATIONAL_MEMBERS_HINT}; write {{payload.data.{name}}}")
    };
    missing.into_iter().map(warn).collect()
}

/// Warns about event types that no message is likely to have. If the cluster has no event types defined, unknown names
/// get no warning.
async fn event_type_warnings(
    app: &App,
    types: &BTreeSet<Name>,
    is_operational: bool,
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    if is_operational {
        let unknown = types.iter().map(Name::as_str).filter(|name| !OPERATIONAL_TYPES.contains(name));
        let warn =
            |name| format!("there is no operational event {name:?}; expected one of: {}", OPERATIONAL_TYPES.join(", "));
        return Ok(unknown.map(warn).collect());
    }
    let names = types.iter().cloned().collect();
    let first = WebhookQuery::EventTypes {
        cursor: None,
        backwards: false,
        descending: false,
        include_archived: true,
        limit: 1,
    };
    let (unknown, described): (Vec<Name>, ListPage<EventTypeView, Name>) = tokio::try_join!(
        run_query(app, WebhookQuery::UnknownEventTypes { names }, deadline),
        run_query(app, first, deadline)
    )?;
    let warn = |name: &str| match OPERATIONAL_TYPES.contains(&name) {
        true => Some(format!("the cluster sends {name:?} only to operational endpoints; create one of those")),
        false => (!described.items.is_empty())
            .then(|| format!("there is no event type {name:?}; correct its name, or create it")),
    };
    Ok(unknown.iter().map(Name::as_str).filter_map(warn).collect())
}
