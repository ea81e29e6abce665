//! Finds the waiting events that an edit or a deletion of their gate would leave without a route or a secret.
//!
//! The code that forwards events is asked about each one, with the gate before and after the edit. An event that can't
//! be read counts as stranded, unless the edit leaves the route of its inbox unharmed.

use std::collections::BTreeMap;

use onceward_core::{
    gates::{GateName, GateSpec, PathPattern, ReceiveSpec, RouteSpec},
    webhooks::{InboxView, ReceivedRequest},
};
use onceward_http::problem::Problem;
use tokio::time::Instant;

use super::waiting_events;
use crate::{
    Gateway,
    definition::secret_masker,
    receiving::{destination::is_deliverable, inboxes::list_stored_inboxes, signer::SecretFingerprints},
};

const EDIT_REMEDY: &str = "Wait for their delivery, or keep their secret and a route with their inbox. To rotate a \
                           secret at any time, list the old and the new one, name them in successors, and remove the \
                           old one in a second write. The successor then signs the old secret's events, so never name \
                           a live secret for a test secret. If you force the write, only the events that lose their \
                           route or their secret fail";

/// Returns a hazard for each inbox of a gate in which events wait.
pub async fn of_deletion(
    gateway: &Gateway,
    name: &GateName,
    gate: &GateSpec,
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    if gate.receiving_routes().next().is_none() {
        return Ok(Vec::new());
    }
    let describe = |InboxView { inbox, endpoint, .. }: &InboxView| {
        format!(
            "events wait in the inbox {}. Wait for their delivery, or send DELETE /api/v1/app/{}. That discards the \
             inbox with all its events",
            inbox.gate_and_inbox_names().1,
            endpoint.app
        )
    };
    let inboxes = list_stored_inboxes(&gateway.services, name.clone(), deadline).await?;
    Ok(inboxes.iter().filter(|inbox| inbox.waiting > 0).map(describe).collect())
}

/// Returns a hazard for each inbox with a waiting event that `before` delivers, and `after` may not.
pub async fn of_edit(
    gateway: &Gateway,
    name: &GateName,
    (before, after): (&GateSpec, &GateSpec),
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    Ok(hazards_by_inbox(gateway, name, (before, after), deadline).await?.into_values().collect())
}

/// Makes each route whose events a forced write strands forget the secrets that it has replaced. Otherwise new events
/// would queue behind the stranded ones, and the provider's resends of those would count as duplicates.
pub async fn unlink_replaced_secrets(
    gateway: &Gateway,
    name: &GateName,
    (before, after): (&GateSpec, &mut GateSpec),
    deadline: Instant,
) -> Result<(), Problem> {
    if after.receiving_routes().all(|(_, spec)| spec.succession.replaced.is_empty()) {
        return Ok(());
    }
    let stranded = hazards_by_inbox(gateway, name, (before, after), deadline).await?;
    for spec in after.routes.iter_mut().filter_map(|route| route.receive.as_deref_mut()) {
        if stranded.contains_key(spec.inbox.as_str()) {
            spec.succession.retired.retain(|(secret, _)| !spec.succession.replaced.contains(secret));
            spec.succession.replaced.clear();
        }
    }
    Ok(())
}

async fn hazards_by_inbox(
    gateway: &Gateway,
    name: &GateName,
    (before, after): (&GateSpec, &GateSpec),
    deadline: Instant,
) -> Result<BTreeMap<String, String>, Problem> {
    let services = &gateway.services;
    let Some(gates) = services.node.local_gates() else { return Ok(BTreeMap::new()) };
    let secrets_of =
        |spec: &ReceiveSpec| SecretFingerprints::from_spec(spec, &services.vault, secret_masker(Some(&gates)).0?);
    // A harmless edit needs no data shard, and succeeds however many events wait.
    let harmed = harmed_inboxes(before, after, secrets_of);
    let mut hazards = BTreeMap::new();
    if harmed.is_empty() {
        return Ok(hazards);
    }
    for view in list_stored_inboxes(services, name.clone(), deadline).await?.iter().filter(|view| view.waiting > 0) {
        let inbox = view.inbox.gate_and_inbox_names().1;
        let waiting = waiting_events::read(services, view.endpoint, deadline).await?;
        let is_stranded = |event: &ReceivedRequest| {
            let is_delivered_by = |gate| is_deliverable(event, (gate, inbox), services, &gates);
            !is_delivered_by(after) && is_delivered_by(before)
        };
        let fate = match waiting.events.iter().find(|(_, event)| is_stranded(event)) {
            Some((id, _)) => format!("that would lose their route or their secret, such as {id}"),
            None if waiting.is_complete => continue,
            None if before.route_of_inbox(inbox).is_some() && !harmed.contains(&inbox) => continue,
            None => "that are too many or too old to check, and may lose their route or their secret".to_owned(),
        };
        hazards.insert(inbox.to_owned(), format!("events wait in the inbox {inbox} {fate}. {EDIT_REMEDY}"));
    }
    Ok(hazards)
}

/// Returns the inboxes whose route doesn't keep its requests and its inbox, or can't sign for all the secrets that it
/// could sign for.
fn harmed_inboxes<'g>(
    before: &'g GateSpec,
    after: &GateSpec,
    secrets_of: impl Fn(&ReceiveSpec) -> Option<SecretFingerprints>,
) -> Vec<&'g str> {
    let rivals = |gate: &GateSpec, route: &RouteSpec| {
        let earlier = gate.routes.iter().take_while(|other| !std::ptr::eq(*other, route));
        let rivals = earlier.filter(|other| may_overlap(&other.path, &route.path));
        Vec::from_iter(rivals.map(|other| (other.path.clone(), other.methods.clone(), other.exempt)))
    };
    let is_unharmed = |route: &RouteSpec, spec: &ReceiveSpec| {
        let Some((kept, kept_spec)) = after.route_of_inbox(spec.inbox.as_str()) else { return false };
        let keeps_secrets =
            secrets_of(spec).is_none_or(|old| secrets_of(kept_spec).is_some_and(|new| new.covers(&old)));
        (before.paths, &route.path) == (after.paths, &kept.path)
            && rivals(before, route) == rivals(after, kept)
            && keeps_secrets
    };
    let harmed = before.receiving_routes().filter(|(route, spec)| !is_unharmed(route, spec));
    harmed.map(|(_, spec)| spec.inbox.as_str()).collect()
}

/// Returns whether a path may match both patterns, in any spelling.
fn may_overlap(one: &PathPattern, other: &PathPattern) -> bool {
    let [mut one, mut other] = [one, other].map(|path| path.as_str().split('/').filter(|segment| !segment.is_empty()));
    let is_literal = |segment: &str| segment.is_ascii() && !segment.contains(['{', '*', '%']);
    loop {
        match (one.next(), other.next()) {
            (Some("**"), _) | (_, Some("**")) | (None, None) => return true,
            (Some(a), Some(b)) if !is_literal(a) || !is_literal(b) || a.eq_ignore_ascii_case(b) => {}
            _ => return false,
        }
    }
}

#[test]
fn patterns_overlap_unless_a_literal_segment_or_their_length_differs() {
    for (one, other, overlaps) in [
        ("/h/t/", "/H/t", true),
        ("/h/{name}", "/*/t", true),
        ("/h/**", "/h", true),
        ("/h/{name}", "/h", false),
        ("/h/**", "/v/t", false),
    ] {
        let [one, other] = [one, other].map(|text| PathPattern::parse(text).unwrap());
        assert_eq!([may_overlap(&one, &other), may_overlap(&other, &one)], [overlaps; 2], "{one} {other}");
    }
}
