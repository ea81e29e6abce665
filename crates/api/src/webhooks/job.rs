//! Handlers for jobs that redeliver many of an endpoint's messages. Svix calls them background tasks.

use axum::{Json, extract::State, http::StatusCode};
use onceward_core::webhooks::{
    CancelOrResumeJob, EndpointRef, JobId, JobSelection, JobState, JobView, ListPage, MessageFilter, MissingObject,
    StartJob, WakeTrigger, WebhookAction, WebhookQuery, bounds::FILTER_MAX, check_channel, check_tag_filter,
};
use onceward_http::{
    call::Deadline,
    json::{Field, Validator, object, read_allowing_nulls},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::Problem,
};
use onceward_services::{
    Services,
    instant::Instant,
    webhooks::{
        fields::{self, BodyKind, STATUS_CODE_CLASS_ALLOWED, SetIn},
        page::{ListBody, QueryParameters, days_ago_ms},
        problems::not_found_problem,
        request::{ResourceOwner, run_query, submit_action},
    },
};
use serde::Serialize;
use tokio::time::Instant as Until;
use utoipa::ToSchema;

use super::{
    openapi_types::{
        AppPath, EndpointNotFoundResponse, EndpointPath, InvalidRequestResponse, InvalidWriteResponse, IteratorQuery,
        LimitQuery, OutcomeUnknownResponse,
    },
    request::{FromPathParam, PathParam, WriteRequest},
};

/// How many days back `recover` and `replay-missing` can go.
const DAYS_MAX: u64 = 14;

const STATUSES: [&str; 3] = ["running", "finished", "failed"];
/// The kinds of Svix's background tasks. Only the first three exist here.
const TASKS: [&str; 8] = [
    "endpoint.recover",
    "endpoint.replay",
    "endpoint.bulk-replay",
    "application.stats",
    "application.purge_content",
    "event-type.aggregate",
    "message.broadcast",
    "sdk.generate",
];

#[derive(ToSchema)]
#[schema(as = RecoverIn)]
pub struct SinceBody {
    /// Only messages that were published at or after this instant, at most 14 days ago.
    #[schema(value_type = String, format = "date-time")]
    since: Field<String>,
    /// Only messages that were published before this instant. Default: now.
    #[schema(value_type = String, format = "date-time", required = false)]
    until: Field<String>,
}

object!(SinceBody { since, until });

#[derive(ToSchema)]
#[schema(as = BulkReplayIn)]
pub struct BulkBody {
    /// Only messages that were published at or after this instant.
    #[schema(value_type = String, format = "date-time")]
    since: Field<String>,
    /// Only messages that were published before this instant. Default: now.
    #[schema(value_type = String, format = "date-time", required = false)]
    until: Field<String>,
    /// Only messages of these types, or groups like `user.*`.
    #[schema(value_type = Vec<String>, required = false, min_items = 1, max_items = 100, rename = "eventTypes")]
    event_types: Field<SetIn<FILTER_MAX>>,
    /// Only messages on this channel.
    #[schema(value_type = String, required = false, max_length = 128)]
    channel: Field<String>,
    /// Only messages with this tag.
    #[schema(value_type = String, required = false, max_length = 128)]
    tag: Field<String>,
    /// 0: only those that succeeded; 2: only those that failed. Default: both.
    #[schema(value_type = u8, required = false)]
    status: Field<u64>,
    /// Only messages whose last attempt to this endpoint got a status code of this class: 100, 200, 300, 400 or 500. 0:
    /// it got no response.
    #[schema(value_type = u16, required = false, rename = "statusCodeClass")]
    status_code_class: Field<u64>,
}

object!(BulkBody {
    since,
    until,
    event_types: "eventTypes",
    channel,
    tag,
    status,
    status_code_class: "statusCodeClass"
});

/// Parses and validates the body of `recover` and `replay-missing`.
pub fn parse(body: &[u8]) -> Result<MessageFilter, Problem> {
    let mut validator = Validator::default();
    let body: SinceBody = read_allowing_nulls(body, &mut validator)?;
    let filter = parse_time_range(&mut validator, body.since, body.until);
    if filter.after_wall_ms.is_some_and(|since| since < days_ago_ms(DAYS_MAX)) {
        validator.reject("since", "must be at most 14 days ago; bulk-replay reaches back to the oldest message");
    }
    validator.finish(Some(filter))
}

/// Parses and validates the body of `bulk-replay`.
pub fn parse_bulk(body: &[u8]) -> Result<(JobSelection, MessageFilter), Problem> {
    let mut validator = Validator::default();
    let body: BulkBody = read_allowing_nulls(body, &mut validator)?;
    let times = parse_time_range(&mut validator, body.since, body.until);
    let complete = BodyKind::Whole;
    let event_types =
        complete.parse_optional(body.event_types, |field| fields::parse_type_set(&mut validator, field, "eventTypes"));
    let channel = complete
        .parse_optional(body.channel, |field| fields::parse_label(&mut validator, field, "channel", check_channel));
    let tag =
        complete.parse_optional(body.tag, |field| fields::parse_label(&mut validator, field, "tag", check_tag_filter));
    let succeeded = complete.parse_optional(body.status, |field| {
        let status = validator.number(field, || "status".to_owned(), 0..=2, "0 or 2")?;
        match status {
            0 => return Some(true),
            2 => return Some(false),
            _ => validator.reject("status", "must be 0 or 2: what is pending will be sent anyway"),
        }
        None
    });
    let status_code_class = complete.parse_optional(body.status_code_class, |field| {
        let given = validator.required(field, || "statusCodeClass".to_owned(), STATUS_CODE_CLASS_ALLOWED)?;
        let class = fields::status_code_class(given);
        if class.is_none() {
            validator.reject("statusCodeClass", format!("must be {STATUS_CODE_CLASS_ALLOWED}, not {given}"));
        }
        class
    });
    let which = match (succeeded, status_code_class) {
        (None, None) => JobSelection::Sent,
        (Some(true), None) => JobSelection::Succeeded,
        _ => JobSelection::Chosen { succeeded, status_code_class },
    };
    let event_types = event_types.map(|types| types.into_iter().collect());
    validator.finish(Some((which, MessageFilter { event_types, channel, tag, ..times })))
}

fn parse_time_range(validator: &mut Validator, since: Field<String>, until: Field<String>) -> MessageFilter {
    let after_wall_ms = fields::parse_timestamp(validator, since, "since");
    let before_wall_ms =
        BodyKind::Whole.parse_optional(until, |field| fields::parse_timestamp(validator, field, "until"));
    MessageFilter { after_wall_ms, before_wall_ms, ..MessageFilter::default() }
}

/// A job that goes through the messages of an endpoint.
#[derive(Serialize, ToSchema)]
#[schema(as = BackgroundTaskOut)]
#[serde(rename_all = "camelCase")]
pub struct JobOut {
    id: String,
    /// `running`, `finished` or `failed`. A cancelled job has failed.
    status: &'static str,
    /// `endpoint.recover`, `endpoint.replay` or `endpoint.bulk-replay`.
    task: &'static str,
    data: JobData,
    #[schema(value_type = String, format = "date-time")]
    updated_at: Instant,
}

#[derive(Serialize, ToSchema)]
#[schema(as = BackgroundTaskData)]
#[serde(rename_all = "camelCase")]
pub struct JobData {
    app_id: String,
    endpoint_id: String,
    /// How many messages the job has scanned.
    messages_looked_at: u64,
    /// How many of them it redelivers.
    messages_sent: u64,
    /// It can be resumed.
    cancelled: bool,
    #[schema(value_type = String, format = "date-time")]
    created_at: Instant,
}

fn to_job_out(job: JobView) -> JobOut {
    JobOut {
        id: job.id.to_string(),
        status: match job.state {
            JobState::Running => "running",
            JobState::Finished => "finished",
            JobState::Cancelled | JobState::Failed => "failed",
        },
        task: match job.which {
            // Reuse one of Svix's kinds, because its SDKs reject a list with a kind that they don't know.
            JobSelection::Failed | JobSelection::Waiting(_) | JobSelection::Undelivered => "endpoint.recover",
            JobSelection::Missing => "endpoint.replay",
            JobSelection::Succeeded | JobSelection::Sent | JobSelection::Chosen { .. } => "endpoint.bulk-replay",
        },
        data: JobData {
            app_id: job.app.to_string(),
            endpoint_id: job.endpoint.to_string(),
            messages_looked_at: job.looked_at,
            messages_sent: job.sent,
            cancelled: job.state == JobState::Cancelled,
            created_at: Instant::from_wall_ms(job.created_wall_ms),
        },
        updated_at: Instant::from_wall_ms(job.updated_wall_ms),
    }
}

async fn start_job(
    services: &Services,
    owner: ResourceOwner,
    endpoint: EndpointRef,
    (which, filter): (JobSelection, MessageFilter),
    call: &WriteRequest,
    deadline: Until,
) -> Result<(StatusCode, Json<JobOut>), Problem> {
    let request = call.request_key(owner.idempotency_scope());
    let start = StartJob { app: owner.0, endpoint, which, filter };
    Ok((
        StatusCode::ACCEPTED,
        Json(to_job_out(submit_action(services, WebhookAction::StartJob(start), request, deadline).await?)),
    ))
}

/// Redelivers an endpoint's failed messages.
///
/// These are the messages with the status `fail`: those whose retries are exhausted, that were skipped, or that arrived
/// while the endpoint was disabled. Each gets one more attempt; those that arrived then are retried by the schedule.
/// The response is a background job.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/recover", tag = "webhooks",
    operation_id = "v1.endpoint.recover", request_body = SinceBody,
    params(
        AppPath,
        EndpointPath,
        (
            "idempotency-key" = Option<String>, Header,
            description = "1 to 255 bytes; retrying with the same key returns the same response"
        )
    ),
    responses(
        (status = 202, description = "the job has begun", body = JobOut),
        (status = 400, description = "limit_reached: 8 jobs of this endpoint are running"),
        EndpointNotFoundResponse,
        InvalidWriteResponse,
        NotAppliedResponse,
        OutcomeUnknownResponse,
    )
)]
pub async fn recover(
    State(services): State<Services>,
    owner: ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    parameters: QueryParameters,
    call: WriteRequest,
) -> Result<(StatusCode, Json<JobOut>), Problem> {
    parameters.finish(())?;
    let filter = parse(&call.body)?;
    start_job(&services, owner, endpoint, (JobSelection::Failed, filter), &call, deadline).await
}

/// Immediately retries the messages that are in backoff.
///
/// Each gets one attempt outside its schedule, within the endpoint's rate limit. The call has no body. The response is
/// a job of the kind `endpoint.recover`.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/wake", tag = "webhooks",
    operation_id = "v1.endpoint.wake", params(AppPath, EndpointPath),
    responses(
        (status = 202, description = "the job has begun", body = JobOut),
        (status = 400, description = "limit_reached: 8 jobs of this endpoint are running"),
        EndpointNotFoundResponse,
        (status = 409, description = "conflict: it needs an upgrade that is not finished"),
        InvalidWriteResponse,
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn wake(
    State(services): State<Services>,
    owner: ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    parameters: QueryParameters,
    call: WriteRequest,
) -> Result<(StatusCode, Json<JobOut>), Problem> {
    parameters.finish(())?;
    let what = (JobSelection::Waiting(WakeTrigger::Person), MessageFilter::default());
    start_job(&services, owner, endpoint, what, &call, deadline).await
}

/// Sends an endpoint the messages that it never got.
///
/// These are the messages that match its filters now, but didn't when they were published, for example because the
/// endpoint did not exist yet, and those that came while it was disabled.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/replay-missing", tag = "webhooks",
    operation_id = "v1.endpoint.replay-missing", request_body = SinceBody,
    params(
        AppPath,
        EndpointPath,
        (
            "idempotency-key" = Option<String>, Header,
            description = "1 to 255 bytes; retrying with the same key returns the same response"
        )
    ),
    responses(
        (status = 202, description = "the job has begun", body = JobOut),
        (status = 400, description = "limit_reached: 8 jobs of this endpoint are running"),
        EndpointNotFoundResponse,
        InvalidWriteResponse,
        NotAppliedResponse,
        OutcomeUnknownResponse,
    )
)]
pub async fn replay_missing(
    State(services): State<Services>,
    owner: ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    parameters: QueryParameters,
    call: WriteRequest,
) -> Result<(StatusCode, Json<JobOut>), Problem> {
    parameters.finish(())?;
    let filter = parse(&call.body)?;
    start_job(&services, owner, endpoint, (JobSelection::Missing, filter), &call, deadline).await
}

/// Redelivers an endpoint's past messages, including successful ones.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/bulk-replay", tag = "webhooks",
    operation_id = "v1.endpoint.bulk-replay", request_body = BulkBody,
    params(
        AppPath,
        EndpointPath,
        (
            "idempotency-key" = Option<String>, Header,
            description = "1 to 255 bytes; retrying with the same key returns the same response"
        )
    ),
    responses(
        (status = 202, description = "the job has begun", body = JobOut),
        (status = 400, description = "limit_reached: 8 jobs of this endpoint are running"),
        EndpointNotFoundResponse,
        (status = 409, description = "conflict: statusCodeClass needs an upgrade that is not finished"),
        InvalidWriteResponse,
        NotAppliedResponse,
        OutcomeUnknownResponse,
    )
)]
pub async fn bulk_replay(
    State(services): State<Services>,
    owner: ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    parameters: QueryParameters,
    call: WriteRequest,
) -> Result<(StatusCode, Json<JobOut>), Problem> {
    parameters.finish(())?;
    let what = parse_bulk(&call.body)?;
    start_job(&services, owner, endpoint, what, &call, deadline).await
}

impl FromPathParam for JobId {
    const NAME: &'static str = "task_id";

    fn parse(text: &str) -> Result<JobId, Problem> {
        JobId::parse(text).ok_or_else(|| not_found_problem(MissingObject::Job))
    }
}

/// Lists jobs, newest first. They are kept for 14 days.
///
/// With a filter, a page may be short or empty even if more follow.
#[utoipa::path(
    get, path = "/api/v1/background-task", tag = "webhooks", operation_id = "v1.background-task.list",
    params(
        LimitQuery,
        IteratorQuery,
        ("order" = Option<String>, Query, description = "ascending or descending (default)"),
        ("status" = Option<String>, Query, description = "only jobs with this status: running, finished or failed"),
        ("task" = Option<String>, Query, description = "only jobs of this kind, like endpoint.recover")
    ),
    responses(
        (status = 200, description = "a page of the list", body = ListBody<JobOut>),
        InvalidRequestResponse,
        NoQuorumResponse,
    )
)]
pub async fn list_jobs(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<ListBody<JobOut>>, Problem> {
    let descending = parameters.parse_is_descending(true);
    let page = parameters.parse_page_request(descending, |text| JobId::parse(text).map(|id| id.0));
    let status = parameters.parse_choice("status", &STATUSES);
    let task = parameters.parse_choice("task", &TASKS);
    let page = parameters.finish(page)?;
    let found: ListPage<JobView> = run_query(&services, WebhookQuery::Jobs { page }, deadline).await?;
    let mut list = ListBody::new(found, page.backwards, |id| JobId(id).to_string(), |job| job.id.0, to_job_out);
    list.data
        .retain(|job| status.is_none_or(|status| job.status == status) && task.is_none_or(|task| job.task == task));
    Ok(Json(list))
}

/// Returns a job with its progress.
#[utoipa::path(
    get, path = "/api/v1/background-task/{task_id}", tag = "webhooks", operation_id = "v1.background-task.get",
    params(("task_id" = String, Path)),
    responses(
        (status = 200, description = "the job", body = JobOut),
        (status = 404, description = "not_found: no such task"),
        NoQuorumResponse,
    )
)]
pub async fn get_job(
    State(services): State<Services>,
    PathParam(job): PathParam<JobId>,
    Deadline(deadline): Deadline,
) -> Result<Json<JobOut>, Problem> {
    Ok(Json(to_job_out(run_query(&services, WebhookQuery::Job { job }, deadline).await?)))
}

/// Cancels a job. Messages that it has sent stay sent.
#[utoipa::path(
    post, path = "/api/v1/background-task/{task_id}/cancel", tag = "webhooks",
    operation_id = "v1.background-task.cancel", params(("task_id" = String, Path)),
    responses(
        (status = 200, description = "the job; one that has ended is unchanged", body = JobOut),
        (status = 404, description = "not_found: no such task"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn cancel_job(
    State(services): State<Services>,
    PathParam(job): PathParam<JobId>,
    Deadline(deadline): Deadline,
) -> Result<Json<JobOut>, Problem> {
    let action = WebhookAction::CancelOrResumeJob(CancelOrResumeJob { job, cancel: true });
    Ok(Json(to_job_out(submit_action(&services, action, None, deadline).await?)))
}

/// Resumes a cancelled job.
#[utoipa::path(
    post, path = "/api/v1/background-task/{task_id}/resume", tag = "webhooks",
    operation_id = "v1.background-task.resume", params(("task_id" = String, Path)),
    responses(
        (status = 200, description = "the job; one that has finished is unchanged", body = JobOut),
        (status = 400, description = "limit_reached: 8 jobs of this endpoint are running"),
        (status = 404, description = "not_found: no such task or endpoint"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn resume_job(
    State(services): State<Services>,
    PathParam(job): PathParam<JobId>,
    Deadline(deadline): Deadline,
) -> Result<Json<JobOut>, Problem> {
    let action = WebhookAction::CancelOrResumeJob(CancelOrResumeJob { job, cancel: false });
    Ok(Json(to_job_out(submit_action(&services, action, None, deadline).await?)))
}
