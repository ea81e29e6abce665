//! Handlers for polling, by which receivers that can't be called fetch their messages.
//!
//! A consumer is a name for which the cluster stores an offset. It reads a batch, processes it, and commits. If it
//! crashes before the commit, it gets the same messages again.

use std::{collections::BTreeMap, time::Duration};

use axum::{Json, extract::State, http::StatusCode};
use onceward_core::{
    faults::{self, Fault},
    idempotency::bounds::WAIT_MS_MAX,
    webhooks::{
        AppRef, ConsumerPosition, EndpointRef, MessageFilter, Name, PollStart, PolledMessage, PolledMessages,
        SetConsumerPosition, WebhookAction, WebhookAnswer, WebhookQuery, check_channel,
    },
};
use onceward_dispatch::{SigningKey, sign};
use onceward_http::{
    call::Deadline,
    json::{Field, Validator, object, read_allowing_nulls},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::{Problem, RequestPart},
};
use onceward_services::{
    Services,
    webhooks::{
        confidential::decrypt_signing_key,
        fields,
        page::{QueryParameters, parse_digits},
        problems::{invalid_field_problem, not_found_problem},
        request::{ResourceOwner, submit_action},
    },
};
use serde::Serialize;
use tokio::time::Instant as Until;
use utoipa::ToSchema;

use super::{
    message::{self, MessageOut},
    openapi_types::{AppPath, EndpointPath, InvalidRequestResponse, InvalidWriteResponse, LimitQuery},
    request::{FromPathParam, PathParam, WriteRequest},
};

/// A consumer's name, parsed from the path.
pub struct ConsumerName(Name);

impl FromPathParam for ConsumerName {
    const NAME: &'static str = "consumer_id";

    fn parse(text: &str) -> Result<ConsumerName, Problem> {
        Name::parse(text)
            .map(ConsumerName)
            .map_err(|error| invalid_field_problem(RequestPart::Path, Self::NAME, error.to_string()))
    }
}

/// Messages for a receiver that polls.
#[derive(Serialize, ToSchema)]
#[schema(as = PollingEndpointOut)]
pub struct PolledOut {
    data: Vec<PolledMessageOut>,
    /// Pass it as `iterator` to continue. For a consumer, this commits what it has read.
    iterator: String,
    /// True if there are no further messages now.
    done: bool,
}

/// A message, as it would be delivered.
#[derive(Serialize, ToSchema)]
#[schema(as = PollingEndpointMessageOut)]
pub struct PolledMessageOut {
    #[serde(flatten)]
    message: MessageOut,
    /// The number of the message for this endpoint. Commit it when the message is processed.
    offset: u64,
    /// The headers of a delivery: id, time, signature and number.
    headers: BTreeMap<String, String>,
    /// The payload byte for byte, as it is signed.
    body: String,
}

fn to_polled_out(services: &Services, polled: PolledMessages) -> Result<PolledOut, Problem> {
    let keys =
        polled.secrets.iter().map(|secret| decrypt_signing_key(services, secret)).collect::<Result<Vec<_>, _>>()?;
    let timestamp_s = services.clock.wall_ms() / 1_000;
    let signed = |found| to_signed_message_out(services, found, (polled.endpoint, &keys), timestamp_s);
    let data = polled.messages.into_iter().map(signed).collect();
    Ok(PolledOut { data, iterator: polled.reached.to_string(), done: polled.done })
}

fn to_signed_message_out(
    services: &Services,
    found: PolledMessage,
    (endpoint, keys): (onceward_core::webhooks::EndpointId, &[SigningKey]),
    timestamp_s: u64,
) -> PolledMessageOut {
    let PolledMessage { number, message } = found;
    let id = message.id.to_string();
    let event_type = ("onceward-event-type".to_owned(), message.event_type.as_str().to_owned());
    let test = message.is_test().then(|| ("onceward-test".to_owned(), "true".to_owned()));
    let message = message::to_message_out(message, true);
    let body = message.payload_text().to_owned();
    let signature = sign(keys, (endpoint, &id), timestamp_s, body.as_bytes());
    let mut headers = BTreeMap::from([("onceward-sequence".to_owned(), number.to_string()), event_type]);
    headers.extend(test);
    for prefix in &services.webhooks.header_prefixes.0 {
        headers.insert(format!("{prefix}-id"), id.clone());
        headers.insert(format!("{prefix}-timestamp"), timestamp_s.to_string());
        headers.insert(format!("{prefix}-signature"), signature.clone());
    }
    PolledMessageOut { message, offset: number, headers, body }
}

/// The query parameters that all polling requests share.
struct PollParams {
    iterator: Option<u64>,
    limit: u32,
    wait: Duration,
}

fn parse_offset(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

fn parse_poll_params(parameters: &mut QueryParameters) -> PollParams {
    const _: () = assert!(WAIT_MS_MAX == 30_000);
    let iterator = parameters.parse_with("iterator", "the iterator of an earlier answer", parse_offset);
    let wait_ms = parameters.parse_with("wait_ms", "a whole number from 0 to 30000", |value| {
        parse_digits(value).map(u64::from).filter(|wait_ms| *wait_ms <= WAIT_MS_MAX)
    });
    PollParams { iterator, limit: parameters.parse_limit(), wait: Duration::from_millis(wait_ms.unwrap_or(0)) }
}

async fn poll_messages(
    services: &Services,
    (owner, endpoint): (AppRef, EndpointRef),
    from: PollStart,
    filter: MessageFilter,
    PollParams { limit, wait, .. }: PollParams,
    deadline: Until,
) -> Result<PolledMessages, Problem> {
    let query = WebhookQuery::Poll { app: owner, endpoint, from, filter, limit };
    match services.node.poll_messages(query, Until::now() + wait, deadline).await? {
        WebhookAnswer::NotFound(what) => Err(not_found_problem(what)),
        answer => Ok(answer.try_into()?),
    }
}

/// Reads the messages of an endpoint with `polling`, the oldest first.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/poller/{endpoint_id}", tag = "webhooks", operation_id = "v1.message.poller.poll",
    params(
        AppPath,
        EndpointPath,
        LimitQuery,
        ("iterator" = Option<String>, Query, description = "the iterator of an earlier response: continues after it"),
        ("after" = Option<String>, Query, description = "begins with the first message since this instant (RFC 3339)"),
        ("event_type" = Option<String>, Query, description = "only messages of this type, or a group like `user.*`"),
        ("channel" = Option<String>, Query, description = "only messages on this channel"),
        (
            "wait_ms" = Option<u32>, Query,
            description = "how long to wait if there are no messages: 0 (default) to 30000"
        )
    ),
    responses(
        (status = 200, description = "the messages", body = PolledOut),
        (status = 404, description = "not_found: no such application or endpoint, or it isn't a polling endpoint"),
        InvalidRequestResponse,
        NoQuorumResponse,
    )
)]
pub async fn poll(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<PolledOut>, Problem> {
    let wanted = parse_poll_params(&mut parameters);
    let after = parameters.parse_timestamp("after");
    let event_type = parameters
        .parse_with("event_type", "an event type, or a group like user.*", |text| Name::parse_type_or_group(text).ok());
    let channel =
        parameters.parse_with("channel", "a channel", |text| check_channel(text).ok().map(|()| text.to_owned()));
    let filter = MessageFilter { event_types: event_type.map(|name| vec![name]), channel, ..MessageFilter::default() };
    let filter = parameters.finish(filter)?;
    let from = match (wanted.iterator, after) {
        (None, Some(wall_ms)) => PollStart::Time(wall_ms),
        (iterator, _) => PollStart::Number(iterator.unwrap_or(0)),
    };
    Ok(Json(to_polled_out(
        &services,
        poll_messages(&services, (owner, endpoint), from, filter, wanted, deadline).await?,
    )?))
}

/// Reads the messages after a consumer's committed offset. A new consumer begins with the oldest message.
///
/// With the `iterator` of an earlier response, the consumer commits everything up to there and continues.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/poller/{endpoint_id}/consumer/{consumer_id}", tag = "webhooks",
    operation_id = "v1.message.poller.consumer-poll",
    params(
        AppPath,
        EndpointPath,
        ("consumer_id" = String, Path, description = "a name that you choose; an endpoint has at most 100"),
        LimitQuery,
        ("iterator" = Option<String>, Query, description = "the iterator of an earlier response, once it is processed"),
        (
            "wait_ms" = Option<u32>, Query,
            description = "how long to wait if there are no messages: 0 (default) to 30000"
        )
    ),
    responses(
        (status = 200, description = "the messages", body = PolledOut),
        (status = 400, description = "limit_reached: the endpoint has 100 consumers"),
        (status = 404, description = "not_found: no such application or endpoint, or it isn't a polling endpoint"),
        InvalidRequestResponse,
        NoQuorumResponse,
        (
            status = 504,
            description = "outcome_unknown: the commit may or may not have been applied; retrying is safe"
        ),
    )
)]
pub async fn poll_as_consumer(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    PathParam(ConsumerName(consumer)): PathParam<ConsumerName>,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<PolledOut>, Problem> {
    let wanted = parse_poll_params(&mut parameters);
    parameters.finish(())?;
    let polled_endpoint = (owner, endpoint);
    let from = match wanted.iterator {
        Some(number) => {
            set_consumer_offset(
                &services,
                polled_endpoint.clone(),
                consumer.clone(),
                ConsumerPosition::Committed(number),
                deadline,
            )
            .await?;
            PollStart::Number(number)
        }
        None => PollStart::Consumer(consumer.clone()),
    };
    let polled =
        poll_messages(&services, polled_endpoint.clone(), from, MessageFilter::default(), wanted, deadline).await?;
    if faults::active(Fault::CommitOnRead) {
        set_consumer_offset(
            &services,
            polled_endpoint,
            consumer,
            ConsumerPosition::Committed(polled.reached),
            deadline,
        )
        .await?;
    }
    Ok(Json(to_polled_out(&services, polled)?))
}

/// Moves a consumer's offset. Returns the sequence number after which it continues reading.
async fn set_consumer_offset(
    services: &Services,
    (owner, endpoint): (AppRef, EndpointRef),
    consumer: Name,
    to: ConsumerPosition,
    deadline: Until,
) -> Result<u64, Problem> {
    submit_action(
        services,
        WebhookAction::SetConsumerPosition(SetConsumerPosition { app: owner, endpoint, consumer, to }),
        None,
        deadline,
    )
    .await
}

#[derive(ToSchema)]
#[schema(as = PollingCommitIn)]
pub struct CommitBody {
    /// Everything up to this offset is processed.
    #[schema(value_type = u64)]
    offset: Field<u64>,
}

object!(CommitBody { offset });

/// Commits a consumer's offset, marking everything up to it as processed. The offset never moves backward.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/poller/{endpoint_id}/consumer/{consumer_id}/commit", tag = "webhooks",
    operation_id = "v1.message.poller.consumer-commit", request_body = CommitBody,
    params(
        AppPath,
        EndpointPath,
        ("consumer_id" = String, Path, description = "a name that you choose; an endpoint has at most 100")
    ),
    responses(
        (status = 204, description = "committed"),
        (status = 400, description = "limit_reached: the endpoint has 100 consumers"),
        (status = 404, description = "not_found: no such application or endpoint, or it isn't a polling endpoint"),
        InvalidRequestResponse,
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn commit(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    PathParam(ConsumerName(consumer)): PathParam<ConsumerName>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<StatusCode, Problem> {
    let mut validator = Validator::default();
    let body: CommitBody = read_allowing_nulls(&call.body, &mut validator)?;
    let number = validator.number(body.offset, || "offset".to_owned(), 0..=u64::MAX, "a whole number");
    let number = validator.finish(number)?;
    set_consumer_offset(&services, (owner, endpoint), consumer, ConsumerPosition::Committed(number), deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(ToSchema)]
#[schema(as = PollingEndpointConsumerSeekIn)]
pub struct SeekBody {
    /// Resume at the first message that was published at or after this instant.
    #[schema(value_type = String, format = "date-time", required = false)]
    after: Field<String>,
    /// Resume after this offset. 0: at the oldest message.
    #[schema(value_type = u64, required = false)]
    offset: Field<u64>,
}

object!(SeekBody { after, offset });

fn parse_seek(body: &[u8]) -> Result<ConsumerPosition, Problem> {
    let mut validator = Validator::default();
    let body: SeekBody = read_allowing_nulls(body, &mut validator)?;
    let has_time = !matches!(body.after, Field::Absent | Field::Null);
    let has_number = !matches!(body.offset, Field::Absent | Field::Null);
    let to = match (has_time, has_number) {
        (true, false) => fields::parse_timestamp(&mut validator, body.after, "after").map(ConsumerPosition::Time),
        (false, true) => {
            let number = validator.number(body.offset, || "offset".to_owned(), 0..=u64::MAX, "a whole number");
            number.map(ConsumerPosition::Number)
        }
        _ => {
            validator.reject("after", "or offset must be given, and not both");
            None
        }
    };
    validator.finish(to)
}

#[derive(Serialize, ToSchema)]
#[schema(as = PollingEndpointConsumerSeekOut)]
pub struct SeekOut {
    /// Where the consumer resumes.
    iterator: String,
}

/// Moves a consumer forward or back to a time or offset.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/poller/{endpoint_id}/consumer/{consumer_id}/seek", tag = "webhooks",
    operation_id = "v1.message.poller.consumer-seek", request_body = SeekBody,
    params(
        AppPath,
        EndpointPath,
        ("consumer_id" = String, Path, description = "a name that you choose; an endpoint has at most 100"),
        (
            "idempotency-key" = Option<String>, Header,
            description = "1 to 255 bytes; retrying with the same key returns the same response"
        )
    ),
    responses(
        (status = 200, description = "moved", body = SeekOut),
        (status = 400, description = "limit_reached: the endpoint has 100 consumers"),
        (status = 404, description = "not_found: no such application or endpoint, or it isn't a polling endpoint"),
        InvalidWriteResponse,
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn seek(
    State(services): State<Services>,
    owner: ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    PathParam(ConsumerName(consumer)): PathParam<ConsumerName>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Json<SeekOut>, Problem> {
    let to = parse_seek(&call.body)?;
    let request = call.request_key(owner.idempotency_scope());
    let seek = WebhookAction::SetConsumerPosition(SetConsumerPosition { app: owner.0, endpoint, consumer, to });
    let number: u64 = submit_action(&services, seek, request, deadline).await?;
    Ok(Json(SeekOut { iterator: number.to_string() }))
}
