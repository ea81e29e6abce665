//! Decides to which route and path a stored event is forwarded, and which secrets sign it, taking into account any
//! edits of its gate since it arrived.

use onceward_core::gates::{GateSpec, ReceiveSpec, RouteSpec};
use onceward_dispatch::{InboxEvent, Vault};
use onceward_shard::GateTable;

use super::{
    format5::UnrecordedEdit,
    signer::{RouteSigner, rotate_by_attempt},
};

const NO_SECRET: &str = "no route of the gate has both the event's path and its secret; give that secret to the route \
                         for the path, with a successor if it was rotated";

pub(super) struct EventDestination<'g> {
    pub route: &'g RouteSpec,
    pub spec: &'g ReceiveSpec,
    pub signer: RouteSigner<'g>,
    /// The indexes of the route's secrets that sign the event.
    pub secrets: Vec<usize>,
    pub target: String,
    /// A fallback path and query, to try if the upstream doesn't know the path of `target`.
    pub fallback_target: Option<String>,
}

impl<'g> EventDestination<'g> {
    /// Resolves the destination of `event`. The error says why it can't be sent.
    pub(super) fn resolve(
        event: &InboxEvent,
        (gate, inbox): (&'g GateSpec, &str),
        vault: &Vault,
        gates: &GateTable,
    ) -> Result<EventDestination<'g>, String> {
        let ((path, query), then) = (event.request.path_and_query(), event.request.route.as_ref());
        let own_secrets = |signer: &RouteSigner| {
            then.map(|then| signer.fingerprints.signing_indexes_for(&then.verified_by)).unwrap_or_default()
        };
        let has_secret =
            |spec| RouteSigner::from_spec(spec, vault, gates).is_ok_and(|signer| !own_secrets(&signer).is_empty());
        let can_sign = |spec| {
            let substitutes =
                || RouteSigner::from_spec(spec, vault, gates).ok()?.fingerprints.substitute_indexes(then?);
            has_secret(spec) || substitutes().is_some_and(|all| !all.is_empty())
        };
        let respell = |route: &RouteSpec| route.path.rewrite_path(path, then.map(|then| &then.path));
        let of_inbox = gate.route_of_inbox(inbox);
        // The event's path may now belong to an unrelated route, while its own route has moved and kept the inbox.
        let has_moved = || of_inbox.is_some_and(|(route, spec)| can_sign(spec) && respell(route).is_some());
        let is_secret_in_use = || gate.receiving_routes().any(|(_, spec)| has_secret(spec));
        let is_heir = |(route, spec): &(&RouteSpec, &'g ReceiveSpec)| {
            let Some(then) = then.filter(|_| spec.inbox.as_str() != inbox) else { return true };
            // A wider route with the same secret may have been shadowed by the event's own route.
            let is_within = then.path.covers_ignoring_spelling(&route.path);
            match has_secret(spec) {
                true => is_within || !has_moved(),
                false => can_sign(spec) && !has_moved() && (is_within || !is_secret_in_use()),
            }
        };
        let receiving_at = |path| {
            let route = gate.match_route("POST", path).ok()??.route;
            Some((route, route.receive.as_deref()?))
        };
        let at_path = receiving_at(path);
        let (heir, spec) = at_path
            .filter(is_heir)
            .or(of_inbox)
            .ok_or_else(|| format!("no route of the gate has the inbox {inbox}, or the event's path and its secret"))?;
        let respelled = respell(heir);
        let before_edit = then.filter(|then| then.path != heir.path);

        // Only the route that has the target may sign for it.
        let at_target = receiving_at(respelled.as_deref().unwrap_or(path));
        let (route, spec) = at_target.unwrap_or((heir, spec));
        let signer = RouteSigner::from_spec(spec, vault, gates)?;
        let mut secrets = own_secrets(&signer);
        if secrets.is_empty() {
            let substitutes = match then.and_then(|then| signer.fingerprints.substitute_indexes(then)) {
                Some(substitutes) if at_target.is_some() || respelled.is_some() => substitutes,
                Some(_) => Vec::new(),
                None => UnrecordedEdit {
                    heir,
                    at_path: at_path.map(|(route, _)| route),
                    at_target: respelled.is_some().then_some(route),
                    is_secret_elsewhere: gate.receiving_routes().any(|(_, spec)| can_sign(spec)),
                }
                .guess_signing_secrets(&event.request, inbox, &signer.fingerprints),
            };
            secrets = rotate_by_attempt(substitutes, event.tries);
        }
        if secrets.is_empty() {
            return Err(NO_SECRET.to_owned());
        }
        let respelled = respelled.map(|path| path + query);
        // If the route's path was edited, use the new path. Otherwise try the provider's spelling first.
        let (target, fallback_target) = match respelled.filter(|target| *target != event.request.target) {
            Some(respelled) if before_edit.is_some() => (respelled, None),
            respelled => (event.request.target.clone(), respelled),
        };
        Ok(EventDestination { route, spec, signer, secrets, target, fallback_target })
    }
}
