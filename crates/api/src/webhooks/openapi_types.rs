//! OpenAPI descriptions of the parameters and error responses that many operations of Svix's API share.

use utoipa::{IntoParams, IntoResponses};

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "it only describes the parameter")]
pub struct AppPath {
    /// id or uid; percent-encode the uid if it has `/`, `?`, `#` or `%`
    app_id: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "it only describes the parameter")]
pub struct EndpointPath {
    /// id or uid
    endpoint_id: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "it only describes the parameter")]
pub struct MessagePath {
    /// id or eventId
    msg_id: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
pub struct LimitQuery {
    /// 1 to 250, default 50
    limit: Option<u32>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
pub struct IteratorQuery {
    /// iterator or prevIterator of another page
    iterator: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
pub struct ExpandedStatusesQuery {
    /// both values give the same response, because nothing has the status 4 (canceled)
    expanded_statuses: Option<bool>,
}

#[derive(IntoResponses)]
#[response(status = 422, description = "invalid_request")]
pub struct InvalidRequestResponse;

#[derive(IntoResponses)]
#[response(status = 422, description = "invalid_request, fingerprint_mismatch")]
pub struct InvalidWriteResponse;

#[derive(IntoResponses)]
#[response(status = 404, description = "not_found: no such application or endpoint")]
pub struct EndpointNotFoundResponse;

#[derive(IntoResponses)]
#[response(status = 404, description = "not_found: no such application")]
pub struct AppNotFoundResponse;

#[derive(IntoResponses)]
#[response(status = 504, description = "outcome_unknown: retry with the same idempotency-key")]
pub struct OutcomeUnknownResponse;
