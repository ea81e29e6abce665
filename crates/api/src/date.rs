//! `/v1/cluster/date`: lets an operator correct the date that calendar quotas use.

use axum::{Json, extract::State};
use onceward_http::{
    call::{Deadline, JsonBody},
    json::{Field, Validator, object, read_object, truncate_for_error},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem},
};
use onceward_services::{Services, instant::Instant};
use onceward_shard::time_zones;
use serde::Serialize;
use utoipa::ToSchema;

#[derive(ToSchema)]
#[schema(as = DateRequest)]
pub struct DateBody {
    /// Today's date in any time zone, like `2026-01-31`. The clocks of the nodes must agree with it.
    #[schema(value_type = String, format = "date")]
    today: Field<String>,
}

object!(DateBody { today });

#[derive(Serialize, ToSchema)]
#[schema(as = Date)]
pub struct DateAnswerBody {
    /// The current quota date.
    #[schema(value_type = String, format = "date-time")]
    date: Instant,
}

/// Sets the quota date from the nodes' wall clocks, even if it must jump forward or back.
///
/// Usage in a period that is now in the future counts toward the current period.
#[utoipa::path(
    post, path = "/v1/cluster/date", tag = "cluster", request_body = DateBody,
    responses(
        (status = 200, description = "all shards have the date", body = DateAnswerBody),
        (status = 400, description = "invalid_request"),
        (status = 409, description = "conflict: the clocks show another day"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn set_date(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<Json<DateAnswerBody>, Problem> {
    const ALLOWED: &str = "a date like \"2026-01-31\"";
    let mut validator = Validator::default();
    let body: DateBody = read_object(&body, &mut validator)?;
    let today = validator.required(body.today, || "today".to_owned(), ALLOWED);
    let noon =
        today.as_deref().and_then(|today| time_zones::parse_quota_anchor(&format!("{}T12:00", today.trim()), "UTC"));
    if let (Some(today), None) = (&today, noon) {
        validator.reject("today", format!("must be {ALLOWED}, not {:?}", truncate_for_error(today)));
    }
    let requested_ms = validator.finish(noon)?.wall_ms;
    match services.node.set_quota_date(requested_ms, deadline).await? {
        Ok(wall_ms) => Ok(Json(DateAnswerBody { date: Instant::from_wall_ms(wall_ms) })),
        Err(wall_ms) => {
            let clocks = Instant::from_wall_ms(wall_ms);
            Err(Problem::new(Code::Conflict, format!("most clocks of the nodes say {clocks}: set them right first")))
        }
    }
}
