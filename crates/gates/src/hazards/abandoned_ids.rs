//! Finds the writes after which a provider's retry would go to another inbox than the one with its event's id, and so
//! reach the upstream a second time.

use axum::http::HeaderMap;
use onceward_core::{
    format::Capability,
    gates::{GateSpec, ReceiveSpec, RouteSpec},
    system::Gate,
    webhooks::{AppRef, InboxView, ListPage, MessageFilter, MessageView, PageRequest, WebhookQuery},
};
use onceward_http::problem::Problem;
use onceward_schemes::{scheme::SigningScheme, token::TokenLocation};
use onceward_services::webhooks::request::run_query;
use serde_json::Value;
use tokio::time::Instant;

use crate::{
    Gateway,
    definition::WrittenGate,
    receiving::{inboxes::list_stored_inboxes, signer::decrypt_secret},
};

/// Returns a hazard for each route that may get the retries of the events in another inbox.
///
/// A new route may continue any inbox that has no route, or one whose route has its secret. Only the writer knows, and
/// says so by naming an inbox. A route that takes over the path and the secret of a removed one certainly does.
pub async fn of_write(
    gateway: &Gateway,
    before: Option<&GateSpec>,
    WrittenGate { gate, paths_without_inbox }: &WrittenGate,
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    let stored_route = |inbox: &str| before?.route_of_inbox(inbox);
    let is_undecided = |route: &RouteSpec, spec: &ReceiveSpec| {
        paths_without_inbox.contains(&route.path) && stored_route(spec.inbox.as_str()).is_none()
    };
    let hazard = |(route, spec): (&RouteSpec, &ReceiveSpec), inbox: &str| {
        let (path, old, is_kept) = (&route.path, stored_route(inbox), gate.spec.route_of_inbox(inbox).is_some());
        let of_secret = old.filter(|(_, old)| shares_secret(gateway, old, spec)).map(|(old, _)| &old.path);
        let own = &spec.inbox;
        let remedy = match (is_undecided(route, spec), is_kept) {
            (true, true) => format!(
                "To receive at both paths, set receive.inbox to \"{own}\": an event that is sent to both then arrives \
                 twice. To keep the ids, change the path of the route {} instead, which stops receiving there at once",
                of_secret?
            ),
            (true, false) if old.is_none_or(|(_, old)| old.signed_by == spec.signed_by) => format!(
                "To keep those ids, set receive.inbox to \"{inbox}\". A route has one inbox and an inbox one route, so \
                 a merge or a split loses some. To begin without them, set it to \"{own}\""
            ),
            (false, false) if path.covers(of_secret?) => {
                "Only a route with that inbox does, so a merge must be forced".to_owned()
            }
            _ => return None,
        };
        Some(format!("the route {path} would not recognize duplicates of the events in the inbox {inbox}. {remedy}"))
    };
    let mut hazards = Vec::new();
    // Most writes need no data shard.
    if !gate.spec.receiving_routes().any(|(route, spec)| is_undecided(route, spec))
        && before
            .into_iter()
            .flat_map(GateSpec::receiving_routes)
            .all(|(_, it)| gate.spec.route_of_inbox(it.inbox.as_str()).is_some())
    {
        return Ok(hazards);
    }
    for view in list_stored_inboxes(&gateway.services, gate.name.clone(), deadline).await? {
        let inbox = view.inbox.gate_and_inbox_names().1;
        let others = gate.spec.receiving_routes().filter(|(_, spec)| spec.inbox.as_str() != inbox);
        let found = Vec::from_iter(others.filter_map(|route| Some((route.1, hazard(route, inbox)?))));
        if !found.is_empty()
            && let Some(event) = newest_event(gateway, &view, deadline).await?
        {
            hazards.extend(
                found.into_iter().filter(|(spec, _)| may_accept(gateway, spec, &event)).map(|(_, hazard)| hazard),
            );
        }
    }
    Ok(hazards)
}

/// Returns a hazard for each inbox of a deleted gate whose secret goes to a created one, as when a gate is renamed.
pub async fn of_renaming(
    gateway: &Gateway,
    (deleted, created): (&Gate, &Gate),
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    let has_moved =
        |old: &ReceiveSpec| created.spec.receiving_routes().any(|(_, new)| shares_secret(gateway, old, new));
    let moved = Vec::from_iter(deleted.spec.receiving_routes().map(|(_, spec)| spec).filter(|spec| has_moved(spec)));
    let mut hazards = Vec::new();
    if moved.is_empty() {
        return Ok(hazards);
    }
    for view in list_stored_inboxes(&gateway.services, deleted.name.clone(), deadline).await? {
        let inbox = view.inbox.gate_and_inbox_names().1;
        if moved.iter().any(|spec| spec.inbox.as_str() == inbox)
            && newest_event(gateway, &view, deadline).await?.is_some()
        {
            hazards.push(format!(
                "it would not recognize duplicates of the events in the inbox {}, because an inbox stays with the name \
                 of its gate. Keep that name",
                view.inbox
            ));
        }
    }
    Ok(hazards)
}

fn shares_secret(gateway: &Gateway, one: &ReceiveSpec, other: &ReceiveSpec) -> bool {
    let [one_secrets, other_secrets] = [one, other].map(|spec| {
        Vec::from_iter(spec.secrets.iter().flat_map(|secret| decrypt_secret(&gateway.services.vault, secret)))
    });
    one.signed_by == other.signed_by && one_secrets.iter().any(|secret| other_secrets.contains(secret))
}

/// Returns false if a stored event lacks the header of a route's signature or token, and so comes from another provider.
fn may_accept(gateway: &Gateway, spec: &ReceiveSpec, event: &MessageView) -> bool {
    let request = event.payload.as_ref().and_then(|payload| serde_json::from_slice::<Value>(payload).ok());
    let (Some(request), Ok(scheme)) = (request, SigningScheme::resolve(&spec.signed_by)) else { return true };
    let names = match &scheme.token {
        Some(TokenLocation::Header(name)) => std::slice::from_ref(name),
        _ => &scheme.signature_header,
    };
    !gateway.services.node.format().supports(Capability::NamesOfSignatures)
        || names.is_empty()
        || scheme.signs_in_body(&HeaderMap::new())
        || names.iter().any(|name| request["headers"].get(name.as_str()).is_some())
}

/// Returns the newest event of an inbox that hasn't expired. An id expires with its event.
async fn newest_event(gateway: &Gateway, inbox: &InboxView, deadline: Instant) -> Result<Option<MessageView>, Problem> {
    let query = WebhookQuery::Messages {
        app: AppRef::Id(inbox.endpoint.app),
        filter: MessageFilter::default(),
        with_payload: true,
        page: PageRequest { cursor: None, backwards: false, descending: true, limit: 1 },
    };
    let newest: ListPage<MessageView> = run_query(&gateway.services, query, deadline).await?;
    Ok(newest.items.into_iter().next())
}
