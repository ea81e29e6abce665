//! Sends an example of an event type to one endpoint.

use std::collections::BTreeMap;

use bytes::Bytes;
use onceward_core::webhooks::{
    AppRef, EndpointRef, EventTypeView, MessageView, Name, NewMessage, PING, Publish, RequestIdempotencyKey, TEST_TAG,
    WebhookAction, WebhookQuery,
};
use onceward_http::problem::{Problem, RequestPart};
use serde_json::value::RawValue;
use tokio::time::Instant as Until;

use super::{
    message,
    problems::invalid_field_problem,
    request::{run_query, submit_action},
    schemas, token_renewal,
};
use crate::Services;

/// Publishes the example of an event type to one endpoint.
pub async fn publish_example(
    services: &Services,
    owner: AppRef,
    endpoint: EndpointRef,
    event_type: Name,
    request: Option<RequestIdempotencyKey>,
    deadline: Until,
) -> Result<MessageView, Problem> {
    let message = example_message(services, event_type, 0, deadline).await?;
    publish_to_endpoint(services, owner, endpoint, message, request, deadline).await
}

pub async fn example_message(
    services: &Services,
    event_type: Name,
    index: u64,
    deadline: Until,
) -> Result<NewMessage, Problem> {
    let payload = match event_type.as_str() {
        PING => Bytes::from_static(br#"{"success":true}"#),
        _ => example_payload_at(
            run_query(services, WebhookQuery::EventType { name: event_type.clone() }, deadline).await?,
            index,
        )?,
    };
    Ok(test_message(event_type, payload))
}

pub async fn publish_to_endpoint(
    services: &Services,
    owner: AppRef,
    endpoint: EndpointRef,
    message: NewMessage,
    request: Option<RequestIdempotencyKey>,
    deadline: Until,
) -> Result<MessageView, Problem> {
    token_renewal::allow_renewal(services, &owner, &endpoint, deadline).await?;
    let (payload, retention_us) = (message.payload.clone(), services.webhooks.retention_us());
    let publish = Publish { app: owner, message, retention_us, only: Some(endpoint) };
    let (message, _): (MessageView, bool) =
        submit_action(services, WebhookAction::Publish(publish), request, deadline).await?;
    Ok(MessageView { payload: Some(payload), ..message })
}

pub fn test_message(event_type: Name, payload: Bytes) -> NewMessage {
    let (event_id, channels, tags, payload_retention_us) = (None, Vec::new(), vec![TEST_TAG.to_owned()], None);
    NewMessage {
        event_type,
        event_id,
        channels,
        tags,
        payload,
        payload_retention_us,
        ordering_key: None,
        plain_digest: None,
    }
}

/// Returns the first example in the newest version of an event type's schema.
pub fn first_example_payload(event_type: EventTypeView) -> Result<Bytes, Problem> {
    example_payload_at(event_type, 0)
}

fn parse_object_members(object: &str) -> BTreeMap<String, &RawValue> {
    serde_json::from_str(object).unwrap_or_default()
}

/// Returns the example at `index` in the schema's `examples`. As in Svix, `index` is ignored if the schema has a single
/// `example`.
fn example_payload_at(event_type: EventTypeView, index: u64) -> Result<Bytes, Problem> {
    let schemas = event_type.spec.schemas.as_deref().unwrap_or_default();
    // Keep the example as text, because parsing would change its numbers and the order of its members.
    let texts = parse_object_members(schemas);
    let found = schemas::parse_schema_versions(schemas).into_iter().find_map(|(version, _)| {
        let schema = parse_object_members(texts.get(&version)?.get());
        let listed = schema.get("examples").and_then(|list| serde_json::from_str::<Vec<&RawValue>>(list.get()).ok());
        let listed = listed.filter(|examples| !examples.is_empty());
        let first = listed.as_ref().map(|examples| examples[0]).or_else(|| schema.get("example").copied());
        Some((first.filter(|example| example.get().starts_with('{'))?, listed))
    });
    let example = match found {
        Some((_, Some(listed))) => {
            usize::try_from(index).ok().and_then(|index| listed.get(index).copied()).ok_or_else(|| {
                let message = format!("must be less than {}, the number of examples, not {index}", listed.len());
                invalid_field_problem(RequestPart::Body, "exampleIndex", message)
            })?
        }
        Some((single, None)) => single,
        None => {
            let message = "has no example: add an object as the first of `examples` to its newest schema";
            return Err(invalid_field_problem(RequestPart::Body, "eventType", message));
        }
    };
    message::check_payload(example.get().as_bytes()).map_err(|error| {
        invalid_field_problem(RequestPart::Body, "eventType", format!("has an example that can't be sent: {error}"))
    })
}
