//! Handlers for an endpoint's messages: their delivery status, their counts, and sending an example.

use axum::{Json, extract::State};
use onceward_core::webhooks::{
    DeliveryStatus, EndpointMessageView, EndpointRef, EndpointView, ListPage, MessageId, Tally, WebhookQuery,
};
use onceward_http::{
    auth::Caller,
    call::Deadline,
    json::{Field, RawObject, Validator, object, read_allowing_nulls},
    openapi::{NoQuorumResponse, NotAppliedResponse},
    problem::{Problem, RequestPart},
};
use onceward_services::{
    Services,
    instant::Instant,
    webhooks::{
        endpoint_message::{example_message, publish_to_endpoint, test_message},
        fields::{self, BodyKind},
        message::parse_payload,
        page::{ListBody, QueryParameters, days_ago_ms, parse_digits},
        problems::invalid_field_problem,
        request::{ResourceOwner, query_page, run_query},
    },
};
use onceward_settings::Permission;
use serde::Serialize;
use tokio::time::Instant as Until;
use utoipa::ToSchema;

use super::{
    delivery::SvixStatus,
    message::{self, MessageOut},
    openapi_types::{
        AppPath, EndpointNotFoundResponse, EndpointPath, ExpandedStatusesQuery, InvalidRequestResponse, IteratorQuery,
        LimitQuery, OutcomeUnknownResponse,
    },
    request::{PathParam, WriteRequest},
};

/// How many days back the statistics can go.
const STATS_DAYS_MAX: u64 = 28;

/// An endpoint's message, with its delivery status.
#[derive(Serialize, ToSchema)]
#[schema(as = EndpointMessageOut)]
#[serde(rename_all = "camelCase")]
pub struct EndpointMessageOut {
    #[serde(flatten)]
    message: MessageOut,
    /// 0: success, 1: pending (the endpoint is disabled, other messages come first, or the receiver has not read it),
    /// 2: fail, 3: sending.
    status: u8,
    status_text: &'static str,
    /// When the next attempt is due. Null unless the status is 3.
    #[schema(value_type = Option<String>, format = "date-time")]
    next_attempt: Option<Instant>,
    /// The message's retries are exhausted, and other messages wait until it is skipped or delivered.
    blocking: bool,
    /// The status is 2 because the message was skipped.
    skipped: bool,
}

fn to_endpoint_message_out(found: EndpointMessageView, with_content: bool) -> EndpointMessageOut {
    let status = SvixStatus::from_delivery(found.status, found.next_attempt_wall_ms);
    EndpointMessageOut {
        message: message::to_message_out(found.message, with_content),
        status: status.number,
        status_text: status.text,
        next_attempt: found.next_attempt_wall_ms.map(Instant::from_wall_ms),
        blocking: found.blocks,
        skipped: found.skipped,
    }
}

/// Lists the messages that an endpoint matched, newest first, with their delivery status.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/msg", tag = "webhooks",
    operation_id = "v1.message-attempt.list-attempted-messages",
    params(
        AppPath,
        EndpointPath,
        LimitQuery,
        IteratorQuery,
        ("status" = Option<u8>, Query, description = "0 (success), 1 (pending), 2 (fail) or 3 (sending)"),
        ("event_types" = Option<String>, Query, description = "only these types or groups (`a.*`), with commas"),
        ("channel" = Option<String>, Query, description = "only messages on this channel"),
        ("tag" = Option<String>, Query, description = "only messages with this tag"),
        ("before" = Option<String>, Query, description = "only messages published before this instant (RFC 3339)"),
        ("after" = Option<String>, Query, description = "only messages published at or after this instant (RFC 3339)"),
        ("with_content" = Option<bool>, Query, description = "include payloads; default true"),
        ExpandedStatusesQuery
    ),
    responses(
        (status = 200, description = "a page of the list", body = ListBody<EndpointMessageOut>),
        EndpointNotFoundResponse,
        InvalidRequestResponse,
        NoQuorumResponse,
    )
)]
pub async fn list_endpoint_messages(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<ListBody<EndpointMessageOut>>, Problem> {
    let page = parameters.parse_page_request(true, |text| MessageId::parse(text).map(|id| id.0));
    let requested =
        parameters.parse_with("status", "0, 1, 2 or 3", |value| parse_digits(value).filter(|status| *status <= 3));
    let filter = parameters.parse_message_filter();
    let with_payload = parameters.parse_bool("with_content", true);
    parameters.validate_expanded_statuses();
    let (filter, with_payload) = parameters.finish((filter, with_payload))?;
    let status = requested.map(|status| match status {
        0 => DeliveryStatus::Succeeded,
        2 => DeliveryStatus::Failed,
        _ => DeliveryStatus::Pending,
    });
    let query = |page| {
        let (app, endpoint, filter) = (owner.clone(), endpoint.clone(), filter.clone());
        WebhookQuery::MessagesOfEndpoint { app, endpoint, filter, status, with_payload, page }
    };
    let mut found: ListPage<EndpointMessageView> = query_page(&services, page, query, deadline).await?;
    // The shard can't tell "pending" from "sending" by its filter, because that depends only on the endpoint. So filter
    // here.
    found.items.retain(|message| {
        requested.is_none_or(|requested| {
            requested == u32::from(SvixStatus::from_delivery(message.status, message.next_attempt_wall_ms).number)
        })
    });
    let text = |id| MessageId(id).to_string();
    let out = |message| to_endpoint_message_out(message, with_payload);
    Ok(Json(ListBody::new(found, page.backwards, text, |found| found.message.id.0, out)))
}

/// An endpoint's message counts by status.
#[derive(Serialize, ToSchema)]
#[schema(as = EndpointStats)]
pub struct StatsOut {
    success: u64,
    /// They wait for the endpoint to be enabled.
    pending: u64,
    fail: u64,
    sending: u64,
    /// They arrived while the endpoint was disabled. `recover` sends them.
    canceled: u64,
}

/// Counts an endpoint's messages by delivery status.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/stats", tag = "webhooks",
    operation_id = "v1.endpoint.get-stats",
    params(
        AppPath,
        EndpointPath,
        (
            "since" = Option<String>, Query,
            description = "only messages published at or after this instant (RFC 3339), at most 28 days ago; default: all that are kept"
        ),
        ("until" = Option<String>, Query, description = "only messages published before this instant (RFC 3339)")
    ),
    responses(
        (status = 200, description = "the numbers", body = StatsOut),
        (status = 400, description = "invalid_request: `since` is too long ago"),
        EndpointNotFoundResponse,
        InvalidRequestResponse,
        (status = 503, description = "unavailable: no quorum to read from, or too many messages to count in time"),
    )
)]
pub async fn get_stats(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<StatsOut>, Problem> {
    let times = (parameters.parse_timestamp("since"), parameters.parse_timestamp("until"));
    let (since, until) = parameters.finish(times)?;
    if since.is_some_and(|since| since < days_ago_ms(STATS_DAYS_MAX)) {
        return Err(Problem::invalid("since must be at most 28 days ago"));
    }
    let found = WebhookQuery::Endpoint { app: owner.clone(), endpoint: endpoint.clone() };
    let found: EndpointView = run_query(&services, found, deadline).await?;
    let (since_wall_ms, until_wall_ms) = (since.unwrap_or(0), until.unwrap_or(u64::MAX));
    let (mut sum, mut before) = (Tally::default(), None);
    loop {
        let (app_ref, endpoint) = (owner.clone(), endpoint.clone());
        let query = WebhookQuery::Tally { app: app_ref, endpoint, since_wall_ms, until_wall_ms, before };
        let counted: Tally = run_query(&services, query, deadline).await?;
        sum.succeeded += counted.succeeded;
        sum.pending += counted.pending;
        sum.failed += counted.failed;
        sum.withheld += counted.withheld;
        before = counted.next;
        if before.is_none() {
            break;
        }
        if Until::now() >= deadline {
            return Err(Problem::unavailable("there are too many messages to count in time: ask for a shorter time"));
        }
    }
    let (pending, sending) = if found.spec.disabled { (sum.pending, 0) } else { (0, sum.pending) };
    Ok(Json(StatsOut { success: sum.succeeded, pending, fail: sum.failed, sending, canceled: sum.withheld }))
}

#[derive(ToSchema)]
#[schema(as = EventExampleIn)]
pub struct ExampleBody {
    /// An event type whose schema has an example, or `svix.ping`.
    #[schema(value_type = String, max_length = 256, pattern = "^[a-zA-Z0-9\\-_.]+$", rename = "eventType")]
    event_type: Field<String>,
    /// Which of the schema's `examples` is sent. Default: 0, the first.
    #[schema(value_type = u64, required = false, rename = "exampleIndex")]
    example_index: Field<u64>,
    /// Sent instead of the schema's example. That needs the permission `publish`, too.
    #[schema(value_type = Object, required = false)]
    payload: Field<RawObject>,
}

object!(ExampleBody { event_type: "eventType", example_index: "exampleIndex", payload });

/// Sends an endpoint an example message. No other endpoint gets it.
///
/// The message has the tag `onceward:test`, and its deliveries have the header `onceward-test: true`.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/send-example", tag = "webhooks",
    operation_id = "v1.endpoint.send-example", request_body = ExampleBody,
    params(
        AppPath,
        EndpointPath,
        (
            "idempotency-key" = Option<String>, Header,
            description = "1 to 255 bytes; retrying with the same key returns the same response"
        )
    ),
    responses(
        (status = 200, description = "the message, which will be delivered", body = MessageOut),
        (status = 404, description = "not_found: no such application, endpoint or event type"),
        (status = 422, description = "invalid_request, also if the event type has no example; fingerprint_mismatch"),
        NotAppliedResponse,
        OutcomeUnknownResponse,
    )
)]
pub async fn send_example(
    State(services): State<Services>,
    owner: ResourceOwner,
    caller: Caller,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Json<MessageOut>, Problem> {
    let mut validator = Validator::default();
    let body: ExampleBody = read_allowing_nulls(&call.body, &mut validator)?;
    let event_type = fields::parse_name(&mut validator, body.event_type, "eventType");
    let index = validator.optional(body.example_index, || "exampleIndex".to_owned(), "a whole number");
    let payload = BodyKind::Whole.parse_optional(body.payload, |field| parse_payload(&mut validator, field, "payload"));
    let event_type = validator.finish(event_type)?;
    let message = match payload {
        Some(payload) => {
            caller.check_permission(Permission::Publish)?;
            let message = test_message(event_type, payload);
            let checked = services.schemas.check(services.node.as_ref(), &message);
            checked.map_err(|why| invalid_field_problem(RequestPart::Body, "payload", why))?;
            message
        }
        None => example_message(&services, event_type, index.unwrap_or(0), deadline).await?,
    };
    let request = call.request_key(owner.idempotency_scope());
    Ok(Json(message::to_message_out(
        publish_to_endpoint(&services, owner.0, endpoint, message, request, deadline).await?,
        true,
    )))
}
