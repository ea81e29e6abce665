//! `POST /v1/idempotency-batch`: many independent `begin` and `complete` requests in one call, so that they share log
//! entries.
//!
//! Each request is passed to the handler of the corresponding single call. The path is not below `/v1/idempotency/`,
//! where it would shadow the key list of an account with that name.

use std::sync::Arc;

use axum::{
    Extension,
    body::to_bytes,
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use onceward_http::{
    BatchItemHandler, Routes,
    auth::Caller,
    call::{BudgetedBody, Deadline, RequestContext},
    json::{BoundedList, Field, Object, RawObject, Validator, object, read_object},
    problem::Problem,
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    begin::{BeginBody, replay_too_large_problem},
    complete::CompleteBody,
};
use crate::{
    App,
    batches::lines::{self, LineWriter, by_name},
    bounds::{BATCH_KEY_LINE_BYTES_MAX, BATCH_REQUESTS_MAX},
};

const BEGIN: &str = "/v1/idempotency/begin";
const COMPLETE: &str = "/v1/idempotency/complete";
/// The approximate size of the response line for a new key or a completion.
const LINE_BYTES: usize = 160;

#[derive(Clone)]
pub struct BatchHandlers(Arc<(App, BatchItemHandler, BatchItemHandler)>);

impl BatchHandlers {
    pub fn new(app: &App, routes: &Routes) -> BatchHandlers {
        let [begin, complete] = [BEGIN, COMPLETE].map(|path| routes.batch_item_handler(path));
        BatchHandlers(Arc::new((app.clone(), begin, complete)))
    }
}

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
    begin: Field<RawObject>,
    /// A body of `POST /v1/idempotency/complete`.
    #[schema(value_type = CompleteBody, required = false)]
    complete: Field<RawObject>,
}

object!(BatchBody { requests });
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

enum BatchItem {
    Begin(Bytes),
    Complete(Bytes),
}

/// Parses the list of requests. An invalid request gets its own error, and doesn't fail the batch.
fn parse(body: &[u8]) -> Result<Vec<Result<BatchItem, Problem>>, Problem> {
    const ALLOWED: &str = "a list of 1 to 1000 objects with begin or complete";
    let mut validator = Validator::default();
    let BatchBody { requests } = read_object(body, &mut validator)?;
    let requests = validator.list(requests, "requests", ALLOWED);
    Ok(validator.finish(requests)?.into_iter().enumerate().map(parse_item).collect())
}

fn parse_item((at, item): (usize, Field<Object<ItemBody>>)) -> Result<BatchItem, Problem> {
    const ALLOWED: &str = "an object with either begin or complete, which is the body of that call";
    let (mut validator, path) = (Validator::default(), || format!("requests[{at}]"));
    let bytes = |body: RawObject| Bytes::copy_from_slice(body.text().as_bytes());
    let item = validator.required(item, path, ALLOWED).and_then(|item| match validator.object(item, "") {
        ItemBody { begin: Field::Given(body), complete: Field::Absent | Field::Null } => {
            Some(BatchItem::Begin(bytes(body)))
        }
        ItemBody { begin: Field::Absent | Field::Null, complete: Field::Given(body) } => {
            Some(BatchItem::Complete(bytes(body)))
        }
        _ => {
            validator.reject(path(), format!("must be {ALLOWED}"));
            None
        }
    });
    validator.finish(item)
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
    State(handlers): State<BatchHandlers>,
    caller: Caller,
    Extension(context): Extension<Arc<RequestContext>>,
    // All requests get this deadline from the context.
    _: Deadline,
    BudgetedBody { bytes, budget_permit }: BudgetedBody,
) -> Result<Response, Problem> {
    let (app, items) = (&handlers.0.0, parse(&bytes)?);
    let permit = app.key_permits.acquire(app, &caller, context.client, items.len())?;
    let bytes = items.len() * LINE_BYTES;
    Ok(lines::stream_lines(bytes, (permit, budget_permit), |writer| handle_items(handlers, context, items, writer))
        .await)
}

async fn handle_items(
    handlers: BatchHandlers,
    context: Arc<RequestContext>,
    items: Vec<Result<BatchItem, Problem>>,
    writer: LineWriter,
) {
    let (app, begin, complete) = &*handlers.0;
    let decide = async |(index, item)| {
        let (path, call, body) = match item {
            Ok(BatchItem::Begin(body)) => (BEGIN, begin, body),
            Ok(BatchItem::Complete(body)) => (COMPLETE, complete, body),
            Err(problem) => return write_response_line(&writer, index, Problem::into_response(problem)).await,
        };
        let response = reject_oversized_replay(call.call(context.clone(), body).await);
        app.frontend.metrics.record_batch_line(path, response.status());
        write_response_line(&writer, index, response).await;
    };
    let mut all = FuturesUnordered::new();
    for item in items.into_iter().enumerate() {
        all.push(decide(item));
    }
    while all.next().await.is_some() {}
}

/// Replaces a replay that is too large for a batch with an error. That is safe, because a replay changes nothing. The
/// handler fetches no large response, but escapes can make a small one six times as long.
fn reject_oversized_replay(response: Response) -> Response {
    let bytes = axum::body::HttpBody::size_hint(response.body()).lower();
    if response.headers().contains_key(onceward_http::REPLAYED) && bytes > u64::from(BATCH_KEY_LINE_BYTES_MAX) {
        return replay_too_large_problem().into_response();
    }
    response
}

async fn write_response_line(writer: &LineWriter, index: usize, response: Response) {
    let (mut head, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.expect("these bodies are in memory");
    head.headers.remove(header::CONTENT_TYPE);
    // The body of an error response already contains its status.
    let status = Some(head.status).filter(StatusCode::is_success).map(|status| status.as_u16());
    let line = LineBody { index, status, headers: Some(&head.headers).filter(|headers| !headers.is_empty()) };
    writer.write_line(|bytes, _| {
        serde_json::to_writer(&mut *bytes, &line).expect("strings and numbers are JSON");
        // Merge the two JSON objects. Neither is empty, so a comma replaces the closing brace of one and the opening
        // brace of the other.
        bytes.pop();
        bytes.push(b',');
        bytes.extend_from_slice(&body[1..]);
    });
}
