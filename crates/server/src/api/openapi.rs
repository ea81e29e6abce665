//! The OpenAPI 3.1 document. It is made from the annotations of the handlers and from what all operations have in
//! common.

use std::{borrow::Cow, sync::OnceLock};

use bytes::Bytes;
use utoipa::{
    Modify, OpenApi, PartialSchema, ToSchema,
    openapi::{
        Content, Header, Ref, RefOr, Response, Schema,
        path::{Operation, PathItem},
        security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme},
    },
};

use super::{
    self as api, cluster, envoy, gates, health, idempotency, limits, policies,
    problem::ProblemMembers,
    webhooks::{self, HttpErrorBody, is_webhooks},
};
use crate::{auth::Access, settings::Right};

#[derive(OpenApi)]
#[openapi(
    info(title = "Onceward", description = "Rate limits, idempotency keys and webhooks on a cluster of equal nodes."),
    paths(
        health::livez,
        health::readyz,
        health::metrics,
        health::openapi,
        cluster::cluster,
        cluster::replace_node,
        policies::list_policies,
        policies::get_policy,
        policies::put_policy,
        policies::delete_policy,
        gates::list_gates,
        gates::get_gate,
        gates::put_gate,
        gates::delete_gate,
        gates::explain::explain,
        gates::auth::auth,
        envoy::list_domains,
        envoy::get_domain,
        envoy::put_domain,
        envoy::delete_domain,
        limits::check::check,
        limits::refund::refund,
        limits::reset::reset,
        idempotency::begin::begin,
        idempotency::complete::complete,
        idempotency::abandon::abandon,
        idempotency::extend::extend,
        idempotency::settle::settle,
        idempotency::list::list_keys,
        idempotency::read::read_key,
        idempotency::delete::delete_key,
        webhooks::health::health,
        webhooks::health::ping,
        webhooks::app::list_apps,
        webhooks::app::create_app,
        webhooks::app::get_app,
        webhooks::app::put_app,
        webhooks::app::patch_app,
        webhooks::app::delete_app,
        webhooks::endpoint::list_endpoints,
        webhooks::endpoint::create_endpoint,
        webhooks::endpoint::get_endpoint,
        webhooks::endpoint::put_endpoint,
        webhooks::endpoint::patch_endpoint,
        webhooks::endpoint::delete_endpoint,
        webhooks::secret::get_secret,
        webhooks::secret::rotate_secret,
        webhooks::headers::get_headers,
        webhooks::headers::put_headers,
        webhooks::headers::patch_headers,
        webhooks::endpoint_message::list_endpoint_messages,
        webhooks::endpoint_message::get_stats,
        webhooks::endpoint_message::send_example,
        webhooks::portal_access::app_portal_access,
        webhooks::portal_access::dashboard_access,
        webhooks::portal_access::logout,
        webhooks::job::recover,
        webhooks::job::replay_missing,
        webhooks::job::bulk_replay,
        webhooks::job::list_jobs,
        webhooks::job::get_job,
        webhooks::job::cancel_job,
        webhooks::job::resume_job,
        webhooks::message::list_messages,
        webhooks::message::create_message,
        webhooks::message::get_message,
        webhooks::message::expunge_message,
        webhooks::delivery::list_deliveries,
        webhooks::attempt::get_attempt,
        webhooks::attempt::expunge_attempt,
        webhooks::attempt::resend,
        webhooks::attempt::skip,
        webhooks::poller::poll,
        webhooks::poller::poll_as_consumer,
        webhooks::poller::commit,
        webhooks::poller::seek,
        webhooks::attempt::list_attempts_of_message,
        webhooks::attempt::list_attempts_of_endpoint,
        webhooks::event_type::list_event_types,
        webhooks::event_type::create_event_type,
        webhooks::event_type::get_event_type,
        webhooks::event_type::put_event_type,
        webhooks::event_type::patch_event_type,
        webhooks::event_type::delete_event_type,
        webhooks::event_type_import::import_openapi,
    ),
    modifiers(&BearerToken, &Patches, &OperationalEndpoints, &RateLimitHeaders)
)]
struct Document;

/// Declares the bearer token as the way to authenticate.
struct BearerToken;

impl Modify for BearerToken {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let components = document.components.get_or_insert_default();
        components.add_security_scheme("token", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    }
}

/// Describes the body of a PATCH like that of the PUT, with no field required.
struct Patches;

impl Modify for Patches {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let components = document.components.get_or_insert_default();
        let patches = document.paths.paths.values_mut().filter_map(|item| item.patch.as_mut());
        for body in patches.filter_map(|operation| operation.request_body.as_mut()) {
            let RefOr::T(body) = body else { continue };
            for content in body.content.values_mut() {
                let RefOr::T(Content { schema: Some(RefOr::Ref(schema)), .. }) = content else { continue };
                let Some(name) = schema.ref_location.strip_prefix(SCHEMAS) else { continue };
                let Some(RefOr::T(Schema::Object(whole))) = components.schemas.get(name) else { continue };
                let patch = format!("{}Patch", name.strip_suffix("In").unwrap_or(name));
                let mut part = whole.clone();
                part.required.clear();
                *schema = Ref::from_schema_name(&patch);
                components.schemas.insert(patch, Schema::Object(part).into());
            }
        }
    }
}

const SCHEMAS: &str = "#/components/schemas/";

/// Repeats the operations on endpoints for the operational ones of the cluster, whose paths name no application.
struct OperationalEndpoints;

impl Modify for OperationalEndpoints {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        const OF_APP: &str = "/api/v1/app/{app_id}/endpoint";
        let paths = &mut document.paths.paths;
        let of_apps =
            paths.iter().filter_map(|(path, item)| Some((path.strip_prefix(OF_APP)?.to_owned(), item.clone())));
        for (rest, mut item) in of_apps.collect::<Vec<_>>() {
            let path = format!("/api/v1/operational-webhook/endpoint{rest}");
            if api::OPERATIONAL_ENDPOINTS.contains(&path.as_str()) {
                operations(&mut item).into_iter().flatten().for_each(of_cluster);
                paths.insert(path, item);
            }
        }
    }
}

fn of_cluster(operation: &mut Operation) {
    if let Some(id) = &mut operation.operation_id {
        *id = id.replacen("v1.endpoint.", "v1.operational-webhook.endpoint.", 1);
    }
    if let Some(parameters) = &mut operation.parameters {
        parameters.retain(|parameter| !matches!(parameter, RefOr::T(parameter) if parameter.name == "app_id"));
    }
}

fn operations(item: &mut PathItem) -> [Option<&mut Operation>; 5] {
    [&mut item.get, &mut item.put, &mut item.post, &mut item.patch, &mut item.delete].map(Option::as_mut)
}

/// Adds to each operation who may call it, and the answers that all operations have in common.
struct InCommon<'a>(&'a [api::Operation]);

impl Modify for InCommon<'_> {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        for api::Operation { method, path, access, .. } in self.0 {
            let errors = if is_webhooks(path) { Errors::OF_WEBHOOKS } else { Errors::PROBLEMS };
            let item = document.paths.paths.get_mut(*path).expect("every path is described");
            let operation = match *method {
                "GET" => &mut item.get,
                "PUT" => &mut item.put,
                "POST" => &mut item.post,
                "PATCH" => &mut item.patch,
                _ => &mut item.delete,
            };
            complete(operation.as_mut().expect("every operation is described"), *access, errors);
        }
    }
}

/// Errors that are answered before the handler runs.
const WITH_TOKEN: [(&str, &str); 4] = [
    ("400", "invalid_request"),
    ("401", "unauthorized: the token is missing or wrong"),
    ("429", "rate_limited: too many wrong tokens from this address"),
    ("503", "unavailable: too many requests are in flight"),
];
const WITH_BODY: [(&str, &str); 3] = [
    ("408", "invalid_request: the body did not arrive in time"),
    ("413", "too_large: nothing was done"),
    ("415", "invalid_request: the body is not application/json, or it is compressed"),
];

/// Why a node without tokens may answer 403.
const WEB_PAGES: &str = "the node has no tokens, and a web page may have sent the request";

/// Adds which tokens may call an operation. The right goes where OpenAPI lists roles, and into the description of the
/// 403.
fn state_access(operation: &mut Operation, access: Access, errors: Errors) {
    let (right, lacks) = match access {
        Access::Open => return operation.security = Some(vec![SecurityRequirement::default()]),
        Access::AnyToken => (None, String::new()),
        Access::Right(right) | Access::Customer(right) => {
            (Some(right), format!("the token lacks the right `{}`, or ", right.as_str()))
        }
        Access::Unbound(right) => {
            (Some(right), format!("the token lacks the right `{}` or is bound to an account, or ", right.as_str()))
        }
    };
    operation.security = Some(vec![SecurityRequirement::new("token", right.map(Right::as_str))]);
    let forbidden = error(&format!("forbidden: {lacks}{WEB_PAGES}"), errors);
    operation.responses.responses.insert("403".to_owned(), forbidden.into());
}

/// The format of error answers.
#[derive(Clone, Copy)]
struct Errors {
    media: &'static str,
    schema: fn() -> Cow<'static, str>,
}

impl Errors {
    const PROBLEMS: Errors = Errors { media: "application/problem+json", schema: ProblemMembers::name };
    const OF_WEBHOOKS: Errors = Errors { media: "application/json", schema: HttpErrorBody::name };
}

fn complete(operation: &mut Operation, access: Access, errors: Errors) {
    state_access(operation, access, errors);
    let with_token = if access == Access::Open { &[] } else { &WITH_TOKEN[..] };
    let with_body = if operation.request_body.is_some() { &WITH_BODY[..] } else { &[] };
    let responses = &mut operation.responses.responses;
    for (status, description) in with_token.iter().chain(with_body) {
        responses.entry((*status).to_owned()).or_insert_with(|| error(description, errors).into());
    }
    for (status, response) in responses {
        let RefOr::T(response) = response else { continue };
        if status.starts_with(['4', '5'])
            && let Some(content) = response.content.shift_remove("application/json")
        {
            response.content.insert(errors.media.to_owned(), content);
        }
        describe(response, "X-Request-Id", String::schema(), "the id of the request: the caller's, or a new one");
        if matches!(status.as_str(), "429" | "503") {
            describe(
                response,
                "Retry-After",
                u64::schema(),
                "seconds, rounded up, at least 1; absent if waiting doesn't help",
            );
        }
    }
}

fn error(description: &str, errors: Errors) -> Response {
    let mut response = Response::new(description);
    let schema = Ref::from_schema_name((errors.schema)());
    response.content.insert("application/json".to_owned(), Content::new(Some(schema)).into());
    response
}

fn describe(response: &mut Response, name: &str, schema: RefOr<utoipa::openapi::Schema>, description: &str) {
    let mut header = Header::new(schema);
    header.description = Some(description.to_owned());
    response.headers.insert(name.to_owned(), header.into());
}

/// Adds the headers of answers that have the results of a check.
struct RateLimitHeaders;

impl Modify for RateLimitHeaders {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let check = document.paths.paths.get_mut("/v1/limits/check").and_then(|item| item.post.as_mut());
        let responses = &mut check.expect("the document describes checks").responses.responses;
        for status in ["200", "429", "503"] {
            let Some(RefOr::T(response)) = responses.get_mut(status) else { continue };
            for (name, description) in limits::headers::NUMBERS {
                describe(response, name, u64::schema(), description);
            }
            for (name, description) in limits::headers::STRUCTURED {
                describe(response, name, String::schema(), description);
            }
        }
    }
}

/// The document as JSON. It is made only once, as every app has the same operations.
pub fn document(operations: &[api::Operation]) -> Bytes {
    static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
    let make = || {
        let mut document = Document::openapi();
        InCommon(operations).modify(&mut document);
        document.to_json().expect("an OpenAPI document is JSON").into()
    };
    DOCUMENT.get_or_init(make).clone()
}
