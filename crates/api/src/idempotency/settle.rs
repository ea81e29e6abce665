//! `POST /v1/idempotency/settle`: lets an operator store the outcome of an indeterminate key whose work was done.

use axum::{Json, extract::State};
use onceward_http::{
    auth::Caller,
    call::{BudgetedBody, Deadline},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::{Problem, ProblemMembers},
};
use onceward_services::{
    Services,
    idempotency::settle::{SettleBody, SettledBody, parse, record_outcome},
};

/// Stores the outcome of an `indeterminate` key whose work was done.
///
/// Retries then get this response. Settling again with the same response has the same result. If the work was not done,
/// delete the key instead. While a restored cluster treats unknown keys as indeterminate, those can be settled, too.
#[utoipa::path(
    post, path = "/v1/idempotency/settle", tag = "idempotency", request_body = SettleBody,
    responses(
        (status = 200, description = "completed with this response, now or before", body = SettledBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such key, or no application for the messages"),
        (
            status = 409,
            description = "in_progress: an attempt may still complete it; already_completed: the key has another \
                outcome; conflict: a message's eventId was used with other content",
            body = ProblemMembers,
            headers(("Retry-After" = u64, description = "with in_progress: seconds, rounded up, at least 1"))
        ),
        (status = 413, description = "too_large: nothing was stored"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn settle(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    BudgetedBody { bytes, budget_permit }: BudgetedBody,
) -> Result<Json<SettledBody>, Problem> {
    let parsed = parse(&bytes, &caller, services.webhooks.retention_us())?;
    drop(bytes);
    let settled = record_outcome(&services, &caller, parsed, deadline).await;
    // Release the large-body permit only here, because the parsed response was in memory until this point.
    drop(budget_permit);
    settled.map(Json)
}
