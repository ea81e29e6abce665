//! `POST /v1/limits/batch`: many independent checks in one call. Each gets a line of JSON as soon as it is decided.

use std::sync::Arc;

use axum::{
    Extension,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::Response,
};
use futures::future::join_all;
use onceward_core::faults::{self, Fault};
use onceward_http::{
    auth::Caller,
    call::{BudgetedBody, Deadline, RequestContext},
    json::{BoundedList, Field, FromJson, Object, RawObject, Validator, object, read_object},
    problem::{Problem, ProblemMembers},
};
use onceward_services::{Services, limits::shadows::is_denied_by_shadow};
use onceward_shard::CheckResult;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{
    check::{self, CheckBody, DecidedCheck, ParsedCheck},
    result::CheckResultBody,
};
use crate::{
    batches::lines::{self, by_name},
    bounds::BATCH_REQUESTS_MAX,
};

/// The approximate size of the response line for a typical check. With headers, it is twice as large.
const LINE_BYTES: usize = 224;

#[derive(ToSchema)]
#[schema(as = BatchRequest)]
pub struct BatchBody {
    /// Each is a body of `POST /v1/limits/check`. They are decided independently, and in any order.
    #[schema(value_type = Vec<CheckBody>, min_items = 1, max_items = 1000)]
    requests: Field<BoundedList<Object<CheckBody>, BATCH_REQUESTS_MAX>>,
    /// Whether each line has the rate-limit headers of its request. Default: false.
    #[schema(value_type = bool, required = false)]
    headers: Field<bool>,
}

/// A batch body whose requests are kept as raw JSON, so that each can be parsed separately.
struct RawBatchBody {
    requests: Field<BoundedList<RawObject, BATCH_REQUESTS_MAX>>,
    headers: Field<bool>,
}

object!(BatchBody { requests, headers });
object!(RawBatchBody { requests, headers });

/// The response to one request of a batch. It also has the other members of a problem, unless its status is 200.
#[derive(Serialize, ToSchema)]
#[schema(as = BatchLine)]
pub struct LineBody<'a> {
    /// The index of the request in `requests`, from 0.
    index: usize,
    /// The status that `POST /v1/limits/check` would have returned.
    #[schema(value_type = u16, required = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    #[schema(ignore)]
    #[serde(flatten)]
    problem: Option<ProblemMembers<'a>>,
    /// Omitted if there was no decision.
    #[serde(skip_serializing_if = "Option::is_none")]
    allowed: Option<bool>,
    /// One result for each check of the request, in the same order.
    #[serde(skip_serializing_if = "Option::is_none")]
    results: Option<Vec<CheckResultBody<'a>>>,
    /// The `RateLimit` headers and `Retry-After`, with names in lower case.
    #[schema(value_type = Option<std::collections::BTreeMap<String, String>>)]
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "by_name")]
    headers: Option<&'a HeaderMap>,
}

/// A parsed batch of checks. An invalid request has its own error, and doesn't fail the batch.
pub struct CheckBatch {
    pub requests: Vec<Result<ParsedCheck, Problem>>,
    pub with_headers: bool,
}

/// Parses and validates the request body.
pub fn parse(body: &[u8]) -> Result<CheckBatch, Problem> {
    let mut validator = Validator::default();
    if let Ok(BatchBody { requests, headers }) = read_object(body, &mut validator) {
        let read = |request, mut validator: Validator| ParsedCheck::from_body(validator.object(request, ""), validator);
        return parse_requests(validator, requests, headers, read);
    }
    // A key with an unpaired surrogate makes the whole body fail to parse. Parse each request separately, so that only
    // that one fails.
    let RawBatchBody { requests, headers } = read_object(body, &mut validator)?;
    parse_requests(validator, requests, headers, |request, _| check::parse(request.text().as_bytes()))
}

fn parse_requests<T: for<'de> FromJson<'de>>(
    mut validator: Validator,
    requests: Field<BoundedList<T, BATCH_REQUESTS_MAX>>,
    headers: Field<bool>,
    read: impl Fn(T, Validator) -> Result<ParsedCheck, Problem>,
) -> Result<CheckBatch, Problem> {
    const ALLOWED: &str = "a list of 1 to 1000 bodies of checks";
    let with_headers = validator.optional(headers, || "headers".to_owned(), "true or false").unwrap_or(false);
    let requests = validator.list(requests, "requests", ALLOWED);
    let read = |(at, request)| {
        let mut validator = Validator::default();
        match validator.required(request, || format!("requests[{at}]"), T::WHAT) {
            Some(request) => read(request, validator),
            None => validator.finish(None),
        }
    };
    let requests = validator.finish(requests)?.into_iter().enumerate().map(read).collect();
    Ok(CheckBatch { requests, with_headers })
}

/// Checks up to 1000 independent requests.
///
/// The response has a line of JSON for each request, in the order in which they are decided. No line waits longer than
/// 5 ms for the others, so read the lines as they arrive. If the response is cut off, the outcome of the missing ones
/// is unknown.
#[utoipa::path(
    post, path = "/v1/limits/batch", tag = "limits", request_body = BatchBody,
    responses(
        (
            status = 200,
            description = "one line for each request, with its own status",
            body = LineBody,
            content_type = "application/x-ndjson"
        ),
        (status = 400, description = "invalid_request: the list itself is wrong"),
        (status = 503, description = "unavailable: the node is overloaded, and nothing was taken"),
    )
)]
pub async fn batch(
    State(services): State<Services>,
    caller: Caller,
    Extension(context): Extension<Arc<RequestContext>>,
    Deadline(deadline): Deadline,
    BudgetedBody { bytes, budget_permit }: BudgetedBody,
) -> Result<Response, Problem> {
    let CheckBatch { requests, with_headers } = parse(&bytes)?;
    let permit = services.check_permits.acquire(&services, &caller, context.client, requests.len())?;
    let bytes = requests.len() * LINE_BYTES * (1 + usize::from(with_headers));
    let decide = |lines| {
        decide_batch(services.clone(), caller, requests, deadline, ResultWriter { services, lines, with_headers })
    };
    Ok(lines::stream_lines(bytes, (permit, budget_permit), decide).await)
}

async fn decide_batch(
    services: Services,
    caller: Caller,
    requests: Vec<Result<ParsedCheck, Problem>>,
    deadline: Instant,
    writer: ResultWriter,
) {
    let mut valid = Vec::with_capacity(requests.len());
    let swapped = usize::from(faults::active(Fault::BatchLinesSwapped) && requests.len() > 1);
    for (index, request) in requests.into_iter().enumerate() {
        let index = if index < 2 { index ^ swapped } else { index };
        match request.and_then(|check| check.authorize(&services, &caller)) {
            Ok(check) => valid.push((index, check)),
            Err(problem) => writer.write(index, Err(&problem)),
        }
    }
    let with_shadows = Vec::from_iter(valid.extract_if(.., |(_, check)| services.has_shadow_policy(&check.items)));
    let requests: Vec<_> = valid.iter().map(|(_, check)| check.to_request(deadline)).collect();
    let again = Mutex::new(Vec::<usize>::new());
    let on_checked = |at: usize, checked: CheckResult| match is_denied_by_shadow(&checked) {
        true => again.lock().push(at),
        false => writer.write(valid[at].0, DecidedCheck::new(&services, &valid[at].1, checked).as_ref()),
    };
    tokio::join!(
        services.node.check_batch(&requests, &on_checked),
        decide_individually(&services, &with_shadows, deadline, &writer)
    );
    let again = Vec::from_iter(again.lock().iter().map(|&at| valid[at].clone()));
    decide_individually(&services, &again, deadline, &writer).await;
}

/// Decides checks that involve a shadow policy. These are sent to their leaders individually, not batched.
async fn decide_individually(
    services: &Services,
    checks: &[(usize, ParsedCheck)],
    deadline: Instant,
    writer: &ResultWriter,
) {
    let mut all = Vec::new();
    for (index, check) in checks {
        all.push(async move {
            let checked = services.check(check.to_request(deadline)).await;
            writer.write(*index, DecidedCheck::new(services, check, checked).as_ref());
        });
    }
    join_all(all).await;
}

struct ResultWriter {
    services: Services,
    lines: lines::LineWriter,
    with_headers: bool,
}

impl ResultWriter {
    fn write(&self, index: usize, outcome: Result<&DecidedCheck<'_>, &Problem>) {
        let (verdict, problem) = match outcome {
            Ok(verdict) => (Some(verdict), verdict.refusal.as_ref()),
            Err(problem) => (None, Some(problem)),
        };
        let status = problem.map_or(StatusCode::OK, |problem| problem.status);
        self.services.frontend.metrics.record_batch_line("/v1/limits/check", status);
        self.lines.write_line(|bytes, headers| {
            if self.with_headers {
                headers.clear();
                verdict.inspect(|verdict| verdict.write_headers(headers));
                problem.inspect(|problem| problem.write_retry_after(headers));
            }
            let line = LineBody {
                index,
                status: problem.is_none().then_some(StatusCode::OK.as_u16()),
                problem: problem.map(Problem::common_members),
                allowed: verdict.map(DecidedCheck::is_allowed),
                results: verdict.map(DecidedCheck::results),
                headers: self.with_headers.then_some(headers),
            };
            serde_json::to_writer(bytes, &line).expect("strings and numbers are JSON");
        });
    }
}
