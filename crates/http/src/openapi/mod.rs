//! The OpenAPI 3.1 document. It is generated from the handlers' annotations, and completed with what all operations
//! share.

mod examples;
mod generators;

use std::{
    borrow::Cow,
    sync::{Arc, LazyLock, OnceLock},
};

use axum::{
    extract::State,
    http::{HeaderValue, header},
    response::IntoResponse,
};
use bytes::Bytes;
use onceward_settings::Permission;
use serde_json::{Value, json};
use utoipa::{
    IntoResponses, Modify, OpenApi, PartialSchema, ToSchema,
    openapi::{
        Content, Header, Ref, RefOr, Response, Schema,
        path::Operation,
        security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme},
    },
};

use crate::{
    Routes,
    audit::AuditMode,
    auth::AccessRequirement,
    problem::ProblemMembers,
    routes,
    svix::{HttpErrorBody, ValidationErrorBody, is_webhooks_path},
};

/// The error responses that many operations have. The document gives each the body that fits the operation's path.
#[derive(IntoResponses)]
#[response(status = 503, description = "unavailable: the change was not applied")]
pub struct NotAppliedResponse;

#[derive(IntoResponses)]
#[response(status = 503, description = "unavailable: no quorum to read from")]
pub struct NoQuorumResponse;

#[derive(IntoResponses)]
#[response(
    status = 504,
    description = "outcome_unknown: the change may or may not have been applied; retrying is safe"
)]
pub struct SafeToRepeat;

#[derive(OpenApi)]
#[openapi(
    info(title = "Onceward", description = "Rate limits, idempotency keys and webhooks on a cluster of equal nodes."),
    servers((url = "/", description = "any node")),
    tags(
        (name = "limits", description = "Check a limit, reserve a cost, and read what a key has used."),
        (name = "policies", description = "Rate limits, quotas and slots."),
        (name = "idempotency", description = "Do the work of a key once, and replay its outcome."),
        (name = "webhooks", description = "Applications, endpoints and messages, with the API of Svix."),
        (name = "gates", description = "Reverse proxies in front of your APIs."),
        (name = "envoy", description = "The rate limit service for Envoy."),
        (name = "configuration", description = "Compare files with the cluster."),
        (name = "cluster", description = "Nodes, upgrades and backups."),
        (name = "node", description = "The health and the metrics of one node."),
    ),
    components(schemas(ProblemMembers, HttpErrorBody, ValidationErrorBody)),
    modifiers(&BearerAuthModifier)
)]
struct Document;

/// The OpenAPI document as JSON, generated on the first request for it.
type CachedDocument = Arc<OnceLock<LazyLock<Bytes, Box<dyn FnOnce() -> Bytes + Send>>>>;

/// Adds `/openapi.json`, which describes the routes and itself.
pub(crate) fn with_openapi_route(routes: Routes) -> Routes {
    let cached = CachedDocument::default();
    let routes = routes.merge(routes! { cached; openapi => AccessRequirement::AnyToken, AuditMode::Unaudited; });
    let descriptions: Vec<_> = routes.routes.iter().map(|route| route.description).collect();
    let (operations, modifiers): (Vec<_>, _) = (routes.operations().collect(), routes.modifiers.clone());
    let make = move || {
        let mut document = Document::openapi();
        descriptions.into_iter().for_each(|description| document.merge(description.clone()));
        PatchSchemaModifier.modify(&mut document);
        modifiers.into_iter().for_each(|modifier| modifier.modify(&mut document));
        CommonResponsesModifier(&operations).modify(&mut document);
        let mut document = json!(document);
        generators::adapt_for_client_generators(&mut document);
        examples::add_examples(&mut document);
        document.to_string().into()
    };
    cached.get_or_init(|| LazyLock::new(Box::new(make)));
    routes
}

/// Returns the values of an object, or the elements of a list.
fn json_children(value: &mut Value) -> Vec<&mut Value> {
    match value {
        Value::Object(members) => members.values_mut().collect(),
        Value::Array(elements) => elements.iter_mut().collect(),
        _ => Vec::new(),
    }
}

fn operations(document: &mut Value) -> impl Iterator<Item = &mut Value> {
    json_children(&mut document["paths"]).into_iter().flat_map(json_children)
}

/// Returns this OpenAPI document.
#[utoipa::path(
    get, path = "/openapi.json", tag = "node",
    responses((status = 200, description = "OpenAPI 3.1", body = Object, content_type = "application/json"))
)]
async fn openapi(State(cached): State<CachedDocument>) -> impl IntoResponse {
    let document = Bytes::clone(cached.get().expect("it is set before any request is routed"));
    ([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))], document)
}

/// Declares the bearer token as the way to authenticate.
struct BearerAuthModifier;

impl Modify for BearerAuthModifier {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let components = document.components.get_or_insert_default();
        components.add_security_scheme("token", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    }
}

/// Gives each PATCH operation a copy of the PUT body's schema in which no field is required.
struct PatchSchemaModifier;

impl Modify for PatchSchemaModifier {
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

/// Adds to each operation its security requirements, and the error responses that all operations share.
struct CommonResponsesModifier<'a>(&'a [crate::Operation]);

impl Modify for CommonResponsesModifier<'_> {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        for crate::Operation { method, path, access, .. } in self.0 {
            let errors = if is_webhooks_path(path) { ErrorFormat::SVIX } else { ErrorFormat::PROBLEMS };
            let item = document.paths.paths.get_mut(*path).expect("every path is described");
            let operation = match *method {
                "GET" => &mut item.get,
                "PUT" => &mut item.put,
                "POST" => &mut item.post,
                "PATCH" => &mut item.patch,
                _ => &mut item.delete,
            };
            add_common_parts(operation.as_mut().expect("every operation is described"), *access, errors);
        }
    }
}

/// The errors that an operation which needs a token can return before its handler runs.
const TOKEN_ERRORS: [(&str, &str); 4] = [
    ("400", "invalid_request"),
    ("401", "unauthorized: missing or invalid API token"),
    ("429", "rate_limited: too many invalid API tokens from this address"),
    ("503", "unavailable: too many requests in flight"),
];
const BODY_ERRORS: [(&str, &str); 3] = [
    ("408", "invalid_request: the body did not arrive in time"),
    ("413", "too_large: nothing was done"),
    ("415", "invalid_request: the body is not application/json, or it is compressed"),
];

/// The reason why a node without tokens may respond with 403.
const CROSS_SITE_REASON: &str = "the node has no API tokens, and the caller may be a web page";

/// Documents which tokens may call an operation. The permission goes where OpenAPI lists roles, and into the
/// description of the 403.
fn add_security(operation: &mut Operation, access: AccessRequirement) {
    let (permission, lacks) = match access {
        AccessRequirement::Open => return operation.security = Some(vec![SecurityRequirement::default()]),
        AccessRequirement::AnyToken => (None, String::new()),
        AccessRequirement::Permission(permission)
        | AccessRequirement::Proxy(permission)
        | AccessRequirement::Customer(permission) => {
            (Some(permission), format!("the API token lacks the permission `{}`, or ", permission.as_str()))
        }
        AccessRequirement::Unbound(permission) => (
            Some(permission),
            format!("the API token lacks the permission `{}` or is bound to an account, or ", permission.as_str()),
        ),
        AccessRequirement::OrSupport(permission) => (
            Some(permission),
            format!("the API token lacks both permissions `{}` and `support`, or ", permission.as_str()),
        ),
        AccessRequirement::Either(one, other) => {
            let permissions = format!("`{}` and `{}`", one.as_str(), other.as_str());
            (Some(one), format!("the API token lacks both permissions {permissions} or is bound to an account, or "))
        }
    };
    let security =
        operation.security.insert(vec![SecurityRequirement::new("token", permission.map(Permission::as_str))]);
    let other = match access {
        AccessRequirement::Either(_, other) => Some(other),
        AccessRequirement::OrSupport(_) => Some(Permission::Support),
        _ => None,
    };
    security.extend(other.map(|other| SecurityRequirement::new("token", [other.as_str()])));
    let forbidden = Response::new(format!("forbidden: {lacks}{CROSS_SITE_REASON}"));
    operation.responses.responses.insert("403".to_owned(), forbidden.into());
}

/// The media type and the schemas of an API's error responses.
#[derive(Clone, Copy)]
struct ErrorFormat {
    media: &'static str,
    schema: fn() -> Cow<'static, str>,
    /// The schema of a 422.
    invalid: fn() -> Cow<'static, str>,
}

impl ErrorFormat {
    const PROBLEMS: ErrorFormat =
        ErrorFormat { media: "application/problem+json", schema: ProblemMembers::name, invalid: ProblemMembers::name };
    const SVIX: ErrorFormat =
        ErrorFormat { media: "application/json", schema: HttpErrorBody::name, invalid: ValidationErrorBody::name };
}

fn add_common_parts(operation: &mut Operation, access: AccessRequirement, errors: ErrorFormat) {
    add_security(operation, access);
    let with_token = if access == AccessRequirement::Open { &[] } else { &TOKEN_ERRORS[..] };
    let with_body = if operation.request_body.is_some() { &BODY_ERRORS[..] } else { &[] };
    let responses = &mut operation.responses.responses;
    for (status, description) in with_token.iter().chain(with_body) {
        responses.entry((*status).to_owned()).or_insert_with(|| Response::new(*description).into());
    }
    for (status, response) in responses {
        let RefOr::T(response) = response else { continue };
        if status.starts_with(['4', '5']) {
            let schema = if status == "422" { errors.invalid } else { errors.schema };
            let usual = || Content::new(Some(Ref::from_schema_name(schema()))).into();
            let content = response.content.shift_remove("application/json").unwrap_or_else(usual);
            response.content.insert(errors.media.to_owned(), content);
        }
        add_response_header(
            response,
            "X-Request-Id",
            String::schema(),
            "the id of the request: the caller's, or a new one",
        );
        if matches!(status.as_str(), "429" | "503") {
            add_response_header(
                response,
                "Retry-After",
                u64::schema(),
                "seconds, rounded up, at least 1; absent if waiting doesn't help",
            );
        }
    }
}

/// Adds a header to a response.
pub fn add_response_header(
    response: &mut Response,
    name: &str,
    schema: RefOr<utoipa::openapi::Schema>,
    description: &str,
) {
    let mut header = Header::new(schema);
    header.description = Some(description.to_owned());
    response.headers.insert(name.to_owned(), header.into());
}
