//! Decides to which route and path a stored event is forwarded, and which secrets sign it, taking into account any
//! edits of its gate since it arrived.

use onceward_core::{
    gates::{GateSpec, ReceiveSpec, RouteSpec},
    webhooks::ReceivedRequest,
};
use onceward_services::Services;
use onceward_shard::GateTable;

use super::{
    inboxes::default_inbox_name,
    signer::{RouteSigner, SecretFingerprints},
};

const NO_SECRET: &str = "no route of the gate has both the event's path and its secret; give that secret to the route \
                         for the path, with a successor if it was rotated";

pub struct EventDestination<'g> {
    pub route: &'g RouteSpec,
    pub spec: &'g ReceiveSpec,
    pub signer: RouteSigner,
    /// The indexes of the route's secrets that sign the event.
    pub secrets: Vec<usize>,
    pub target: String,
    /// A fallback path and query, to try if the upstream doesn't know the path of `target`.
    pub fallback_target: Option<String>,
}

/// Returns whether a gate has a route and a secret for this event of an inbox.
pub fn is_deliverable(
    request: &ReceivedRequest,
    (gate, inbox): (&GateSpec, &str),
    services: &Services,
    gates: &GateTable,
) -> bool {
    EventDestination::resolve((request, false), (gate, inbox), services, gates).is_ok()
}

impl<'g> EventDestination<'g> {
    /// Resolves the destination of an event. The error says why it can't be sent.
    pub fn resolve(
        (request, predates_successors): (&ReceivedRequest, bool),
        (gate, inbox): (&'g GateSpec, &str),
        services: &Services,
        gates: &GateTable,
    ) -> Result<EventDestination<'g>, String> {
        let vault = &services.vault;
        let ((path, query), then) = (request.path_and_query(), request.route.as_ref());
        let own_secrets = |signer: &RouteSigner| {
            then.map(|then| signer.fingerprints.signing_indexes_for(&then.verified_by)).unwrap_or_default()
        };
        let has_secret = |spec: &ReceiveSpec| {
            RouteSigner::from_spec(spec, vault, gates).is_ok_and(|signer| !own_secrets(&signer).is_empty())
        };
        let respell = |route: &RouteSpec| route.path.rewrite_path(path, then.map(|then| &then.path));
        let of_inbox = gate.route_of_inbox(inbox);
        // The event's path may now belong to an unrelated route, while its own route has moved and kept the inbox.
        let has_moved = || of_inbox.is_some_and(|(route, spec)| has_secret(spec) && respell(route).is_some());
        let is_heir = |(route, spec): &(&RouteSpec, &'g ReceiveSpec)| {
            let Some(then) = then.filter(|_| spec.inbox.as_str() != inbox) else { return true };
            // A wider route with the same secret may have been shadowed by the event's own route.
            has_secret(spec) && (then.path.covers_ignoring_spelling(&route.path) || !has_moved())
        };
        let receiving_at = |path| {
            let route = gate.match_route("POST", path).ok()??.route;
            Some((route, route.receive.as_deref()?))
        };
        let at_path = receiving_at(path);
        let (heir, _) = at_path
            .filter(is_heir)
            .or(of_inbox)
            .ok_or_else(|| format!("no route of the gate has the inbox {inbox}, or the event's path and its secret"))?;
        let respelled = respell(heir);
        let before_edit = then.filter(|then| then.path != heir.path);

        // Only the route that has the target may sign for it.
        let (route, spec) = receiving_at(respelled.as_deref().unwrap_or(path)).ok_or(NO_SECRET)?;
        let signer = RouteSigner::from_spec(spec, vault, gates)?;
        let mut secrets = own_secrets(&signer);
        // Formats up to 5 have recorded no successors, so an edit that looks like a rotation counts as one.
        let SecretFingerprints { present, replaced, .. } = &signer.fingerprints;
        let looks_rotated = || match then {
            Some(then) => {
                let has_moved = respelled.is_some() && then.path.is_literal_or_has_same_wildcards(&heir.path);
                let mut routes = at_path.map(|(route, _)| route).into_iter().chain(respelled.as_ref().map(|_| route));
                predates_successors
                    && matches!((&then.secrets[..], &present[..]), ([only], [_]) if !replaced.contains(only))
                    && (then.path == heir.path || has_moved)
                    && routes.all(|route| route.path == heir.path)
            }
            // Format 4 stored neither the route nor the secret. If the inbox is named after the event's path, the route
            // had no wildcard.
            None => at_path.is_some() || default_inbox_name(path) == inbox,
        };
        if secrets.is_empty() && looks_rotated() {
            secrets = signer.fingerprints.signing_indexes_for(present);
        }
        if secrets.is_empty() {
            return Err(NO_SECRET.to_owned());
        }
        let respelled = respelled.map(|path| path + query);
        // If the route's path was edited, use the new path. Otherwise try the provider's spelling first.
        let (target, fallback_target) = match respelled.filter(|target| *target != request.target) {
            Some(respelled) if before_edit.is_some() => (respelled, None),
            respelled => (request.target.clone(), respelled),
        };
        Ok(EventDestination { route, spec, signer, secrets, target, fallback_target })
    }
}
