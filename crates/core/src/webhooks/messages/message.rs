//! Messages. A published message gets a delivery for each endpoint that matches it at that moment.

use std::cell::LazyCell;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

use super::payload;
use crate::{
    codec::keys,
    faults::{self, Fault},
    format::{Capability, Format},
    id::{AppId, CreationContext, DeliveryAttemptId, EndpointId, MessageId},
    names::{AppRef, EndpointRef, LabelError, MessageRef, Name, check_tag},
    rows::{ReadRows, RowsError, Table, corruption_error, read},
    sha256::Sha256,
    time::ShardTime,
    webhooks::{
        command::{ActionResult, WebhookRefusal, WebhookReply},
        deliveries::{
            counts::PreviousStatus,
            dispatch::EndpointKey,
            ordering::{DeliveryOrder, QueueId},
            outcome::DeliveryStatus,
        },
        receiving::{inbox::DuplicateArrivals, inbox_subscriber::SubscriberIndexEntries},
        rows::{AttemptRow, DeliveryRow, Digest, EventIdRow, MessageRow},
        transaction::{WebhookTx, find_app, find_app_id, find_message},
    },
};

/// The tag of an example that was sent to one endpoint. Publishers' tags can't have a colon.
pub const TEST_TAG: &str = "onceward:test";

/// Checks a tag by which messages are selected, which may also be [`TEST_TAG`].
pub fn check_tag_filter(text: &str) -> Result<(), LabelError> {
    if text == TEST_TAG { Ok(()) } else { check_tag(text) }
}

/// A message to be published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMessage {
    pub event_type: Name,
    /// The publisher's id for the event, by which a repeated publish is recognised.
    pub event_id: Option<Name>,
    pub channels: Vec<String>,
    pub tags: Vec<String>,
    /// JSON text, exactly as received, unless [`NewMessage::compress`] has compressed it.
    pub payload: Bytes,
    /// How long to keep the payload, if it should be removed earlier than the rest of the message.
    pub payload_retention_us: Option<u64>,
    /// The key within which messages are delivered in order, on endpoints that order by key.
    pub ordering_key: Option<String>,
    /// The message's hash from before its payload was compressed, if the replicas need it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plain_digest: Option<ByteArray<32>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publish {
    pub app: AppRef,
    pub message: NewMessage,
    /// How long the message, its payload and its attempts are kept.
    pub retention_us: u64,
    /// If set, only this endpoint gets the message, regardless of its filters.
    pub only: Option<EndpointRef>,
}

/// An action that removes the payload of a message. Deliveries that are still pending are cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpungeMessage {
    pub app: AppRef,
    pub message: MessageRef,
}

/// An action that erases the stored response body of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpungeAttempt {
    pub app: AppRef,
    pub message: MessageRef,
    pub attempt: DeliveryAttemptId,
}

/// The text that replaces an erased response body. Svix uses the same.
const EXPUNGED: &str = "EXPUNGED";

impl ExpungeMessage {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>) -> ActionResult {
        let app = tx.find_app(&self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let (message, row) = find_message(tx.rows, app.id, &self.message)?.ok_or(WebhookRefusal::NoMessage)?;
        for (endpoint, delivery) in tx.message_deliveries(app.id, message)? {
            tx.cancel_delivery(endpoint, message, delivery)?;
        }
        tx.delete(keys::payload(app.id, message));
        tx.put(keys::message(app.id, message), &MessageRow { payload_bytes: None, ..row });
        Ok(WebhookReply::Done)
    }
}

impl ExpungeAttempt {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>) -> ActionResult {
        let app = tx.find_app(&self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let (message, _) = find_message(tx.rows, app.id, &self.message)?.ok_or(WebhookRefusal::NoMessage)?;
        let row = keys::attempt(app.id, message, self.attempt);
        let mut attempt: AttemptRow = read(tx.rows, &row)?.ok_or(WebhookRefusal::NoAttempt)?;
        attempt.response.body = EXPUNGED.to_owned();
        attempt.response.truncated = false;
        tx.put(row, &attempt);
        Ok(WebhookReply::Done)
    }
}

/// A message as the API shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageView {
    pub id: MessageId,
    pub event_id: Option<Name>,
    pub event_type: Name,
    pub channels: Vec<String>,
    pub tags: Vec<String>,
    /// The wall-clock time of publication, only for display.
    pub created_wall_ms: u64,
    /// The payload, or `None` if it was not requested or has been removed.
    pub payload: Option<Bytes>,
    pub ordering_key: Option<String>,
    /// How the message was received, if it is an event in an inbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arrivals: Option<DuplicateArrivals>,
}

impl MessageView {
    pub fn is_test(&self) -> bool {
        self.tags.iter().any(|tag| tag == TEST_TAG)
    }
}

impl Publish {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let app = find_app_id(tx.rows, &self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let only = match &self.only {
            Some(endpoint) => Some(tx.find_endpoint(app, endpoint)?.ok_or(WebhookRefusal::NoEndpoint)?.key.endpoint),
            None => None,
        };
        let (message, repeated) = self.message.publish(tx, app, creation, self.retention_us, only)?;
        Ok(WebhookReply::Published { message, repeated })
    }
}

impl NewMessage {
    /// Compresses the payload if it is large. With `needs_digest`, it also stores the message's hash, so that the
    /// replicas need not decompress and hash it.
    pub(crate) fn compress(&mut self, needs_digest: bool) {
        if let Some(compressed) = payload::compress(&self.payload) {
            self.plain_digest = needs_digest.then(|| self.digest().into());
            self.payload = compressed;
        }
    }

    /// Publishes the message. If its event id was published before, it returns that message and `true`, or refuses if
    /// the content differs.
    pub(crate) fn publish(
        &self,
        tx: &mut WebhookTx<'_>,
        app: AppId,
        creation: CreationContext,
        retention_us: u64,
        only: Option<EndpointId>,
    ) -> ActionResult<(MessageView, bool)> {
        match self.find_by_event_id(tx, app)? {
            EventIdMatch::None => Ok((self.store_and_fan_out(tx, app, creation, retention_us, only)?, false)),
            EventIdMatch::Duplicate(message) => {
                let row = keys::message(app, message);
                let known: Option<MessageRow> = read(tx.rows, &row)?;
                let known =
                    known.ok_or_else(|| corruption_error(Table::State, &row, "an event id names no message"))?;
                Ok((known.view(message), true))
            }
            EventIdMatch::Conflict => Err(WebhookRefusal::EventIdTaken.into()),
        }
    }

    /// Looks up whether a message with the same event id was already published, and compares its content.
    pub(crate) fn find_by_event_id(&self, tx: &WebhookTx<'_>, app: AppId) -> Result<EventIdMatch, RowsError> {
        let Some(event_id) = &self.event_id else { return Ok(EventIdMatch::None) };
        Ok(match read::<EventIdRow>(tx.rows, &keys::event_id(app, event_id.as_str()))? {
            None => EventIdMatch::None,
            Some(known) if known.digest == self.digest() => EventIdMatch::Duplicate(known.message),
            Some(_) => EventIdMatch::Conflict,
        })
    }

    /// Stores the message and creates its deliveries: to the endpoint `only` if that is set, and otherwise to all that
    /// match.
    pub(crate) fn store_and_fan_out(
        &self,
        tx: &mut WebhookTx<'_>,
        app: AppId,
        creation: CreationContext,
        retention_us: u64,
        only: Option<EndpointId>,
    ) -> Result<MessageView, RowsError> {
        self.store(tx, app, creation, retention_us, only, None)
    }

    /// Works like `append`, but can also store an event in an inbox. `received` has that event's arrivals, its digest
    /// and its subscriber's index entries.
    pub(crate) fn store(
        &self,
        tx: &mut WebhookTx<'_>,
        app: AppId,
        creation: CreationContext,
        retention_us: u64,
        only: Option<EndpointId>,
        received: Option<(DuplicateArrivals, Digest, Option<SubscriberIndexEntries>)>,
    ) -> Result<MessageView, RowsError> {
        let id = MessageId(tx.next_id(creation.nonce)?);
        let expires_at = tx.now.plus_us(retention_us);
        let payload_bytes = payload::uncompressed_size(&self.payload);
        let row = MessageRow {
            event_id: self.event_id.clone(),
            event_type: self.event_type.clone(),
            channels: self.channels.clone(),
            tags: self.tags.clone(),
            created_wall_ms: creation.wall_ms + faults::by_chance(),
            expires_at,
            payload_expires_at: self.payload_retention_us.map(|us| tx.now.plus_us(us)).filter(|at| *at < expires_at),
            ordering_key: self.ordering_key.clone(),
            payload_bytes: Some(payload_bytes),
            arrivals: received.as_ref().map(|(arrivals, ..)| *arrivals),
            subscriber_index: received.as_ref().and_then(|(.., index_entries)| index_entries.clone()),
        };
        if let Some(event_id) = &self.event_id {
            // An inbox never compares contents, so store the digest that came with the event.
            let digest = received.map_or_else(|| self.digest(), |(_, digest, _)| digest);
            let known = EventIdRow { message: id, digest };
            tx.put(keys::event_id(app, event_id.as_str()), &known);
        }
        if let Some(index_entries) = &row.subscriber_index {
            index_entries.put_markers(tx, app, id);
        }
        tx.rows.put(Table::State, keys::payload(app, id), self.payload.clone());
        let key = keys::message(app, id);
        tx.schedule_expiry(&key, row.next_expiry());
        tx.put(key, &row);
        tx.record_first_counted_message(id)?;
        self.fan_out(tx, app, (id, &row), creation, only)?;
        Ok(row.view(id))
    }

    fn fan_out(
        &self,
        tx: &mut WebhookTx<'_>,
        app: AppId,
        (id, row): (MessageId, &MessageRow),
        creation: CreationContext,
        only: Option<EndpointId>,
    ) -> Result<(), RowsError> {
        let cached_endpoints = tx.endpoint_cache.get_or_load(tx.rows, app)?;
        let payload_bytes = payload::uncompressed_size(&self.payload);
        // Parse the payload lazily, and only once for all filters.
        let plain = LazyCell::new(|| payload::to_uncompressed(&self.payload).unwrap_or_default());
        let found = LazyCell::new(|| cached_endpoints.paths.extract(str::from_utf8(&plain).unwrap_or_default()));
        let before = PreviousStatus::from_delivery(None, row);
        for cached in cached_endpoints.iter() {
            let spec = &cached.row.spec;
            let is_recipient = match only {
                Some(only) => cached.id == only,
                None => {
                    spec.matches(&self.event_type, &self.channels)
                        && cached.filter.as_ref().is_none_or(|filter| filter.matches(&found))
                }
            };
            if !is_recipient {
                continue;
            }
            let endpoint = EndpointKey { app, endpoint: cached.id };
            let mut state = tx.endpoint_state(endpoint)?;
            if spec.polled && !spec.disabled {
                tx.offer_for_polling(endpoint, &mut state, (id, row), None)?;
                tx.put(keys::endpoint_state(endpoint), &state);
                continue;
            }
            if !(faults::active(Fault::NumberTwice) && tx.now.0.is_multiple_of(8)) {
                state.sequence = state.sequence.saturating_add(1);
            }
            let withheld = DeliveryRow::new(state.sequence, DeliveryStatus::Withheld);
            let mut delivery = DeliveryRow { trace: creation.trace, ..withheld };
            if !spec.disabled {
                let queue = row.ordering_queue(spec.ordering);
                let (due, position) =
                    tx.enqueue_delivery(endpoint, &mut state, id, queue, payload_bytes, creation.wall_ms)?;
                delivery = DeliveryRow { status: DeliveryStatus::Pending, due, queue_position: position, ..delivery };
            }
            tx.put(keys::endpoint_state(endpoint), &state);
            tx.put_delivery((endpoint, id), before, &delivery)?;
        }
        Ok(())
    }

    /// Returns the SHA-256 of the message's content, which is the same whether or not the payload is compressed.
    pub(crate) fn digest(&self) -> Digest {
        if let Some(digest) = self.plain_digest {
            return digest.into_array();
        }
        let mut hash = Sha256::default();
        let mut part = |bytes: &[u8]| {
            hash.update((bytes.len() as u64).to_be_bytes());
            hash.update(bytes);
        };
        part(self.event_type.as_str().as_bytes());
        part(self.event_id.as_ref().map_or("", Name::as_str).as_bytes());
        for list in [&self.channels, &self.tags] {
            part(&(list.len() as u64).to_be_bytes());
            list.iter().for_each(|item| part(item.as_bytes()));
        }
        part(&payload::to_uncompressed(&self.payload).unwrap_or_default());
        if let Some(key) = &self.ordering_key {
            part(key.as_bytes());
        }
        hash.finalize()
    }

    /// Returns an upper bound on the encoded size of the message's strings and payload, without tags and lengths.
    pub(crate) fn size_estimate(&self) -> usize {
        let names = self.event_type.as_str().len() + self.event_id.as_ref().map_or(0, |id| id.as_str().len());
        let lists = self.channels.iter().chain(&self.tags).map(|item| item.len() + 8).sum::<usize>();
        let digest = self.plain_digest.map_or(0, |digest| digest.len());
        names + lists + digest + self.payload.len() + self.ordering_key.as_ref().map_or(0, String::len)
    }
}

/// Returns the application's number of endpoints, which is the most that one of its messages can go to.
pub fn endpoint_count(rows: &dyn ReadRows, app: &AppRef) -> Result<usize, RowsError> {
    Ok(find_app(rows, app)?.map_or(0, |app| app.row.endpoints as usize))
}

/// The result of looking up a new message's event id among the published messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EventIdMatch {
    None,
    /// This message has the same event id and the same content.
    Duplicate(MessageId),
    /// A message has the same event id, but different content.
    Conflict,
}

impl MessageRow {
    pub(crate) fn is_test(&self) -> bool {
        self.tags.iter().any(|tag| tag == TEST_TAG)
    }

    /// Returns whether an endpoint that has no delivery of this message may get one.
    pub(crate) fn may_reach_other_endpoints(&self, rows: &(impl ReadRows + ?Sized)) -> Result<bool, RowsError> {
        Ok(!self.is_test() || !Format::load(rows)?.supports(Capability::TestsOfOneEndpoint))
    }

    /// Returns the message's ordering queue on an endpoint with this ordering, or `None` if it is not ordered.
    pub(crate) fn ordering_queue(&self, ordering: DeliveryOrder) -> Option<QueueId> {
        match &self.subscriber_index {
            Some(index_entries) => index_entries.queue.map(|queue| queue.into_array()),
            None => ordering.queue(self.ordering_key.as_deref()),
        }
    }

    /// Returns the message as the API shows it, without its payload.
    pub(crate) fn view(&self, id: MessageId) -> MessageView {
        MessageView {
            id,
            event_id: self.event_id.clone(),
            event_type: self.event_type.clone(),
            channels: self.channels.clone(),
            tags: self.tags.clone(),
            created_wall_ms: self.created_wall_ms,
            payload: None,
            ordering_key: self.ordering_key.clone(),
            arrivals: self.arrivals,
        }
    }

    /// Returns when the payload expires, if that is earlier, and otherwise when the whole message does.
    pub(crate) fn next_expiry(&self) -> ShardTime {
        self.payload_expires_at.unwrap_or(self.expires_at)
    }
}
