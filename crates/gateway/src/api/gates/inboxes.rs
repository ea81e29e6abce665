//! `GET /v1/gates/{gate}/inboxes`: lists the inboxes in which a gate stores the webhooks that it receives.

use std::{collections::BTreeMap, sync::Arc};

use axum::{Json, extract::State};
use onceward_core::webhooks::InboxView;
use onceward_gates::{
    Gateway,
    definition::{not_found, parse_gate_name},
    receiving::inboxes::list_stored_inboxes,
};
use onceward_http::{
    call::{Deadline, PathSegments},
    openapi::NoQuorumResponse,
    problem::Problem,
};
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
#[schema(as = Inboxes)]
pub struct InboxesBody {
    inboxes: Vec<InboxOut>,
}

#[derive(Default, Serialize, ToSchema)]
#[schema(as = Inbox)]
pub struct InboxOut {
    name: String,
    /// The path of its route. Null if no route has this inbox any more.
    path: Option<String>,
    /// Its events are the messages of this application in the webhook API. Null before the first event.
    app_id: Option<String>,
    /// This endpoint of the application represents the gate's upstream.
    endpoint_id: Option<String>,
    /// All events that it has ever stored.
    stored: u64,
    /// The events that wait for an attempt. From 1000 on, there may be more.
    waiting: u64,
}

/// Lists the inboxes of a gate by name.
///
/// An inbox stays when its route or its gate is deleted. Deleting its application removes its events and their ids.
#[utoipa::path(
    get, path = "/v1/gates/{gate}/inboxes", tag = "gates", params(("gate" = String, Path)),
    responses(
        (status = 200, description = "the inboxes", body = InboxesBody),
        (status = 404, description = "not_found: no such gate, and no inbox of one"),
        NoQuorumResponse,
    )
)]
pub async fn list_inboxes(
    State(gateway): State<Arc<Gateway>>,
    Deadline(deadline): Deadline,
    PathSegments(gate): PathSegments<String>,
) -> Result<Json<InboxesBody>, Problem> {
    let name = parse_gate_name(&gate)?;
    let found = gateway.services.node.list_gates(deadline).await?.into_iter().find(|gate| gate.name == name);
    let mut all = BTreeMap::<String, InboxOut>::new();
    for (route, spec) in found.iter().flat_map(|gate| gate.spec.receiving_routes()) {
        all.entry(spec.inbox.to_string()).or_default().path = Some(route.path.to_string());
    }
    for InboxView { inbox, endpoint, stored, waiting } in list_stored_inboxes(&gateway.services, name, deadline).await?
    {
        let out = all.entry(inbox.gate_and_inbox_names().1.to_owned()).or_default();
        (out.app_id, out.endpoint_id) = (Some(endpoint.app.to_string()), Some(endpoint.endpoint.to_string()));
        (out.stored, out.waiting) = (stored, waiting);
    }
    if found.is_none() && all.is_empty() {
        return Err(not_found(&gate));
    }
    Ok(Json(InboxesBody { inboxes: all.into_iter().map(|(name, out)| InboxOut { name, ..out }).collect() }))
}
