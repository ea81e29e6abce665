//! Refuses the values in an endpoint write that would have no effect.
//!
//! Only what differs from the stored endpoint is refused. So a caller can send back what it has read, and an endpoint
//! that has such a value can be edited in other ways.

use std::collections::{BTreeMap, BTreeSet};

use onceward_core::webhooks::{
    AppRef, DeliveryOrder, EndpointPatch, EndpointRef, EndpointSpec, EndpointView, Headers, Name, OPERATIONAL_TYPES,
    WebhookQuery,
};
use onceward_http::{
    json::{Validator, read_allowing_nulls, truncate_for_error},
    problem::{Problem, RequestPart},
};
use subtle::ConstantTimeEq;
use tokio::time::Instant;

use super::{
    EndpointBody,
    warnings::{filter_members, is_operational, nested_filter},
};
use crate::{
    Services,
    webhooks::{
        confidential::{decrypt_header, decrypt_signing_key},
        fields::{BodyKind, parse_headers},
        problems::invalid_field_problem,
        request::run_query,
        secret::parse_secret,
    },
};

pub(super) const POLLS: &str = "has no effect, because a polling endpoint sends no requests; remove it";
/// The top-level members of every operational event's payload. It has no others.
const OPERATIONAL_MEMBERS: [&str; 2] = ["type", "data"];
const OPERATIONAL_MEMBERS_HINT: &str = "an operational event has only type and data";

/// Checks a complete endpoint that is new, or that replaces `stored`.
pub async fn check_spec(
    services: &Services,
    owner: &AppRef,
    spec: &EndpointSpec,
    stored: Option<&EndpointSpec>,
    deadline: Instant,
) -> Result<(), Problem> {
    let mut validator = Validator::default();
    let mut refuse_if = |applies: bool, field: &str, why: &str| applies.then(|| validator.reject(field, why));
    if stored.map_or(spec.polled, |stored| stored.polled) {
        let schedule = &spec.retry_schedule_s;
        let has_new_rate = spec.rate_limit.is_some() && stored.is_none_or(|it| it.rate_limit != spec.rate_limit);
        let has_new_schedule = schedule.is_some() && stored.is_none_or(|it| it.retry_schedule_s != *schedule);
        refuse_if(!spec.url.is_empty(), "url", POLLS);
        refuse_if(has_new_rate, "throttleRate", POLLS);
        refuse_if(has_new_schedule, "retryScheduleSeconds", POLLS);
    }
    if *owner == AppRef::Operational {
        let no_channel = "would match nothing, because operational events have no channel; use eventTypes or a filter";
        let no_order = "must be \"best_effort\", because each shard sends its own operational events";
        refuse_if(spec.channels.is_some(), "channels", no_channel);
        refuse_if(spec.ordering != DeliveryOrder::BestEffort, "ordering", no_order);
        let before = stored.map(missing_members).unwrap_or_default();
        missing_members(spec).difference(&before).for_each(|(field, why)| validator.reject(*field, why));
    }
    validator.finish(Some(()))?;
    let is_new = |name: &&Name| !stored.and_then(|it| it.event_types.as_ref()).is_some_and(|it| it.contains(name));
    check_new_event_types(
        services,
        owner,
        spec.event_types.iter().flatten().filter(is_new).cloned().collect(),
        deadline,
    )
    .await
}

/// Checks the values that a patch sets.
pub(super) async fn check_patch(
    services: &Services,
    owner: &AppRef,
    patch: &EndpointPatch,
    stored: &EndpointSpec,
    deadline: Instant,
) -> Result<(), Problem> {
    let patch = patch.clone();
    let given = EndpointSpec {
        url: patch.url.unwrap_or_default(),
        rate_limit: patch.rate_limit.flatten(),
        event_types: patch.event_types.flatten(),
        channels: patch.channels.flatten(),
        ordering: patch.ordering.unwrap_or_default(),
        retry_schedule_s: patch.retry_schedule_s.flatten(),
        options: patch.options.apply_to(stored.options.clone()),
        ..stored.clone()
    };
    check_spec(services, owner, &given, Some(stored), deadline).await
}

/// Checks that the fields of a body which only a new endpoint takes have the values that `stored` has.
pub async fn check_creation_fields(
    services: &Services,
    owner: &AppRef,
    body: &[u8],
    stored: &EndpointView,
    deadline: Instant,
) -> Result<(), Problem> {
    let (mut validator, endpoint) = (Validator::default(), EndpointRef::Id(stored.id));
    let body: EndpointBody = read_allowing_nulls(body, &mut validator)?;
    let polling = validator.optional(body.polling, || "polling".to_owned(), "true or false");
    if polling.is_some_and(|polled| polled != stored.spec.polled) {
        validator.reject("polling", "can't be changed; create another endpoint");
    }
    if let Some(given) = BodyKind::Whole.parse_optional(body.secret, |it| parse_secret(&mut validator, it, "secret")) {
        let query = WebhookQuery::Secret { app: owner.clone(), endpoint: endpoint.clone() };
        let newest = decrypt_signing_key(services, &run_query(services, query, deadline).await?)?;
        if given.kind != newest.kind || !bool::from(given.key.ct_eq(&newest.key)) {
            validator.reject(
                "secret",
                "differs from the endpoint's; omit it, or change it at the endpoint's /secret/rotate",
            );
        }
    }
    if let Some(given) = BodyKind::Whole.parse_optional(body.headers, |it| parse_headers(&mut validator, it, "headers"))
    {
        let stored = stored_headers(services, owner, &endpoint, deadline).await?;
        if given.len() != stored.len() || !given.iter().all(|(name, value)| has_header(&stored, name, value)) {
            validator
                .reject("headers", "differ from the endpoint's; omit them, or change them at the endpoint's /headers");
        }
    }
    validator.finish(Some(()))
}

/// Refuses new or changed headers for a polling endpoint.
pub async fn check_headers(
    services: &Services,
    (owner, endpoint): (&AppRef, &EndpointRef),
    given: &BTreeMap<String, String>,
    deadline: Instant,
) -> Result<(), Problem> {
    if super::find(services, owner, endpoint, deadline).await?.is_none_or(|it| !it.spec.polled) {
        return Ok(());
    }
    let stored = stored_headers(services, owner, endpoint, deadline).await?;
    match given.iter().all(|(name, value)| has_header(&stored, name, value)) {
        true => Ok(()),
        false => Err(invalid_field_problem(RequestPart::Body, "headers", POLLS)),
    }
}

async fn stored_headers(
    services: &Services,
    owner: &AppRef,
    endpoint: &EndpointRef,
    deadline: Instant,
) -> Result<Vec<(String, String)>, Problem> {
    let query = WebhookQuery::Headers { app: owner.clone(), endpoint: endpoint.clone() };
    let sealed: Headers = run_query(services, query, deadline).await?;
    sealed.into_iter().map(|(name, value)| Ok((name, decrypt_header(services, &value)?))).collect()
}

fn has_header(headers: &[(String, String)], name: &str, value: &str) -> bool {
    headers.iter().any(|it| it.0.eq_ignore_ascii_case(name) && it.1.as_bytes().ct_eq(value.as_bytes()).into())
}

/// Returns a field and an error for each member that the filter or the template names, but no operational event has.
fn missing_members(spec: &EndpointSpec) -> BTreeSet<(&'static str, String)> {
    let is_missing = |name: &String| !OPERATIONAL_MEMBERS.contains(&name.as_str());
    let members = filter_members(spec.options.filter.as_deref().unwrap_or_default());
    let of_filter = members.into_iter().filter_map(|(name, is_at_top)| is_at_top.then_some(name));
    let of_filter = of_filter.filter(is_missing).map(|name| {
        let nested = nested_filter(&format!("data.{}", name.trim_start_matches("data.")));
        ("filter", format!("names {name:?}, but {OPERATIONAL_MEMBERS_HINT}; write {nested}"))
    });
    let template = spec.options.template.as_deref().unwrap_or_default();
    let names = template.split("{payload.").skip(1).filter_map(|rest| rest.split(['.', '}']).next());
    let of_template = names.map(|name| truncate_for_error(name.trim())).filter(is_missing).map(|name| {
        ("template", format!("names {{payload.{name}}}, but {OPERATIONAL_MEMBERS_HINT}; write {{payload.data.{name}}}"))
    });
    of_filter.chain(of_template).collect()
}

/// Refuses event types and groups that no message will have. Applications may publish types that aren't described,
/// so theirs are checked only with `webhooks.strict_event_types`.
async fn check_new_event_types(
    services: &Services,
    owner: &AppRef,
    names: Vec<Name>,
    deadline: Instant,
) -> Result<(), Problem> {
    let (unknown, hint): (Vec<Name>, _) = match owner {
        AppRef::Operational => (
            names.into_iter().filter(|name| !is_operational(name)).collect(),
            format!("; expected one of: {}", OPERATIONAL_TYPES.join(", ")),
        ),
        _ if names.is_empty() || !services.webhooks.strict_event_types => return Ok(()),
        _ => (run_query(services, WebhookQuery::UnknownEventTypes { names }, deadline).await?, String::new()),
    };
    if unknown.is_empty() {
        return Ok(());
    }
    let unknown = truncate_for_error(&Vec::from_iter(unknown.iter().map(Name::as_str)).join(", "));
    let message = format!("has event types that don't exist: {unknown}{hint}");
    Err(invalid_field_problem(RequestPart::Body, "eventTypes", message))
}
