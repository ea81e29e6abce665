//! Stores an event in an inbox, once for each subscriber.
//!
//! A provider may send one event to several subscriptions that lead to one route. The first copy is stored under the
//! event's id, and each other one under that id with a suffix.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

use super::{
    inbox::{self, DuplicateArrivals, QualifiedInboxName},
    inbox_subscriber::InboxSubscriber,
};
use crate::{
    codec::keys,
    faults::{self, Fault},
    id::{AppId, CreationContext, MessageId},
    names::{EndpointRef, MessageRef, Name},
    replay,
    rows::{RowsError, Table, read},
    webhooks::{
        bounds::{NAME_BYTES_MAX, RECEIVED_RETENTION_US_MIN},
        command::{ActionResult, WebhookRefusal, WebhookReply},
        deliveries::{
            dispatch::{DueDelivery, DueIndexEntry, EndpointKey},
            outcome::DeliveryStatus,
        },
        messages::{message::NewMessage, payload},
        rows::MessageRow,
        transaction::{WebhookTx, find_message},
    },
};

/// An action that stores an incoming event in an inbox. If the inbox already has the event for the same subscriber, it
/// only counts a duplicate, whatever the content is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiveEvent {
    pub inbox: QualifiedInboxName,
    /// The event as a message, whose payload is an encoded [`ReceivedRequest`].
    pub message: NewMessage,
    /// How long the message and its event id are kept, unless [`RECEIVED_RETENTION_US_MIN`] is longer.
    pub retention_us: u64,
    /// The hash that identifies the event and its subscriber in old rows. See `replay::legacy_event_id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<ByteArray<32>>,
    /// The identity of the event and its subscriber. It is only set together with `digest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscriber: Option<Box<InboxSubscriber>>,
}

/// The result of checking whether an inbox already has an incoming event.
enum DuplicateCheck {
    Duplicate(Box<(MessageId, MessageRow)>),
    /// The event is new. It gets `event_id`, unless `is_taken` says that another subscriber's copy has that id.
    New {
        event_id: Option<Name>,
        is_taken: bool,
    },
}

impl ReceiveEvent {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let endpoint = match read(tx.rows, &keys::inbox(self.inbox.as_str()))? {
            Some(endpoint) => endpoint,
            None => inbox::create(tx, &self.inbox, creation)?,
        };
        let (app, first) = (
            endpoint.app,
            DuplicateArrivals { duplicates: 0, last_wall_ms: creation.wall_ms, last_nonce: creation.nonce },
        );
        let (id, mut row) = match self.check_duplicate(tx, app)? {
            DuplicateCheck::Duplicate(stored) => *stored,
            DuplicateCheck::New { mut event_id, is_taken } => {
                let key = self.message.ordering_key.as_deref();
                let index_entries =
                    self.subscriber.as_ref().map(|it| it.index_entries(tx, endpoint, key)).transpose()?;
                if let Some(marker) = index_entries.as_ref().and_then(|it| it.markers.first()).filter(|_| is_taken) {
                    event_id =
                        self.message.event_id.as_ref().map(|plain| event_id_with_hash_suffix(plain, &marker[..]));
                }
                let retention_us = self.retention_us.max(RECEIVED_RETENTION_US_MIN);
                let received = (first, self.digest.unwrap_or_default().into_array(), index_entries);
                let event = NewMessage { event_id, ..self.message.clone() };
                let message = event.store(tx, app, creation, retention_us, None, Some(received))?;
                return Ok(WebhookReply::Published { message, repeated: false });
            }
        };
        let arrivals = *row.arrivals.get_or_insert(first);
        if arrivals.last_nonce != creation.nonce {
            row.arrivals = Some(DuplicateArrivals { duplicates: arrivals.duplicates.saturating_add(1), ..first });
            if !replay::lacks_wake_jobs(tx)? {
                self.retry_undelivered_original(tx, endpoint, (id, &mut row), creation.wall_ms)?;
            }
        }
        tx.put(keys::message(app, id), &row);
        let repeated = row.arrivals.is_some_and(|arrivals| arrivals.duplicates > 0);
        Ok(WebhookReply::Published { message: row.view(id), repeated })
    }

    fn check_duplicate(&self, tx: &WebhookTx<'_>, app: AppId) -> Result<DuplicateCheck, RowsError> {
        if faults::active(Fault::StoreDuplicate) && tx.now.0.is_multiple_of(4) {
            return Ok(DuplicateCheck::New { event_id: self.message.event_id.clone(), is_taken: false });
        }
        if let Some(subscriber) = &self.subscriber
            && let Some(id) = subscriber.find_duplicate(tx, app)?
            && let Some(row) = read(tx.rows, &keys::message(app, id))?
        {
            return Ok(DuplicateCheck::Duplicate(Box::new((id, row))));
        }
        // Also look under the id that old entries and rows use.
        let event_id = replay::legacy_event_id(tx, app, self)?;
        let stored = event_id.clone().map(|id| find_message(tx.rows, app, &MessageRef::EventId(id))).transpose()?;
        Ok(match (stored.flatten(), &self.subscriber) {
            (None, _) => DuplicateCheck::New { event_id, is_taken: false },
            (Some(stored), Some(subscriber)) if !replay::is_legacy_duplicate(tx, app, &stored, subscriber)? => {
                DuplicateCheck::New { event_id, is_taken: true }
            }
            (Some(stored), _) => DuplicateCheck::Duplicate(Box::new(stored)),
        })
    }

    /// Starts an immediate attempt for a duplicate's original, if that is waiting for a retry or has exhausted its
    /// retries.
    fn retry_undelivered_original(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        (message, row): (MessageId, &mut MessageRow),
        wall_ms: u64,
    ) -> ActionResult<()> {
        let Some(delivery) = tx.delivery(endpoint, message)? else { return Ok(()) };
        if let Some((due, payload_bytes)) =
            delivery.due.filter(|due| due.at >= tx.earliest_wakeable_due_time()).zip(row.payload_bytes)
        {
            tx.wake_delivery(
                endpoint,
                DueDelivery { item: DueIndexEntry { at: due.at, message }, payload_bytes },
                delivery,
                wall_ms,
            );
        } else if delivery.status == DeliveryStatus::Failed {
            let found = tx.find_endpoint(endpoint.app, &EndpointRef::Id(endpoint.endpoint))?;
            let (spec, mut state) = (found.ok_or(WebhookRefusal::NoEndpoint)?.row.spec, tx.endpoint_state(endpoint)?);
            if row.payload_bytes.is_none() {
                row.payload_bytes = Some(payload::uncompressed_size(&self.message.payload));
                tx.rows.put(Table::State, keys::payload(endpoint.app, message), self.message.payload.clone());
            }
            tx.redeliver(endpoint, &spec, &mut state, (message, row), Some(delivery), wall_ms)?;
            tx.put(keys::endpoint_state(endpoint), &state);
        }
        Ok(())
    }
}

/// Appends the first 8 bytes of a hash to an event id, and shortens the id if the result would be too long.
pub(crate) fn event_id_with_hash_suffix(id: &Name, hash: &[u8]) -> Name {
    let suffix = format!(".{:016x}", u64::from_be_bytes(*hash.first_chunk().expect("a hash has more than 8 bytes")));
    let kept = NAME_BYTES_MAX - suffix.len();
    // Parsing can't fail for an event id: only application uids may contain other characters.
    Name::parse(&format!("{:.kept$}{suffix}", id.as_str())).unwrap_or_else(|_| id.clone())
}
