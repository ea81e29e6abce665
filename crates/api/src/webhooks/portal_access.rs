//! Handlers for links to the portal, where a customer manages the endpoints of one application.

use std::time::Duration;

use axum::{
    Json,
    extract::State,
    http::{HeaderMap, StatusCode, header},
};
use onceward_core::webhooks::{CreateApp, Name, WebhookAction, WebhookAnswer, WebhookQuery, bounds::FILTER_MAX};
use onceward_http::{
    auth::Caller,
    call::Deadline,
    json::{Field, Object, Validator, object, read_allowing_nulls},
    problem::Problem,
};
use onceward_services::{
    Services,
    webhooks::{
        app::{self, AppBody},
        fields::{self, BodyKind, SetIn},
        portal_token,
        request::{ResourceOwner, submit_action},
    },
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    message::create_inline_application,
    openapi_types::{AppNotFoundResponse, AppPath, InvalidRequestResponse},
    request::WriteRequest,
};

const HOUR_S: u64 = 3_600;
const WEEK_S: u64 = 7 * 24 * HOUR_S;

#[derive(ToSchema)]
#[schema(as = AppPortalAccessIn)]
pub struct PortalAccessBody {
    /// Created first if the application in the path doesn't exist.
    #[schema(value_type = AppBody, required = false)]
    application: Field<Object<AppBody>>,
    /// The customer sees event types with one of these flags, and all without a flag.
    #[schema(value_type = Vec<String>, required = false, max_items = 100, rename = "featureFlags")]
    feature_flags: Field<SetIn<FILTER_MAX>>,
    /// How many seconds the link is valid. Default: 604800 (a week).
    #[schema(value_type = u64, required = false, minimum = 3600, maximum = 604_800)]
    expiry: Field<u64>,
    /// Not supported: a list is refused, because the link would allow more than it says.
    #[schema(value_type = Vec<String>, required = false)]
    capabilities: Field<SetIn<FILTER_MAX>>,
    /// Not supported: true is refused, for the same reason.
    #[schema(value_type = bool, required = false, rename = "readOnly")]
    read_only: Field<bool>,
    /// It has no effect: a link ends with its expiry or with `logout`, and not with a session.
    #[schema(value_type = String, required = false, rename = "sessionId")]
    session_id: Field<String>,
}

object!(PortalAccessBody {
    application,
    feature_flags: "featureFlags",
    expiry,
    capabilities,
    read_only: "readOnly",
    session_id: "sessionId"
});

/// A validated request for a portal link.
pub struct PortalLinkRequest {
    pub application: Option<CreateApp>,
    pub feature_flags: Vec<Name>,
    pub expiry_s: u64,
}

/// Parses and validates the request body.
pub fn parse(body: &[u8]) -> Result<PortalLinkRequest, Problem> {
    const _: () = assert!(FILTER_MAX == 100 && WEEK_S == 604_800);
    let mut validator = Validator::default();
    let body: PortalAccessBody = read_allowing_nulls(body, &mut validator)?;
    for (name, restricts_link) in [
        ("capabilities", !matches!(body.capabilities, Field::Absent | Field::Null)),
        ("readOnly", !matches!(body.read_only, Field::Absent | Field::Null | Field::Given(false))),
    ] {
        if restricts_link {
            validator.reject(name, "is not supported: a link always allows everything that the portal can do");
        }
    }
    validator.optional(body.session_id, || "sessionId".to_owned(), "a string");
    let application = app::parse_inline_app(&mut validator, body.application, "");
    let flags = match body.feature_flags {
        // Accept an empty list, because Svix's SDKs send one.
        Field::Given(flags) if flags.count == 0 => None,
        given => {
            BodyKind::Whole.parse_optional(given, |field| fields::parse_name_set(&mut validator, field, "featureFlags"))
        }
    };
    let expiry_s = BodyKind::Whole.parse_optional(body.expiry, |field| {
        validator.number(field, || "expiry".to_owned(), HOUR_S..=WEEK_S, "a whole number from 3600 to 604800")
    });
    let feature_flags = flags.into_iter().flatten().collect();
    validator.finish(Some(PortalLinkRequest { application, feature_flags, expiry_s: expiry_s.unwrap_or(WEEK_S) }))
}

#[derive(Serialize, ToSchema)]
#[schema(as = AppPortalAccessOut)]
pub struct PortalAccessOut {
    /// Opens the portal. Show it to your customer, and to nobody else.
    url: String,
    /// The portal token in the link. With it, your own pages can use the operations on endpoints.
    token: String,
}

/// Returns a link that opens the portal, where your customer manages the endpoints of this application.
///
/// Each call creates a new link, even with the same `idempotency-key`.
#[utoipa::path(
    post, path = "/api/v1/auth/app-portal-access/{app_id}", tag = "webhooks",
    operation_id = "v1.authentication.app-portal-access", request_body = PortalAccessBody,
    params(AppPath),
    responses(
        (status = 200, description = "the link and its portal token", body = PortalAccessOut),
        AppNotFoundResponse,
        InvalidRequestResponse,
        (status = 503, description = "unavailable: there is no new link"),
        (status = 504, description = "outcome_unknown: retry"),
    )
)]
pub async fn app_portal_access(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    caller: Caller,
    Deadline(deadline): Deadline,
    headers: HeaderMap,
    call: WriteRequest,
) -> Result<Json<PortalAccessOut>, Problem> {
    let PortalLinkRequest { application, feature_flags, expiry_s } = parse(&call.body)?;
    if let Some(application) = application
        && let WebhookAnswer::NotFound(_) =
            services.node.webhook_query(WebhookQuery::App { app: owner.clone() }, deadline).await?
    {
        create_inline_application(&services, &caller, application, &owner, deadline).await?;
    }
    let token = portal_token::create(&services, owner, feature_flags, Duration::from_secs(expiry_s), deadline).await?;
    Ok(portal_link_response(&services, &headers, token))
}

/// Returns a link to the portal that is valid for a week. Older SDKs call this instead of `app-portal-access`.
#[utoipa::path(
    post, path = "/api/v1/auth/dashboard-access/{app_id}", tag = "webhooks",
    operation_id = "v1.authentication.dashboard-access",
    params(AppPath),
    responses(
        (status = 200, description = "the link and its portal token", body = PortalAccessOut),
        AppNotFoundResponse,
        InvalidRequestResponse,
        (status = 503, description = "unavailable: there is no new link"),
        (status = 504, description = "outcome_unknown: retry"),
    )
)]
pub async fn dashboard_access(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    Deadline(deadline): Deadline,
    headers: HeaderMap,
) -> Result<Json<PortalAccessOut>, Problem> {
    let token = portal_token::create(&services, owner, Vec::new(), Duration::from_secs(WEEK_S), deadline).await?;
    Ok(portal_link_response(&services, &headers, token))
}

fn portal_link_response(services: &Services, headers: &HeaderMap, token: String) -> Json<PortalAccessOut> {
    Json(PortalAccessOut { url: format!("{}/portal#{token}", portal_base_url(services, headers)), token })
}

/// Returns the base URL at which customers reach this cluster: the configured one, or else the host that this request
/// was sent to.
fn portal_base_url(services: &Services, headers: &HeaderMap) -> String {
    if let Some(url) = &services.webhooks.portal_url {
        return url.trim_end_matches('/').to_owned();
    }
    let scheme = if services.frontend.settings.tls.cert.is_some() { "https" } else { "http" };
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("localhost");
    format!("{scheme}://{host}")
}

/// Revokes the portal token used for this call.
#[utoipa::path(
    post, path = "/api/v1/auth/logout", tag = "webhooks", operation_id = "v1.authentication.logout",
    responses(
        (status = 204, description = "the portal token is revoked"),
        (status = 400, description = "invalid_request: not a portal token"),
        (status = 503, description = "unavailable: the portal token is still valid"),
        (status = 504, description = "outcome_unknown: retry"),
    )
)]
pub async fn logout(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
) -> Result<StatusCode, Problem> {
    let Some(token) = caller.portal_token_id() else {
        return Err(Problem::invalid("only tokens of the portal can be withdrawn; others are in the configuration"));
    };
    submit_action::<()>(&services, WebhookAction::DeletePortalToken { token }, None, deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}
