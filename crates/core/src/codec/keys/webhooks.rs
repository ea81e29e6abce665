//! The keys of applications, endpoints, messages and deliveries.

use bytes::{BufMut, Bytes};

use super::{DELIVERY_DUE_LEN, Kind, name_key, new_key_buffer};
use crate::{
    id::{AppId, DeliveryAttemptId, EndpointId, Id, JobId, MessageId, PortalTokenId},
    time::ShardTime,
    webhooks::{DueIndexEntry, EndpointKey},
};

pub fn app(app: AppId) -> Bytes {
    ids_key(Kind::App, &[app.0], b"")
}

pub fn app_uid(uid: &str) -> Bytes {
    name_key(Kind::AppUid, uid)
}

pub fn inbox(name: &str) -> Bytes {
    name_key(Kind::Inbox, name)
}

/// Returns the name in a key that consists only of a tag and a name.
pub fn parse_name(key: &[u8]) -> &[u8] {
    key.get(1..).unwrap_or_default()
}

/// Returns the key prefix of an application's rows of this kind.
pub fn app_rows_prefix(kind: Kind, app: AppId) -> Bytes {
    ids_key(kind, &[app.0], b"")
}

pub fn endpoint(endpoint: EndpointKey) -> Bytes {
    ids_key(Kind::Endpoint, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

pub fn endpoint_uid(app: AppId, uid: &str) -> Bytes {
    ids_key(Kind::EndpointUid, &[app.0], uid.as_bytes())
}

pub fn endpoint_state(endpoint: EndpointKey) -> Bytes {
    ids_key(Kind::EndpointState, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

pub fn message(app: AppId, message: MessageId) -> Bytes {
    ids_key(Kind::Message, &[app.0, message.0], b"")
}

pub fn payload(app: AppId, message: MessageId) -> Bytes {
    ids_key(Kind::Payload, &[app.0, message.0], b"")
}

/// Returns the row key of a message's payload. `message` is the message's row key.
pub fn payload_from_message_key(message: &[u8]) -> Bytes {
    ids_key(Kind::Payload, &[], message.get(1..).unwrap_or_default())
}

pub fn event_id(app: AppId, event_id: &str) -> Bytes {
    ids_key(Kind::EventId, &[app.0], event_id.as_bytes())
}

pub fn delivery(endpoint: EndpointKey, message: MessageId) -> Bytes {
    ids_key(Kind::Delivery, &[endpoint.app.0, message.0, endpoint.endpoint.0], b"")
}

pub fn delivery_counts(endpoint: EndpointKey, interval_start: Id) -> Bytes {
    ids_key(Kind::DeliveryCounts, &[endpoint.app.0, endpoint.endpoint.0, interval_start], b"")
}

/// Returns the key prefix of a message's deliveries.
pub fn deliveries_prefix(app: AppId, message: MessageId) -> Bytes {
    ids_key(Kind::Delivery, &[app.0, message.0], b"")
}

pub fn delivery_due(endpoint: EndpointKey, item: DueIndexEntry) -> Bytes {
    let mut bytes = new_key_buffer(Kind::Due, DELIVERY_DUE_LEN - 1);
    bytes.put_slice(endpoint.app.0.bytes());
    bytes.put_slice(endpoint.endpoint.0.bytes());
    bytes.put_u64(item.at.0);
    bytes.put_slice(item.message.0.bytes());
    debug_assert_eq!(bytes.len(), DELIVERY_DUE_LEN);
    bytes.freeze()
}

/// Returns the key prefix of an endpoint's pending deliveries.
pub fn pending_deliveries_prefix(endpoint: EndpointKey) -> Bytes {
    ids_key(Kind::Due, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

/// Returns a key that sorts after all pending deliveries of this endpoint, and before those of the next endpoint.
pub fn pending_deliveries_end(endpoint: EndpointKey) -> Bytes {
    ids_key(Kind::Due, &[endpoint.app.0, endpoint.endpoint.0], &[0xff; DELIVERY_DUE_LEN])
}

/// Returns the row key of one queue of an ordered endpoint.
pub fn ordering_queue(endpoint: EndpointKey, ordering_queue: &[u8]) -> Bytes {
    ids_key(Kind::Queue, &[endpoint.app.0, endpoint.endpoint.0], ordering_queue)
}

/// Returns the row key of a message that waits in a queue. `ticket` gives its position in the queue.
pub fn queued_message(endpoint: EndpointKey, queue: &[u8], ticket: u64) -> Bytes {
    ids_key(Kind::Queued, &[endpoint.app.0, endpoint.endpoint.0], &[queue, &ticket.to_be_bytes()].concat())
}

/// Returns the key prefix of the messages that wait in a queue.
pub fn queued_prefix(endpoint: EndpointKey, queue: &[u8]) -> Bytes {
    ids_key(Kind::Queued, &[endpoint.app.0, endpoint.endpoint.0], queue)
}

pub fn message_by_sequence(endpoint: EndpointKey, number: u64) -> Bytes {
    ids_key(Kind::Numbered, &[endpoint.app.0, endpoint.endpoint.0], &number.to_be_bytes())
}

pub fn polling_consumer(endpoint: EndpointKey, name: &str) -> Bytes {
    ids_key(Kind::Consumer, &[endpoint.app.0, endpoint.endpoint.0], name.as_bytes())
}

/// Returns the key prefix of an endpoint's rows of this kind.
pub fn endpoint_rows_prefix(kind: Kind, endpoint: EndpointKey) -> Bytes {
    ids_key(kind, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

/// Returns the id at the end of a key.
pub fn parse_trailing_id(key: &[u8]) -> Option<Id> {
    parse_ids(key.get(key.len().checked_sub(1 + Id::LEN)?..)?).next()
}

/// Returns the number at the end of a key: a queue ticket, or a message's sequence number.
pub fn parse_trailing_number(key: &[u8]) -> Option<u64> {
    key.last_chunk::<8>().map(|bytes| u64::from_be_bytes(*bytes))
}

pub fn attempt(app: AppId, message: MessageId, attempt: DeliveryAttemptId) -> Bytes {
    ids_key(Kind::Attempt, &[app.0, message.0, attempt.0], b"")
}

/// Returns the key prefix of a message's delivery attempts.
pub fn message_attempts_prefix(app: AppId, message: MessageId) -> Bytes {
    ids_key(Kind::Attempt, &[app.0, message.0], b"")
}

pub fn attempt_of_endpoint(endpoint: EndpointKey, attempt: DeliveryAttemptId) -> Bytes {
    ids_key(Kind::AttemptOfEndpoint, &[endpoint.app.0, endpoint.endpoint.0, attempt.0], b"")
}

/// Returns the key prefix of an endpoint's delivery attempts.
pub fn endpoint_attempts_prefix(endpoint: EndpointKey) -> Bytes {
    ids_key(Kind::AttemptOfEndpoint, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

pub fn stored_reply(scope: &str, key: &str) -> Bytes {
    let mut bytes = new_key_buffer(Kind::Request, 4 + scope.len() + key.len());
    bytes.put_u32(u32::try_from(scope.len()).expect("a log entry is far smaller than 4 GiB"));
    bytes.put_slice(scope.as_bytes());
    bytes.put_slice(key.as_bytes());
    bytes.freeze()
}

pub fn app_deletion_task(app: AppId) -> Bytes {
    ids_key(Kind::BulkDeletion, &[app.0], b"")
}

pub fn endpoint_deletion_task(endpoint: EndpointKey) -> Bytes {
    ids_key(Kind::BulkDeletion, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

pub fn job(job: JobId) -> Bytes {
    ids_key(Kind::Job, &[job.0], b"")
}

pub fn portal_token(token: PortalTokenId) -> Bytes {
    ids_key(Kind::PortalToken, &[token.0], b"")
}

pub fn deleted_endpoint(endpoint: EndpointKey) -> Bytes {
    ids_key(Kind::DeletedEndpoint, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

pub fn event_type(name: &str) -> Bytes {
    name_key(Kind::EventType, name)
}

/// Returns the ids that follow the tag of a row key, in order.
pub fn parse_ids(key: &[u8]) -> impl Iterator<Item = Id> {
    key.get(1..).unwrap_or_default().as_chunks::<{ Id::LEN }>().0.iter().filter_map(|id| Id::from_slice(id))
}

/// Decodes the key of a pending delivery.
pub fn parse_delivery_due(key: &[u8]) -> Option<(EndpointKey, DueIndexEntry)> {
    let (&tag, rest) = key.split_first()?;
    if tag != Kind::Due as u8 || key.len() != DELIVERY_DUE_LEN {
        return None;
    }
    let (app, rest) = rest.split_at(Id::LEN);
    let (endpoint, rest) = rest.split_at(Id::LEN);
    let (at, message) = rest.split_first_chunk::<8>()?;
    let key = EndpointKey { app: AppId(Id::from_slice(app)?), endpoint: EndpointId(Id::from_slice(endpoint)?) };
    let at = ShardTime(u64::from_be_bytes(*at));
    Some((key, DueIndexEntry { at, message: MessageId(Id::from_slice(message)?) }))
}

fn ids_key(kind: Kind, ids: &[Id], rest: &[u8]) -> Bytes {
    let mut bytes = new_key_buffer(kind, ids.len() * Id::LEN + rest.len());
    ids.iter().for_each(|id| bytes.put_slice(id.bytes()));
    bytes.put_slice(rest);
    bytes.freeze()
}
