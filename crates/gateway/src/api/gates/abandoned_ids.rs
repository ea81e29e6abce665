//! Finds the routes that would start an empty inbox while the ids of their earlier events may lie in another one. A
//! provider's retry of such an event would reach the upstream a second time.
//!
//! Only the writer knows whether the route continues that inbox, and says so by naming one.

use onceward_api::webhooks::request::run_query;
use onceward_core::{
    gates::{GateSpec, RouteSpec},
    webhooks::{AppRef, InboxView, ListPage, MessageFilter, MessageView, PageRequest, WebhookQuery},
};
use onceward_http::problem::Problem;
use tokio::time::Instant;

use super::{WrittenGate, inboxes::list_stored_inboxes};
use crate::Gateway;

/// Returns a hazard for each new route that names no inbox, if an inbox with events has no route, or has had some of
/// the new route's requests.
pub async fn of_write(
    gateway: &Gateway,
    before: Option<&GateSpec>,
    WrittenGate { gate, paths_without_inbox }: &WrittenGate,
    deadline: Instant,
) -> Result<Vec<String>, Problem> {
    let stored_route = |inbox: &str| Some(before?.route_of_inbox(inbox)?.0);
    let new_routes = Vec::from_iter(gate.spec.receiving_routes().filter(|(route, spec)| {
        paths_without_inbox.contains(&route.path) && stored_route(spec.inbox.as_str()).is_none()
    }));
    let mut hazards = Vec::new();
    if new_routes.is_empty() {
        return Ok(hazards);
    }
    for view in list_stored_inboxes(&gateway.api, gate.name.clone(), deadline).await? {
        let inbox = view.inbox.gate_and_inbox_names().1;
        let has_route = gate.spec.route_of_inbox(inbox).is_some();
        let may_have_ids = |route: &RouteSpec| {
            !has_route || stored_route(inbox).is_some_and(|stored| route.path.is_strict_subset_of(&stored.path))
        };
        if !new_routes.iter().any(|(route, _)| may_have_ids(route)) || !has_events(gateway, &view, deadline).await? {
            continue;
        }
        hazards.extend(new_routes.iter().filter(|(route, _)| may_have_ids(route)).map(|(route, spec)| {
            let (path, own) = (&route.path, &spec.inbox);
            let to_keep = match has_route {
                true => "leave its requests to the route that has them".to_owned(),
                false => format!("set its receive.inbox to \"{inbox}\""),
            };
            format!(
                "the route {path} would not recognize duplicates of the events in the inbox {inbox}. If some of them \
                 are its own, {to_keep}. Otherwise set its receive.inbox to \"{own}\""
            )
        }));
    }
    Ok(hazards)
}

/// Returns whether an inbox has an event that hasn't expired. An id expires with its event.
async fn has_events(gateway: &Gateway, inbox: &InboxView, deadline: Instant) -> Result<bool, Problem> {
    let query = WebhookQuery::Messages {
        app: AppRef::Id(inbox.endpoint.app),
        filter: MessageFilter::default(),
        with_payload: false,
        page: PageRequest { cursor: None, backwards: false, descending: true, limit: 1 },
    };
    let newest: ListPage<MessageView> = run_query(&gateway.api, query, deadline).await?;
    Ok(!newest.items.is_empty())
}
