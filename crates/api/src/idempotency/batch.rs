//! `POST /v1/idempotency-batch`: many independent `begin` and `complete` requests in one call, so that they share log
//! entries.
//!
//! The path is not below `/v1/idempotency/`, where it would shadow the key list of an account with that name.

use std::sync::Arc;

use axum::{
    Extension,
    extract::State,
    http::{HeaderMap, HeaderValue, StatusCode},
    response::Response,
};
use futures::future::join_all;
use onceward_http::{
    REPLAYED,
    auth::Caller,
    call::{BudgetedBody, Deadline, RequestContext},
    json::{BoundedList, Field, FromJson, Object, RawObject, Validator, object, read_object},
    problem::Problem,
};
use onceward_services::{Services, idempotency::messages::check_schemas};
use onceward_shard::{BeginRequest, KeyRequest, KeyResult};
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{
    begin::{self, BeginBody, Begun, replay_too_large_problem},
    complete::{self, CompleteAnswerBody, CompleteBody},
};
use crate::{
    batches::lines::{self, LineWriter, by_name},
    bounds::{BATCH_KEY_LINE_BYTES_MAX, BATCH_REQUESTS_MAX},
};

const BEGIN: &str = "/v1/idempotency/begin";
const COMPLETE: &str = "/v1/idempotency/complete";
/// The approximate size of the response line for a new key or a completion.
const LINE_BYTES: usize = 160;

#[derive(ToSchema)]
#[schema(as = KeyBatchRequest)]
pub struct BatchBody {
    /// They are decided independently, and in any order.
    #[schema(value_type = Vec<ItemBody>, min_items = 1, max_items = 1000)]
    requests: Field<BoundedList<Object<ItemBody>, BATCH_REQUESTS_MAX>>,
}

/// It has exactly one of these fields.
#[derive(ToSchema)]
#[schema(as = KeyBatchItem)]
pub struct ItemBody {
    /// A body of `POST /v1/idempotency/begin`.
    #[schema(value_type = BeginBody, required = false)]
    begin: Field<Object<BeginBody>>,
    /// A body of `POST /v1/idempotency/complete`.
    #[schema(value_type = CompleteBody, required = false)]
    complete: Field<Object<CompleteBody>>,
}

/// A batch body whose requests are kept as raw JSON, so that each can be parsed separately.
struct RawBatchBody {
    requests: Field<BoundedList<RawObject, BATCH_REQUESTS_MAX>>,
}

object!(BatchBody { requests });
object!(RawBatchBody { requests });
object!(ItemBody { begin, complete });

/// The response to one request of a batch. It also has all members of the body that the single call would have returned.
#[derive(Serialize, ToSchema)]
#[schema(as = KeyBatchLine)]
pub struct LineBody<'a> {
    /// The index of the request in `requests`, from 0.
    index: usize,
    /// The status that the single call would have returned. But a replay of more than 16 KiB is 413: send that `begin`
    /// alone.
    #[schema(value_type = u16, required = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    /// Headers like `Retry-After`, with names in lower case.
    #[schema(value_type = Option<std::collections::BTreeMap<String, String>>)]
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "by_name")]
    headers: Option<&'a HeaderMap>,
}

#[derive(Serialize)]
struct Line<'a, B> {
    #[serde(flatten)]
    head: LineBody<'a>,
    #[serde(flatten)]
    body: B,
}

/// A request of a batch, whose fields are not validated yet.
enum BatchItem {
    Begin(Object<BeginBody>),
    Complete(Object<CompleteBody>),
}

/// Parses the list of requests. An invalid request gets its own error, and doesn't fail the batch.
fn parse(body: &[u8]) -> Result<Vec<Result<BatchItem, Problem>>, Problem> {
    let mut validator = Validator::default();
    if let Ok(BatchBody { requests }) = read_object(body, &mut validator) {
        return parse_requests(validator, requests, |item, validator| Ok(validator.object(item, "")));
    }
    // A key with an unpaired surrogate makes the whole body fail to parse. Parse each request separately, so that only
    // that one fails.
    let RawBatchBody { requests } = read_object(body, &mut validator)?;
    parse_requests(validator, requests, |item, validator| read_object(item.text().as_bytes(), validator))
}

fn parse_requests<T: for<'de> FromJson<'de>>(
    mut validator: Validator,
    requests: Field<BoundedList<T, BATCH_REQUESTS_MAX>>,
    read: impl Fn(T, &mut Validator) -> Result<ItemBody, Problem>,
) -> Result<Vec<Result<BatchItem, Problem>>, Problem> {
    const ALLOWED: &str = "an object with either begin or complete, which is the body of that call";
    let requests = validator.list(requests, "requests", "a list of 1 to 1000 objects with begin or complete");
    let parse_item = |(at, item)| {
        let (mut validator, path) = (Validator::default(), || format!("requests[{at}]"));
        let Some(item) = validator.required(item, path, ALLOWED) else { return validator.finish(None) };
        let item = match read(item, &mut validator)? {
            ItemBody { begin: Field::Given(body), complete: Field::Absent | Field::Null } => {
                Some(BatchItem::Begin(body))
            }
            ItemBody { begin: Field::Absent | Field::Null, complete: Field::Given(body) } => {
                Some(BatchItem::Complete(body))
            }
            _ => {
                validator.reject(path(), format!("must be {ALLOWED}"));
                None
            }
        };
        validator.finish(item)
    };
    Ok(validator.finish(requests)?.into_iter().enumerate().map(parse_item).collect())
}

/// Begins and completes up to 1000 keys.
///
/// The response has a line of JSON for each request, in the order in which they are decided. No line waits longer than
/// 5 ms for the others, so read the lines as they arrive. If the response is cut off, the outcome of the missing ones
/// is unknown.
#[utoipa::path(
    post, path = "/v1/idempotency-batch", tag = "idempotency", operation_id = "batch_of_keys", request_body = BatchBody,
    responses(
        (
            status = 200,
            description = "one line for each request, with its own status",
            body = LineBody,
            content_type = "application/x-ndjson"
        ),
        (status = 400, description = "invalid_request: the list itself is wrong"),
        (status = 503, description = "unavailable: the node is overloaded, and nothing was applied"),
    )
)]
pub async fn batch(
    State(services): State<Services>,
    caller: Caller,
    Extension(context): Extension<Arc<RequestContext>>,
    Deadline(deadline): Deadline,
    BudgetedBody { bytes, budget_permit }: BudgetedBody,
) -> Result<Response, Problem> {
    let items = parse(&bytes)?;
    let permit = services.key_permits.acquire(&services, &caller, context.client, items.len())?;
    let bytes = items.len() * LINE_BYTES;
    let decide = |lines| decide_batch(caller, items, deadline, ResultWriter { services, lines });
    Ok(lines::stream_lines(bytes, (permit, budget_permit), decide).await)
}

async fn decide_batch(caller: Caller, items: Vec<Result<BatchItem, Problem>>, deadline: Instant, writer: ResultWriter) {
    let (services, caller, writer) = (&writer.services, &caller, &writer);
    let (mut requests, mut with_application) = (Vec::with_capacity(items.len()), Vec::new());
    for (index, item) in items.into_iter().enumerate() {
        let mut validator = Validator::default();
        match item {
            Ok(BatchItem::Begin(body)) => {
                match begin::validate(validator.object(body, ""), validator, caller, deadline) {
                    Ok(request) => {
                        let request = BeginRequest { replay_bytes_max: Some(BATCH_KEY_LINE_BYTES_MAX), ..request };
                        requests.push((index, KeyRequest::Begin(request)));
                    }
                    Err(problem) => writer.write_begin(index, Err(problem)),
                }
            }
            Ok(BatchItem::Complete(body)) => {
                let valid = complete::validate(
                    validator.object(body, ""),
                    validator,
                    None,
                    caller,
                    services.webhooks.retention_us(),
                );
                match valid.and_then(|valid| check_schemas(services, &valid.0.publishing).map(|()| valid)) {
                    Ok((command, None)) => requests.push((index, KeyRequest::Complete(command))),
                    // It may need a second try, so it stays out of its shard's group.
                    Ok((command, application)) => with_application.push(async move {
                        let reply =
                            complete::complete_with_application(services, caller, command, application, deadline).await;
                        writer
                            .write_completion(index, reply.and_then(|reply| complete::response_body(services, reply)));
                    }),
                    Err(problem) => writer.write_completion(index, Err(problem)),
                }
            }
            Err(problem) => _ = writer.write_problem(index, &problem),
        }
    }
    let on_result = |index, result| match result {
        KeyResult::Begin(outcome) => {
            writer.write_begin(index, outcome.map_err(Problem::from).and_then(|it| begin::response_body(services, it)));
        }
        KeyResult::Complete(reply) => {
            writer.write_completion(
                index,
                reply.map_err(Problem::from).and_then(|it| complete::response_body(services, it)),
            );
        }
    };
    tokio::join!(services.node.decide_keys(requests, deadline, &on_result), join_all(with_application));
}

struct ResultWriter {
    services: Services,
    lines: LineWriter,
}

impl ResultWriter {
    fn write_begin(&self, index: usize, result: Result<Begun, Problem>) {
        let status = match result {
            Ok(Begun::Started(body)) => self.write_success(index, StatusCode::CREATED, body),
            Ok(Begun::Completed(body)) => self.write_replay(index, body),
            Err(problem) => self.write_problem(index, &problem),
        };
        self.services.frontend.metrics.record_batch_line(BEGIN, status);
    }

    fn write_completion(&self, index: usize, result: Result<CompleteAnswerBody, Problem>) {
        let status = match result {
            Ok(body) => self.write_success(index, StatusCode::OK, body),
            Err(problem) => self.write_problem(index, &problem),
        };
        self.services.frontend.metrics.record_batch_line(COMPLETE, status);
    }

    fn write_success(&self, index: usize, status: StatusCode, body: impl Serialize) -> StatusCode {
        let head = LineBody { index, status: Some(status.as_u16()), headers: None };
        self.lines.write_line(|bytes, _| write_json(bytes, &Line { head, body }));
        status
    }

    /// Writes an error instead of a replay that is too large for a batch. That is safe, because a replay changes
    /// nothing. No large response is fetched, but escapes can make a small one six times as long.
    fn write_replay(&self, index: usize, body: impl Serialize) -> StatusCode {
        let mut status = StatusCode::OK;
        self.lines.write_line(|bytes, headers| {
            let start = bytes.len();
            headers.clear();
            headers.insert(REPLAYED, HeaderValue::from_static("true"));
            let head = LineBody { index, status: Some(status.as_u16()), headers: Some(headers) };
            write_json(bytes, &Line { head, body });
            if bytes.len() - start > BATCH_KEY_LINE_BYTES_MAX as usize {
                let problem = replay_too_large_problem();
                bytes.truncate(start);
                write_problem_json(bytes, headers, index, &problem);
                status = problem.status;
            }
        });
        status
    }

    fn write_problem(&self, index: usize, problem: &Problem) -> StatusCode {
        self.lines.write_line(|bytes, headers| write_problem_json(bytes, headers, index, problem));
        problem.status
    }
}

fn write_problem_json(bytes: &mut Vec<u8>, headers: &mut HeaderMap, index: usize, problem: &Problem) {
    headers.clear();
    problem.write_retry_after(headers);
    // The members of a problem include its status.
    let head = LineBody { index, status: None, headers: Some(&*headers).filter(|headers| !headers.is_empty()) };
    write_json(bytes, &Line { head, body: problem.common_members() });
}

fn write_json(bytes: &mut Vec<u8>, line: &impl Serialize) {
    serde_json::to_writer(bytes, line).expect("strings and numbers are JSON");
}
