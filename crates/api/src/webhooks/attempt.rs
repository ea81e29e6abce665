//! Handlers for delivery attempts and the receivers' responses to them.

use std::collections::{BTreeMap, BTreeSet};

use axum::{Json, extract::State, http::StatusCode};
use futures::{StreamExt, TryStreamExt, stream};
use onceward_core::webhooks::{
    AppRef, AttemptFilter, AttemptStatus, AttemptView, DeliveryAttemptId, EndpointRef, ExpungeAttempt, ListPage,
    MessageId, MessageRef, PageRequest, Resend, SkipDelivery, WebhookAction, WebhookAnswer, WebhookQuery,
};
use onceward_http::{
    call::Deadline,
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::Problem,
};
use onceward_services::{
    Services,
    instant::Instant,
    webhooks::{
        fields::{STATUS_CODE_CLASS_ALLOWED, status_code_class},
        page::{ListBody, QueryParameters, parse_digits},
        request::{ResourceOwner, query_page, run_query, submit_action},
    },
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    delivery::SvixStatus,
    message::{self, MessageOut},
    openapi_types::{
        AppPath, EndpointNotFoundResponse, EndpointPath, ExpandedStatusesQuery, InvalidRequestResponse,
        InvalidWriteResponse, IteratorQuery, LimitQuery, MessagePath, OutcomeUnknownResponse,
    },
    request::{PathParam, WriteRequest},
};

/// The number of messages that are read concurrently for `with_msg`.
const CONCURRENT_READS: usize = 16;

/// An attempt to deliver a message. Its status is `fail` whether or not another attempt follows. The delivery says when
/// the next one is due.
#[derive(Serialize, ToSchema)]
#[schema(as = MessageAttemptOut)]
#[serde(rename_all = "camelCase")]
pub struct AttemptOut {
    id: String,
    endpoint_id: String,
    msg_id: String,
    url: String,
    /// The first 16 KiB of the response body, or what went wrong.
    response: String,
    /// 0 if no response came.
    response_status_code: u16,
    response_duration_ms: u32,
    /// 0: success, 2: fail.
    status: u8,
    status_text: &'static str,
    /// 0: scheduled, 1: triggered manually.
    trigger_type: u8,
    #[schema(value_type = String, format = "date-time")]
    timestamp: Instant,
    /// Only with `with_msg`: the message, without its payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    msg: Option<MessageOut>,
}

fn to_attempt_out(attempt: AttemptView, with_content: bool) -> AttemptOut {
    let status = match attempt.status {
        AttemptStatus::Succeeded => SvixStatus::SUCCESS,
        AttemptStatus::Retrying | AttemptStatus::Failed => SvixStatus::FAIL,
    };
    AttemptOut {
        id: attempt.id.to_string(),
        endpoint_id: attempt.endpoint.to_string(),
        msg_id: attempt.message.to_string(),
        url: onceward_core::webhooks::public_url(&attempt.response.url),
        response: if with_content { attempt.response.body } else { "{}".to_owned() },
        response_status_code: attempt.response.status_code,
        response_duration_ms: attempt.response.duration_ms,
        status: status.number,
        status_text: status.text,
        trigger_type: attempt.is_resend.into(),
        timestamp: Instant::from_wall_ms(attempt.response.started_wall_ms),
        msg: None,
    }
}

/// The query parameters of a request to list attempts.
struct AttemptListQuery {
    page: PageRequest,
    filter: AttemptFilter,
    with_content: bool,
    with_msg: bool,
    /// Whether the requested status is one that no attempt ever has, so that the list is empty.
    matches_nothing: bool,
}

fn parse_list_query(
    mut parameters: QueryParameters,
    endpoint: Option<EndpointRef>,
) -> Result<AttemptListQuery, Problem> {
    let page = parameters.parse_page_request(true, |text| DeliveryAttemptId::parse(text).map(|id| id.0));
    let status =
        parameters.parse_with("status", "0, 1, 2, 3 or 4", |value| parse_digits(value).filter(|status| *status <= 4));
    let class = parameters.parse_with("status_code_class", STATUS_CODE_CLASS_ALLOWED, |value| {
        status_code_class(parse_digits(value)?.into())
    });
    let filter = AttemptFilter {
        message: parameters.parse_message_filter(),
        status: match status {
            Some(0) => Some(AttemptStatus::Succeeded),
            Some(2) => Some(AttemptStatus::Failed),
            _ => None,
        },
        status_code_class: class,
        endpoint,
    };
    let with_content = parameters.parse_bool("with_content", true);
    let with_msg = parameters.parse_bool("with_msg", false);
    parameters.validate_expanded_statuses();
    let matches_nothing = matches!(status, Some(1 | 3 | 4));
    parameters.finish(AttemptListQuery { page, filter, with_content, with_msg, matches_nothing })
}

async fn list_attempts(
    services: &Services,
    query: impl Fn(AttemptFilter, PageRequest) -> WebhookQuery,
    list: AttemptListQuery,
    deadline: Deadline,
) -> Result<Json<ListBody<AttemptOut>>, Problem> {
    let Deadline(deadline) = deadline;
    let query = |page| query(list.filter.clone(), page);
    let owner = query(list.page).app().cloned().filter(|_| list.with_msg);
    let mut found: ListPage<AttemptView> = query_page(services, list.page, query, deadline).await?;
    if list.matches_nothing {
        found = ListPage { items: Vec::new(), done: true, cursor: None };
    }
    let messages = match owner {
        Some(owner) => {
            fetch_messages(services, &owner, found.items.iter().map(|attempt| attempt.message).collect(), deadline)
                .await?
        }
        None => BTreeMap::new(),
    };
    Ok(Json(ListBody::new(
        found,
        list.page.backwards,
        |id| DeliveryAttemptId(id).to_string(),
        |attempt| attempt.id.0,
        |attempt| AttemptOut {
            msg: messages.get(&attempt.message).cloned(),
            ..to_attempt_out(attempt, list.with_content)
        },
    )))
}

/// Reads messages without their payloads. Messages that have been removed in the meantime are omitted.
async fn fetch_messages(
    services: &Services,
    owner: &AppRef,
    ids: BTreeSet<MessageId>,
    deadline: tokio::time::Instant,
) -> Result<BTreeMap<MessageId, MessageOut>, Problem> {
    let read = |id| {
        let query = WebhookQuery::Message { app: owner.clone(), message: MessageRef::Id(id), with_payload: false };
        services.node.webhook_query(query, deadline)
    };
    let answers: Vec<WebhookAnswer> =
        stream::iter(ids).map(read).buffer_unordered(CONCURRENT_READS).try_collect().await?;
    let found = answers.into_iter().filter_map(|answer| match answer {
        WebhookAnswer::Message(found) => Some((found.id, message::to_message_out(found, false))),
        _ => None,
    });
    Ok(found.collect())
}

/// Lists the attempts to deliver a message, newest first.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/attempt/msg/{msg_id}", tag = "webhooks",
    operation_id = "v1.message-attempt.list-by-msg",
    params(
        AppPath,
        MessagePath,
        LimitQuery,
        IteratorQuery,
        ("status" = Option<u8>, Query, description = "0 (success) or 2 (fail)"),
        ("status_code_class" = Option<u16>, Query, description = "0 (no response), 100, 200, 300, 400 or 500"),
        ("endpoint_id" = Option<String>, Query, description = "only attempts to this endpoint, by id or uid"),
        ("event_types" = Option<String>, Query, description = "only these types or groups (`a.*`), with commas"),
        ("channel" = Option<String>, Query, description = "only messages on this channel"),
        ("tag" = Option<String>, Query, description = "only messages with this tag"),
        ("before" = Option<String>, Query, description = "before this instant (RFC 3339)"),
        ("after" = Option<String>, Query, description = "at or after this instant (RFC 3339)"),
        ("with_content" = Option<bool>, Query, description = "include the receivers' responses; default true"),
        ("with_msg" = Option<bool>, Query, description = "include the message, without its payload; default false"),
        ExpandedStatusesQuery
    ),
    responses(
        (status = 200, description = "a page of the list", body = ListBody<AttemptOut>),
        (status = 404, description = "not_found: no such application, message or endpoint"),
        InvalidRequestResponse,
        NoQuorumResponse,
    )
)]
pub async fn list_attempts_of_message(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(message): PathParam<MessageRef>,
    deadline: Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<ListBody<AttemptOut>>, Problem> {
    let endpoint =
        parameters.parse_with("endpoint_id", "an endpoint's id or uid", |value| EndpointRef::parse(value).ok());
    let query =
        |filter, page| WebhookQuery::AttemptsOfMessage { app: owner.clone(), message: message.clone(), filter, page };
    list_attempts(&services, query, parse_list_query(parameters, endpoint)?, deadline).await
}

/// Lists the attempts to deliver messages to an endpoint, newest first.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/attempt/endpoint/{endpoint_id}", tag = "webhooks",
    operation_id = "v1.message-attempt.list-by-endpoint",
    params(
        AppPath,
        EndpointPath,
        LimitQuery,
        IteratorQuery,
        ("status" = Option<u8>, Query, description = "0 (success) or 2 (fail)"),
        ("status_code_class" = Option<u16>, Query, description = "0 (no response), 100, 200, 300, 400 or 500"),
        ("event_types" = Option<String>, Query, description = "only these types or groups (`a.*`), with commas"),
        ("channel" = Option<String>, Query, description = "only messages on this channel"),
        ("tag" = Option<String>, Query, description = "only messages with this tag"),
        ("before" = Option<String>, Query, description = "before this instant (RFC 3339)"),
        ("after" = Option<String>, Query, description = "at or after this instant (RFC 3339)"),
        ("with_content" = Option<bool>, Query, description = "include the receiver's response; default true"),
        ("with_msg" = Option<bool>, Query, description = "include the messages, without their payloads; default false"),
        ExpandedStatusesQuery
    ),
    responses(
        (status = 200, description = "a page of the list", body = ListBody<AttemptOut>),
        EndpointNotFoundResponse,
        InvalidRequestResponse,
        NoQuorumResponse,
    )
)]
pub async fn list_attempts_of_endpoint(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    deadline: Deadline,
    parameters: QueryParameters,
) -> Result<Json<ListBody<AttemptOut>>, Problem> {
    let query = |filter, page| WebhookQuery::AttemptsOfEndpoint {
        app: owner.clone(),
        endpoint: endpoint.clone(),
        filter,
        page,
    };
    list_attempts(&services, query, parse_list_query(parameters, None)?, deadline).await
}

/// Returns an attempt.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/msg/{msg_id}/attempt/{attempt_id}", tag = "webhooks",
    operation_id = "v1.message-attempt.get",
    params(
        AppPath,
        MessagePath,
        ("attempt_id" = String, Path)
    ),
    responses(
        (status = 200, description = "the attempt", body = AttemptOut),
        (status = 404, description = "not_found: no such application, message or attempt"),
        NoQuorumResponse,
    )
)]
pub async fn get_attempt(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(message): PathParam<MessageRef>,
    PathParam(attempt): PathParam<DeliveryAttemptId>,
    Deadline(deadline): Deadline,
) -> Result<Json<AttemptOut>, Problem> {
    let found = run_query(&services, WebhookQuery::Attempt { app: owner, message, attempt }, deadline).await?;
    Ok(Json(to_attempt_out(found, true)))
}

/// Redelivers a message to an endpoint, whatever its delivery status.
///
/// The endpoint gets it even if it did not match the message. If the message waits for a retry, its schedule is
/// unchanged.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/msg/{msg_id}/endpoint/{endpoint_id}/resend", tag = "webhooks",
    operation_id = "v1.message-attempt.resend",
    params(
        AppPath,
        MessagePath,
        EndpointPath,
        (
            "idempotency-key" = Option<String>, Header,
            description = "1 to 255 bytes; retrying with the same key returns the same response"
        )
    ),
    responses(
        (status = 202, description = "it will be sent", body = EmptyOut),
        (status = 400, description = "missing_payload: the payload is no longer kept"),
        (status = 404, description = "not_found: no such application, message or endpoint"),
        InvalidWriteResponse,
        NotAppliedResponse,
        OutcomeUnknownResponse,
    )
)]
pub async fn resend(
    State(services): State<Services>,
    owner: ResourceOwner,
    PathParam(message): PathParam<MessageRef>,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<(StatusCode, Json<EmptyOut>), Problem> {
    let request = call.request_key(owner.idempotency_scope());
    let resend = Resend { app: owner.0, message, endpoint };
    submit_action::<()>(&services, WebhookAction::Resend(resend), request, deadline).await?;
    Ok((StatusCode::ACCEPTED, Json(EmptyOut {})))
}

/// Stops delivering a message to an endpoint. On an ordered endpoint, the next message follows.
///
/// An attempt that is running can still deliver it.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/msg/{msg_id}/endpoint/{endpoint_id}/skip", tag = "webhooks",
    operation_id = "v1.message-attempt.skip",
    params(AppPath, MessagePath, EndpointPath),
    responses(
        (status = 204, description = "it is not sent any more; one that was delivered is unchanged"),
        (
            status = 404,
            description = "not_found: no such application or endpoint, or the endpoint doesn't get this message"
        ),
        InvalidRequestResponse,
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn skip(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(message): PathParam<MessageRef>,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
) -> Result<StatusCode, Problem> {
    submit_action::<()>(&services, WebhookAction::Skip(SkipDelivery { app: owner, message, endpoint }), None, deadline)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// An empty object.
#[derive(Serialize, ToSchema)]
#[schema(as = EmptyResponse)]
pub struct EmptyOut {}

/// Removes a receiver's stored response.
#[utoipa::path(
    delete, path = "/api/v1/app/{app_id}/msg/{msg_id}/attempt/{attempt_id}/content", tag = "webhooks",
    operation_id = "v1.message-attempt.expunge-content",
    params(
        AppPath,
        MessagePath,
        ("attempt_id" = String, Path)
    ),
    responses(
        (status = 204, description = "removed; the attempt shows EXPUNGED instead"),
        (status = 404, description = "not_found: no such application, message or attempt"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn expunge_attempt(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(message): PathParam<MessageRef>,
    PathParam(attempt): PathParam<DeliveryAttemptId>,
    Deadline(deadline): Deadline,
) -> Result<StatusCode, Problem> {
    let expunge = ExpungeAttempt { app: owner, message, attempt };
    submit_action::<()>(&services, WebhookAction::ExpungeAttempt(expunge), None, deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}
