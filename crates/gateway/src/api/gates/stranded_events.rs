//! Finds the inboxes whose waiting events an edit or a deletion of their gate would leave without a route or a secret.
//!
//! An inbox may have millions of events, so none is read. Instead, the code that forwards events is asked about a
//! sample event for each secret and each kind of path that the stored routes accept.

use bytes::Bytes;
use onceward_core::{
    gates::{GateName, GateSpec, PathPattern, RouteSpec},
    webhooks::{InboxView, ReceivedRequest, RouteAtArrival},
};
use onceward_http::problem::Problem;
use tokio::time::Instant;

use super::{inboxes::list_stored_inboxes, secret_masker};
use crate::{
    Gateway,
    proxy::receiving::{SecretFingerprints, is_deliverable},
};

/// The value of a wildcard in a sample path. It stands for those that no route names.
const ANY_SEGMENT: &str = "~any~";

/// Returns a hazard for each inbox whose waiting events may be stranded. `after` is `None` for a deletion.
pub async fn hazards(
    gateway: &Gateway,
    gate: &GateName,
    before: &GateSpec,
    after: Option<&GateSpec>,
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    let api = &gateway.api;
    let Some(gates) = api.service.local_gates() else { return Ok(Vec::new()) };
    let samples = sample_events(before, after, |route| {
        SecretFingerprints::from_spec(route.receive.as_deref()?, &api.vault, secret_masker(Some(&gates)).0?)
    });
    // After a split or a merge, a route also gets the events of a wider route's inbox, or of one without a route.
    let may_have = |inbox: &str, route: &RouteSpec| {
        before.route_of_inbox(inbox).is_none_or(|(own, _)| own.path.covers_ignoring_spelling(&route.path))
    };
    let strands = |inbox: &str| {
        let mut own = samples.iter().filter(|(route, _)| may_have(inbox, route));
        own.any(|(_, event)| {
            let is_delivered_by = |gate| is_deliverable(event, (gate, inbox), api, &gates);
            !after.is_some_and(is_delivered_by) && is_delivered_by(before)
        })
    };
    // A harmless edit must not need the data shards. The empty name stands for any inbox without a route.
    if !before.receiving_routes().map(|(_, spec)| spec.inbox.as_str()).chain([""]).any(strands) {
        return Ok(Vec::new());
    }
    let remedy = match after {
        Some(_) => "Wait for their delivery, or keep their route and give each secret that you remove a successor",
        None => "Wait for their delivery",
    };
    let describe = |InboxView { inbox, endpoint, waiting, .. }: &InboxView| {
        let (name, app) = (inbox.gate_and_inbox_names().1, endpoint.app);
        (*waiting > 0 && strands(name)).then(|| {
            format!(
                "events wait in the inbox {name}, and may fail for lack of their route or secret. {remedy}. To \
                 discard the inbox with all its events, send DELETE /api/v1/app/{app}"
            )
        })
    };
    Ok(list_stored_inboxes(api, gate.clone(), deadline).await?.iter().filter_map(describe).collect())
}

/// Returns events that the routes of `before` may have received, each with its route.
fn sample_events<'g>(
    before: &'g GateSpec,
    after: Option<&GateSpec>,
    secrets_of: impl Fn(&RouteSpec) -> Option<SecretFingerprints>,
) -> Vec<(&'g RouteSpec, ReceivedRequest)> {
    let mut samples = Vec::new();
    for (route, _) in before.receiving_routes() {
        let others = after.into_iter().flat_map(|gate| &gate.routes).chain([route]);
        let mut paths = Vec::from_iter(others.map(|other| sample_path(&route.path, &other.path)));
        paths.sort_unstable();
        paths.dedup();
        paths.retain(|path| matches!(before.match_route("POST", path), Ok(Some(it)) if it.route.path == route.path));
        let secrets = secrets_of(route).map(|it| it.present).unwrap_or_default();
        for (target, secret) in paths.iter().flat_map(|path| secrets.iter().map(move |secret| (path.clone(), *secret)))
        {
            let then = RouteAtArrival { path: route.path.clone(), secrets: secrets.clone(), verified_by: vec![secret] };
            samples
                .push((route, ReceivedRequest { target, headers: Vec::new(), body: Bytes::new(), route: Some(then) }));
        }
    }
    samples
}

/// Returns a path of `pattern`, whose wildcards have the segments of `other` where those are literal.
fn sample_path(pattern: &PathPattern, other: &PathPattern) -> String {
    let is_wildcard = |segment: &str| segment.starts_with(['{', '*']);
    let literal = |segment| if is_wildcard(segment) { ANY_SEGMENT } else { segment };
    let mut others = other.as_str().split('/').map(literal);
    let mut segments = Vec::new();
    for own in pattern.as_str().split('/') {
        let other = others.next().filter(|other| !other.is_empty()).unwrap_or(ANY_SEGMENT);
        segments.push(if is_wildcard(own) { other } else { own });
        if own == "**" {
            segments.extend(others.by_ref());
        }
    }
    segments.join("/")
}

#[test]
fn sample_path_takes_the_literal_segments_of_the_other_pattern() {
    for (pattern, other, path) in [
        ("/h/t/", "/v/x", "/h/t/"),
        ("/h/{name}", "/v/t", "/h/t"),
        ("/h/*/x", "/h/", "/h/~any~/x"),
        ("/h/**", "/h/{name}/t", "/h/~any~/t"),
    ] {
        let [pattern, other] = [pattern, other].map(|text| PathPattern::parse(text).unwrap());
        assert_eq!(sample_path(&pattern, &other), path);
    }
}
