//! Handlers for deliveries. A delivery is the state of one message at one endpoint that it matched.

use axum::{Json, extract::State};
use onceward_core::webhooks::{DeliveryStatus, DeliveryView, EndpointId, ListPage, MessageRef, WebhookQuery};
use onceward_http::{auth::Caller, call::Deadline, openapi::NoQuorumResponse, problem::Problem};
use onceward_services::{
    Services,
    instant::Instant,
    webhooks::{
        confidential::decrypt_secret_path,
        page::{ListBody, QueryParameters},
        request::{ResourceOwner, run_query},
    },
};
use onceward_settings::Permission;
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    endpoint::{EndpointCommonOut, to_common_out},
    openapi_types::{AppPath, InvalidRequestResponse, IteratorQuery, LimitQuery, MessagePath},
    request::PathParam,
};

/// The status of a delivery or an attempt, with Svix's number and name for it.
pub struct SvixStatus {
    pub number: u8,
    pub text: &'static str,
}

impl SvixStatus {
    pub const SUCCESS: SvixStatus = SvixStatus { number: 0, text: "success" };
    pub const FAIL: SvixStatus = SvixStatus { number: 2, text: "fail" };
    /// The delivery is blocked by something other than its retry schedule.
    pub const PENDING: SvixStatus = SvixStatus { number: 1, text: "pending" };
    /// The delivery has a scheduled attempt.
    pub const SENDING: SvixStatus = SvixStatus { number: 3, text: "sending" };

    /// Converts a delivery's status. A pending delivery has a next attempt unless its endpoint is disabled or other
    /// deliveries come first.
    pub fn from_delivery(status: DeliveryStatus, next_attempt_wall_ms: Option<u64>) -> SvixStatus {
        match status {
            DeliveryStatus::Succeeded => SvixStatus::SUCCESS,
            DeliveryStatus::Pending if next_attempt_wall_ms.is_some() => SvixStatus::SENDING,
            DeliveryStatus::Pending | DeliveryStatus::Offered => SvixStatus::PENDING,
            // There will be no further automatic attempt.
            DeliveryStatus::Failed | DeliveryStatus::Withheld => SvixStatus::FAIL,
        }
    }
}

/// An endpoint that a message matched, and the state of its delivery.
#[derive(Serialize, ToSchema)]
#[schema(as = MessageEndpointOut)]
#[serde(rename_all = "camelCase")]
pub struct DeliveryOut {
    id: String,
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
    #[serde(flatten)]
    common: EndpointCommonOut,
}

/// Converts a delivery to its API representation. Returns `None` if its endpoint was deleted so long ago that nothing
/// is known about it.
fn to_delivery_out(services: &Services, caller: &Caller, delivery: DeliveryView) -> Option<DeliveryOut> {
    let status = SvixStatus::from_delivery(delivery.status, delivery.next_attempt_wall_ms);
    let mut endpoint = delivery.endpoint?;
    let may_read = caller.portal_token_id().is_some() || caller.check_permission(Permission::Webhooks).is_ok();
    match may_read && !endpoint.spec.has_secret_path() {
        true => decrypt_secret_path(services, &mut endpoint.spec),
        false => endpoint.spec.url = endpoint.spec.public_url(),
    }
    Some(DeliveryOut {
        id: delivery.endpoint_id.to_string(),
        status: status.number,
        status_text: status.text,
        next_attempt: delivery.next_attempt_wall_ms.map(Instant::from_wall_ms),
        blocking: delivery.blocks,
        skipped: delivery.skipped,
        common: to_common_out(endpoint),
    })
}

/// Lists the endpoints that a message matched, by age, with the state of each delivery.
///
/// If an endpoint was disabled when the message arrived, the status is `fail`: the message is not sent automatically
/// later.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/msg/{msg_id}/endpoint", tag = "webhooks",
    operation_id = "v1.message-attempt.list-attempted-destinations",
    params(AppPath, MessagePath, LimitQuery, IteratorQuery),
    responses(
        (status = 200, description = "a page of the list", body = ListBody<DeliveryOut>),
        (status = 404, description = "not_found: no such application or message"),
        InvalidRequestResponse,
        NoQuorumResponse,
    )
)]
pub async fn list_deliveries(
    State(services): State<Services>,
    caller: Caller,
    ResourceOwner(owner): ResourceOwner,
    PathParam(message): PathParam<MessageRef>,
    Deadline(deadline): Deadline,
    mut parameters: QueryParameters,
) -> Result<Json<ListBody<DeliveryOut>>, Problem> {
    let page = parameters.parse_page_request(false, |text| EndpointId::parse(text).map(|id| id.0));
    let page = parameters.finish(page)?;
    let found: ListPage<DeliveryView> =
        run_query(&services, WebhookQuery::Deliveries { app: owner, message, page }, deadline).await?;
    let text = |id| EndpointId(id).to_string();
    let to_out = |delivery| to_delivery_out(&services, &caller, delivery);
    let list = ListBody::new(found, page.backwards, text, |delivery| delivery.endpoint_id.0, to_out);
    Ok(Json(ListBody {
        data: list.data.into_iter().flatten().collect(),
        iterator: list.iterator,
        prev_iterator: list.prev_iterator,
        done: list.done,
    }))
}
