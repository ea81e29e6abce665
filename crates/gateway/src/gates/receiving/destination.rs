//! Where a stored event goes and which secrets sign it, however its gate was edited since it came.

use onceward_core::gates::{GateSpec, ReceiveSpec, RouteSpec};
use onceward_dispatch::{InboxEvent, Vault};
use onceward_shard::Gates;

use super::signer::Signer;
use crate::gates::routes::receive::inbox_of;

const NO_SECRET: &str = "no route of the gate has both the event's path and its secret; give that secret to the route \
                         for the path, with a successor if it was rotated";

pub(super) struct Destination<'g> {
    pub route: &'g RouteSpec,
    pub spec: &'g ReceiveSpec,
    pub signer: Signer,
    /// The numbers of the secrets that sign.
    pub secrets: Vec<usize>,
    pub target: String,
    /// Where to try it if the upstream doesn't know the path of `target`.
    pub other_target: Option<String>,
}

impl<'g> Destination<'g> {
    /// The error says why the event can't be sent.
    pub(super) fn of(
        event: &InboxEvent,
        (gate, inbox): (&'g GateSpec, &str),
        vault: &Vault,
        gates: &Gates,
    ) -> Result<Destination<'g>, String> {
        let ((path, query), then) = (event.request.path_and_query(), event.request.route.as_ref());
        let own_secrets =
            |signer: &Signer| then.map(|then| signer.fingerprints.signing_for(&then.verified_by)).unwrap_or_default();
        let has_secret = |spec| Signer::of(spec, vault, gates).is_ok_and(|signer| !own_secrets(&signer).is_empty());
        // The path may have gone to a route for something else, while the inbox has moved with its own.
        let is_heir = |(_, spec): &(&RouteSpec, &'g ReceiveSpec)| {
            spec.inbox.as_str() == inbox || then.is_none() || has_secret(spec)
        };
        let receiving_at = |path| {
            let route = gate.find("POST", path).ok()??.route;
            Some((route, route.receive.as_deref()?))
        };
        let at_path = receiving_at(path);
        let (heir, spec) = at_path
            .filter(is_heir)
            .or_else(|| gate.route_of_inbox(inbox))
            .ok_or_else(|| format!("no route of the gate has the inbox {inbox}, or the event's path and its secret"))?;
        let respelled = heir.path.respell(path, then.map(|then| &then.path));
        let before_edit = then.filter(|then| then.path != heir.path);

        // Only the route that has the target may sign for it.
        let (route, spec) = receiving_at(respelled.as_deref().unwrap_or(path)).unwrap_or((heir, spec));
        let signer = Signer::of(spec, vault, gates)?;
        let mut secrets = own_secrets(&signer);
        if secrets.is_empty() {
            // A secret that the route lacks may be another handler's, and not a rotated one.
            let has_one_handler = match then {
                Some(then) => {
                    // With `paths: exact`, another spelling no longer matches the event, and is a move.
                    let is_in_place = at_path.is_some() && heir.path.is_spelling_of(&then.path);
                    let known =
                        Vec::from_iter(then.secrets.iter().flat_map(|secret| signer.fingerprints.line(*secret)));
                    let looks_rotated = signer.fingerprints.present.iter().any(|secret| !known.contains(secret))
                        && !gate.receiving().any(|(_, spec)| has_secret(spec));
                    let has_only_moved = then.secrets.len() == 1
                        && respelled.is_some()
                        && (!then.path.has_wildcards() || heir.path.has_wildcards_of(&then.path));
                    (before_edit.is_none() || is_in_place && looks_rotated || has_only_moved)
                        && at_path.into_iter().chain([(route, spec)]).all(|(other, _)| other.path == heir.path)
                        && !then.verified_by.iter().any(|secret| spec.succession.split_off.contains(secret))
                }
                // Format 4 has not stored the route. It had no wildcard if the inbox is named after the event's path.
                None => at_path.is_some() || respelled.is_none() || inbox_of(path) == inbox,
            };
            if !has_one_handler {
                return Err(NO_SECRET.to_owned());
            }
            secrets = signer.fingerprints.substitutes(then, event.tries);
        }
        let respelled = respelled.map(|path| path + query);
        // After an edit of the path, the event follows. Otherwise the provider's spelling is first.
        let (target, other_target) = match respelled.filter(|target| *target != event.request.target) {
            Some(respelled) if before_edit.is_some() => (respelled, None),
            respelled => (event.request.target.clone(), respelled),
        };
        Ok(Destination { route, spec, signer, secrets, target, other_target })
    }
}
