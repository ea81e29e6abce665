//! The route table of Svix's API: each operation, the permission that it requires, and how it is audited.

use onceward_http::{
    Routes,
    audit::{
        AuditMode::{Change, Secret, Unaudited},
        AuditSection,
    },
    auth::AccessRequirement::{self, AnyToken, Customer, Open, Unbound},
    routes,
};
use onceward_services::{Services, bounds::WEBHOOKS_BODY_BYTES_MAX as BODY};
use onceward_settings::Permission::{Cluster, Publish, Webhooks};
use utoipa::{
    Modify,
    openapi::{
        RefOr,
        path::{Operation, PathItem},
    },
};

use super::{
    app, attempt, delivery, endpoint, endpoint_message, event_type, event_type_import, headers, health, job, message,
    message_batch, poller, portal_access, secret,
};
use crate::bounds::{MESSAGE_BATCH_BODY_BYTES_MAX, MESSAGE_BODY_BYTES_MAX};

/// The paths of the operational endpoints of the cluster.
const OPERATIONAL_ENDPOINTS: [&str; 5] = [
    "/api/v1/operational-webhook/endpoint",
    "/api/v1/operational-webhook/endpoint/{endpoint_id}",
    "/api/v1/operational-webhook/endpoint/{endpoint_id}/secret",
    "/api/v1/operational-webhook/endpoint/{endpoint_id}/secret/rotate",
    "/api/v1/operational-webhook/endpoint/{endpoint_id}/headers",
];

pub(crate) fn routes(state: &Services) -> Routes {
    let others = routes! { state;
        health::health => Open, Unaudited;
        health::ping => Open, Unaudited;

        app::list_apps => Unbound(Webhooks), Unaudited;
        app::create_app => Webhooks, Change(AuditSection::Services), BODY;
        app::get_app => Customer(Webhooks), Unaudited;
        app::put_app => Webhooks, Change(AuditSection::Services), BODY;
        app::patch_app => Webhooks, Change(AuditSection::Services), BODY;
        app::delete_app => Webhooks, Change(AuditSection::Services);
        portal_access::app_portal_access => Webhooks, Change(AuditSection::Services), BODY;
        portal_access::dashboard_access => Webhooks, Change(AuditSection::Services), BODY;
        portal_access::logout => AnyToken, Change(AuditSection::Tenants);

        message::list_messages => Customer(Publish), Unaudited;
        message::create_message => Publish, Unaudited, MESSAGE_BODY_BYTES_MAX;
        message_batch::create_message_batch => Publish, Unaudited, MESSAGE_BATCH_BODY_BYTES_MAX;
        message_batch::publish_messages => Publish, Unaudited, MESSAGE_BATCH_BODY_BYTES_MAX;
        message::get_message => Customer(Publish), Unaudited;
        message::expunge_message => Webhooks, Change(AuditSection::Services);
        delivery::list_deliveries => Customer(Publish), Unaudited;
        attempt::get_attempt => Customer(Publish), Unaudited;
        attempt::list_attempts_of_message => Customer(Publish), Unaudited;
        attempt::list_attempts_of_endpoint => Customer(Publish), Unaudited;
        attempt::expunge_attempt => Webhooks, Change(AuditSection::Services);
        attempt::resend => Customer(Webhooks), Change(AuditSection::Services);
        attempt::skip => Customer(Webhooks), Change(AuditSection::Services);
        endpoint_message::list_endpoint_messages => Customer(Publish), Unaudited;
        endpoint_message::get_stats => Customer(Publish), Unaudited;
        endpoint_message::send_example => Webhooks, Unaudited, MESSAGE_BODY_BYTES_MAX;

        job::recover => Customer(Webhooks), Change(AuditSection::Services), BODY;
        job::wake => Customer(Webhooks), Change(AuditSection::Services);
        job::replay_missing => Customer(Webhooks), Change(AuditSection::Services), BODY;
        job::bulk_replay => Customer(Webhooks), Change(AuditSection::Services), BODY;
        job::list_jobs => Unbound(Webhooks), Unaudited;
        job::get_job => Unbound(Webhooks), Unaudited;
        job::cancel_job => Unbound(Webhooks), Change(AuditSection::Services);
        job::resume_job => Unbound(Webhooks), Change(AuditSection::Services);

        poller::poll => Customer(Publish), Unaudited;
        poller::poll_as_consumer => Customer(Publish), Unaudited;
        poller::commit => Customer(Publish), Unaudited, BODY;
        poller::seek => Customer(Publish), Change(AuditSection::Services), BODY;

        event_type::list_event_types => Customer(Webhooks), Unaudited;
        event_type::create_event_type => Unbound(Webhooks), Change(AuditSection::Services), BODY;
        event_type::get_event_type => Customer(Webhooks), Unaudited;
        event_type::put_event_type => Unbound(Webhooks), Change(AuditSection::Services), BODY;
        event_type::patch_event_type => Unbound(Webhooks), Change(AuditSection::Services), BODY;
        event_type::delete_event_type => Unbound(Webhooks), Change(AuditSection::Services);
        event_type_import::import_openapi => Unbound(Webhooks), Change(AuditSection::Services), event_type_import::IMPORT_BODY_BYTES_MAX;
    };
    let of_apps = endpoint_routes(state, Customer(Webhooks), AuditSection::Services);
    let of_cluster = endpoint_routes(state, Unbound(Cluster), AuditSection::Cluster)
        .map_paths(|path| operational_path(path).expect("all paths are listed"));
    others.merge(of_apps).merge(of_cluster.with_openapi_modifier(&OperationalEndpointDocs))
}

/// Returns the routes for endpoints. They are mounted both for applications and for the cluster's operational
/// endpoints.
fn endpoint_routes(state: &Services, access: AccessRequirement, section: AuditSection) -> Routes {
    routes! { state;
        endpoint::list_endpoints => access, Unaudited;
        endpoint::create_endpoint => access, Change(section), BODY;
        endpoint::get_endpoint => access, Unaudited;
        endpoint::put_endpoint => access, Change(section), BODY;
        endpoint::patch_endpoint => access, Change(section), BODY;
        endpoint::delete_endpoint => access, Change(section);
        secret::get_secret => access, Secret(section);
        secret::rotate_secret => access, Change(section), BODY;
        headers::get_headers => access, Secret(section);
        headers::put_headers => access, Change(section), BODY;
        headers::patch_headers => access, Change(section), BODY;
    }
}

/// Maps the path of an application's endpoint to the corresponding path for operational endpoints, if there is one.
fn operational_path(path: &str) -> Option<&'static str> {
    let rest = path.strip_prefix("/api/v1/app/{app_id}/endpoint")?;
    OPERATIONAL_ENDPOINTS.into_iter().find(|path| path.strip_prefix(OPERATIONAL_ENDPOINTS[0]) == Some(rest))
}

/// Copies the OpenAPI descriptions of the endpoint operations to the paths of operational endpoints, which have no
/// application parameter.
struct OperationalEndpointDocs;

impl Modify for OperationalEndpointDocs {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let paths = &mut document.paths.paths;
        let repeated = paths.iter().filter_map(|(path, item)| Some((operational_path(path)?, item.clone())));
        for (path, mut item) in repeated.collect::<Vec<_>>() {
            path_operations(&mut item).into_iter().flatten().for_each(adapt_to_operational_endpoint);
            paths.insert(path.to_owned(), item);
        }
    }
}

fn adapt_to_operational_endpoint(operation: &mut Operation) {
    if let Some(id) = &mut operation.operation_id {
        *id = id.replacen("v1.endpoint.", "v1.operational-webhook.endpoint.", 1);
    }
    if let Some(parameters) = &mut operation.parameters {
        parameters.retain(|parameter| !matches!(parameter, RefOr::T(parameter) if parameter.name == "app_id"));
    }
}

fn path_operations(item: &mut PathItem) -> [Option<&mut Operation>; 5] {
    [&mut item.get, &mut item.put, &mut item.post, &mut item.patch, &mut item.delete].map(Option::as_mut)
}
