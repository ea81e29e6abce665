//! Parses messages, and creates the application that one names. A payload is stored and sent byte for byte.

use bytes::Bytes;
use onceward_core::webhooks::{
    AppView, CreateApp, Name, NewMessage, WebhookAction,
    bounds::{MESSAGE_CHANNELS_MAX, ORDERING_KEY_BYTES_MAX, PAYLOAD_BYTES_MAX, TAGS_MAX},
    check_channel, check_tag,
};
use onceward_http::{
    auth::Caller,
    json::{Field, Object, RawObject, Validator, object},
    problem::Problem,
};
use onceward_settings::Permission;
use serde::Deserialize;
use tokio::time::Instant as Until;
use utoipa::ToSchema;

use super::{
    app::AppBody,
    fields::{self, SetIn},
    request::submit_action,
};
use crate::{Services, bounds::PAYLOAD_DEPTH_MAX};

const DAY_HOURS: u64 = 24;
const HOUR_US: u64 = 3_600_000_000;

#[derive(ToSchema)]
#[schema(as = MessageIn)]
pub struct MessageBody {
    #[schema(value_type = String, max_length = 256, pattern = "^[a-zA-Z0-9\\-_.]+$", rename = "eventType")]
    pub event_type: Field<String>,
    /// Sent to endpoints byte for byte as you wrote it. At most 1 MiB, and 128 levels deep.
    #[schema(value_type = Object)]
    pub payload: Field<RawObject>,
    /// An alias for `payload`. Give only one of them.
    #[schema(value_type = Object, required = false)]
    data: Field<RawObject>,
    /// Your id for the message, so that a retry is safe: publishing again with the same id and content returns the
    /// first message. With other content it is a conflict.
    #[schema(
        value_type = String, required = false, max_length = 256, pattern = "^[a-zA-Z0-9\\-_.]+$", rename = "eventId"
    )]
    pub event_id: Field<String>,
    /// An endpoint with channels gets the message only if it lists one of these. An endpoint without channels gets
    /// every message.
    #[schema(value_type = Vec<String>, required = false, min_items = 1, max_items = 5)]
    pub channels: Field<SetIn<MESSAGE_CHANNELS_MAX>>,
    /// Labels by which messages can be listed.
    #[schema(value_type = Vec<String>, required = false, max_items = 8)]
    pub tags: Field<SetIn<TAGS_MAX>>,
    /// Endpoints with the ordering `fifo_by_key` get messages with the same key one after the other, in the order of
    /// publishing.
    #[schema(value_type = String, required = false, max_length = 255, rename = "orderingKey")]
    pub ordering_key: Field<String>,
    /// The number of days for which the payload is kept. It is never kept longer than the message, which is also the
    /// default.
    #[schema(value_type = u64, required = false, minimum = 1, maximum = 90, rename = "payloadRetentionPeriod")]
    payload_retention_period: Field<u64>,
    /// The same in hours. If both are given, the hours apply.
    #[schema(value_type = u64, required = false, minimum = 1, maximum = 2160, rename = "payloadRetentionHours")]
    payload_retention_hours: Field<u64>,
    /// Created first if the application doesn't exist. Its `uid` must be the one in the path, or the account of an
    /// idempotency key. A `rateLimit` or `metadata` in it needs the permission `webhooks`.
    #[schema(value_type = AppBody, required = false)]
    pub application: Field<Object<AppBody>>,
    /// Only in `/v1/messages`, where it is required: the account that gets the message, or the id of its application.
    #[schema(value_type = String, required = false, max_length = 255)]
    pub account: Field<String>,
    /// Not supported: a message with this field is refused, because delivering it too early would be worse.
    #[schema(value_type = String, required = false, rename = "deliverAt")]
    deliver_at: Field<String>,
    /// Only `rawPayload` is supported: the text of a JSON object, which is sent instead of `payload`.
    #[schema(value_type = Object, required = false, rename = "transformationsParams")]
    transformations_params: Field<RawObject>,
}

object!(MessageBody {
    event_type: "eventType",
    payload,
    data,
    event_id: "eventId",
    channels,
    tags,
    ordering_key: "orderingKey",
    payload_retention_period: "payloadRetentionPeriod",
    payload_retention_hours: "payloadRetentionHours",
    application,
    account,
    deliver_at: "deliverAt",
    transformations_params: "transformationsParams",
});

/// Parses a message. `at` is its JSON path: empty, or ending in a dot. Messages are kept for `retention_us`.
pub fn parse_message(validator: &mut Validator, body: MessageBody, at: &str, retention_us: u64) -> Option<NewMessage> {
    const _: () = assert!(MESSAGE_CHANNELS_MAX == 5 && TAGS_MAX == 8);
    let path = |name: &str| format!("{at}{name}");
    if non_null_field(body.deliver_at).is_some() {
        validator.reject(path("deliverAt"), "is not supported by this version");
    }
    if non_null_field(body.account).is_some() {
        validator.reject(path("account"), "is only allowed in /v1/messages");
    }
    let event_type = fields::parse_name(validator, body.event_type, &path("eventType"));
    let payload = match non_null_field(body.transformations_params) {
        Some(params) => parse_raw_payload(validator, params, &path("transformationsParams")),
        None => match (body.payload, non_null_field(body.data)) {
            (Field::Absent | Field::Null, Some(data)) => parse_payload(validator, data, &path("data")),
            (_, Some(_)) => {
                validator.reject(path("data"), "is an alias for payload; give only one of them");
                None
            }
            (field, None) => parse_payload(validator, field, &path("payload")),
        },
    };
    let event_id = non_null_field(body.event_id).map(|field| fields::parse_name(validator, field, &path("eventId")));
    let channels = non_null_field(body.channels)
        .and_then(|field| fields::parse_label_set(validator, field, &path("channels"), check_channel));
    // An empty list of tags is allowed, unlike an empty list of channels.
    let tags = non_null_field(body.tags)
        .filter(|field| !matches!(field, Field::Given(tags) if tags.count == 0))
        .and_then(|field| fields::parse_label_set(validator, field, &path("tags"), check_tag));
    let ordering_key = non_null_field(body.ordering_key)
        .map(|field| fields::parse_text(validator, field, &path("orderingKey"), 1..=ORDERING_KEY_BYTES_MAX));
    let hours = parse_retention_hours(validator, body.payload_retention_period, body.payload_retention_hours, at);
    Some(NewMessage {
        event_type: event_type?,
        event_id: match event_id {
            None => None,
            Some(event_id) => Some(event_id?),
        },
        channels: channels.into_iter().flatten().collect(),
        tags: tags.into_iter().flatten().collect(),
        payload: payload?,
        payload_retention_us: hours.map(|hours| hours * HOUR_US).filter(|payload_us| *payload_us < retention_us),
        ordering_key: match ordering_key {
            None => None,
            Some(key) => Some(key?),
        },
        plain_digest: None,
    })
}

/// Parses a payload from `transformationsParams.rawPayload`. Svix's Java SDK sends every payload this way, along with
/// an empty `payload`.
fn parse_raw_payload(validator: &mut Validator, params: Field<RawObject>, path: &str) -> Option<Bytes> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct TransformationParams {
        #[serde(rename = "rawPayload")]
        text: String,
    }
    let params = validator.required(params, || path.to_owned(), "an object")?;
    let Ok(TransformationParams { text }) = serde_json::from_str(params.text()) else {
        validator.reject(path, "is not supported by this version, except for a string in rawPayload alone");
        return None;
    };
    let field = serde_json::from_str(&text).unwrap_or(Field::Wrong("a text that isn't JSON".into()));
    parse_payload(validator, field, &format!("{path}.rawPayload"))
}

/// Returns the field unless it is absent or `null`.
fn non_null_field<T>(field: Field<T>) -> Option<Field<T>> {
    Some(field).filter(|field| !matches!(field, Field::Absent | Field::Null))
}

/// Validates a payload that is a whole body, by the same rules as the `payload` field.
pub fn check_payload(body: &[u8]) -> Result<Bytes, String> {
    let Ok(field) = serde_json::from_slice(body) else { return Err("the body is not JSON".to_owned()) };
    let mut validator = Validator::default();
    let payload = parse_payload(&mut validator, field, "the body");
    validator.finish(payload).map_err(|problem| problem.detail)
}

pub fn parse_payload(validator: &mut Validator, field: Field<RawObject>, path: &str) -> Option<Bytes> {
    const _: () = assert!(PAYLOAD_BYTES_MAX == 1_048_576 && PAYLOAD_DEPTH_MAX == 128);
    let payload = validator.required(field, || path.to_owned(), "a JSON object")?;
    let bytes = payload.text().len();
    if bytes > PAYLOAD_BYTES_MAX {
        validator.reject_too_large(path, format!("has {bytes} bytes; at most 1048576 are allowed"));
    } else if payload.depth() > PAYLOAD_DEPTH_MAX {
        validator.reject(path, "must be at most 128 levels deep");
    } else {
        return Some(payload.into_bytes());
    }
    None
}

fn parse_retention_hours(validator: &mut Validator, days: Field<u64>, hours: Field<u64>, at: &str) -> Option<u64> {
    let days = non_null_field(days).and_then(|field| {
        let path = || format!("{at}payloadRetentionPeriod");
        validator.number(field, path, 1..=90, "a whole number of days from 1 to 90")
    });
    let hours = non_null_field(hours).and_then(|field| {
        let path = || format!("{at}payloadRetentionHours");
        validator.number(field, path, 1..=90 * DAY_HOURS, "a whole number of hours from 1 to 2160")
    });
    hours.or(days.map(|days| days * DAY_HOURS))
}

impl MessageBody {
    pub(crate) fn take_application(&mut self) -> Option<Field<Object<AppBody>>> {
        non_null_field(std::mem::take(&mut self.application))
    }
}

/// Creates an application if it doesn't exist. Whoever may publish may create an empty one, as a gate does, so that
/// the first event of a new account isn't lost.
pub async fn create_application(
    services: &Services,
    caller: &Caller,
    create: CreateApp,
    deadline: Until,
) -> Result<(), Problem> {
    let is_empty = create.spec.rate_limit.is_none() && create.spec.metadata.is_empty();
    caller.check_permission(if is_empty { Permission::Publish } else { Permission::Webhooks })?;
    caller.check_account(create.uid.as_ref().map_or("", Name::as_str))?;
    submit_action::<(AppView, bool)>(services, WebhookAction::CreateApp(create), None, deadline).await.map(drop)
}
