//! Identifies the subscriber of a received event: which of a provider's subscriptions it was sent for.
//!
//! A subscriber has several names and secrets, because routes are edited and secrets are rotated. Two requests are for
//! the same subscriber if they share a name and a secret. So a stored event has a **marker** for each such pair: an
//! index row that points to the event.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;
use sha2::{Digest as _, Sha256};

use crate::{
    codec::keys,
    id::{AppId, MessageId},
    replay,
    rows::{RowsError, Table, read},
    webhooks::{
        deliveries::{dispatch::EndpointKey, ordering::QueueId},
        rows::{Digest, EventIdRow},
        transaction::WebhookTx,
    },
};

/// The identity of a received event and of its subscriber, for duplicate detection. Secrets are given by their
/// fingerprints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxSubscriber {
    /// A hash of everything that distinguishes this event from the subscriber's other events.
    pub event: ByteArray<32>,
    /// Hashes of everything that distinguishes this subscriber from others, apart from the secret.
    pub names: [ByteArray<32>; 2],
    /// The fingerprints of the secrets that verified the request's signature.
    pub verified_by: Vec<u32>,
    /// The successors and predecessors of the secrets in `verified_by`.
    pub related: Vec<u32>,
    /// The other secrets of the route.
    pub others: Vec<u32>,
}

/// The index entries of a stored event for its subscriber: its markers for duplicate detection, and its ordering queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubscriberIndexEntries {
    pub markers: Vec<ByteArray<16>>,
    /// The subscriber's queue for the event's ordering key.
    pub queue: Option<ByteArray<16>>,
}

impl InboxSubscriber {
    /// Returns how many marker rows the event gets.
    pub(crate) fn marker_count(&self) -> usize {
        self.names.len() * self.verified_by.len()
    }

    /// Hashes `text` with each pair of a secret and a subscriber name. The pairs of the verifying secrets come first.
    fn marker_hashes(&self, text: &[u8]) -> impl Iterator<Item = [u8; 16]> {
        let secrets = self.verified_by.iter().chain(&self.related);
        secrets.flat_map(|secret| self.names.iter().map(move |name| (secret, name))).map(move |(secret, name)| {
            let hash = Sha256::new_with_prefix(secret.to_be_bytes()).chain_update(&name[..]).chain_update(text);
            *hash.finalize().first_chunk().expect("it has 32 bytes")
        })
    }

    /// Returns the stored event that this one is a duplicate of.
    pub(crate) fn find_duplicate(&self, tx: &WebhookTx<'_>, app: AppId) -> Result<Option<MessageId>, RowsError> {
        for marker in self.marker_hashes(&self.event[..]) {
            if let Some(known) = read::<EventIdRow>(tx.rows, &marker_key(app, &marker))? {
                return Ok(Some(known.message));
            }
        }
        Ok(None)
    }

    pub(crate) fn index_entries(
        &self,
        tx: &WebhookTx<'_>,
        endpoint: EndpointKey,
        ordering_key: Option<&str>,
    ) -> Result<SubscriberIndexEntries, RowsError> {
        let markers = self.marker_hashes(&self.event[..]).take(self.marker_count()).map(ByteArray::new).collect();
        let queue = ordering_key.map(|key| self.queue(tx, endpoint, key)).transpose()?;
        Ok(SubscriberIndexEntries { markers, queue: queue.flatten().map(ByteArray::new) })
    }

    /// Returns the ordering queue in which the subscriber's earlier events with this key are waiting, or else the id
    /// for a new queue.
    fn queue(&self, tx: &WebhookTx<'_>, endpoint: EndpointKey, key: &str) -> Result<Option<QueueId>, RowsError> {
        for queue in self.marker_hashes(key.as_bytes()).chain(replay::legacy_ordering_queue(key)) {
            if tx.rows.get(Table::State, &keys::ordering_queue(endpoint, &queue))?.is_some() {
                return Ok(Some(queue));
            }
        }
        Ok(self.marker_hashes(key.as_bytes()).next())
    }
}

impl SubscriberIndexEntries {
    pub(crate) fn put_markers(&self, tx: &mut WebhookTx<'_>, app: AppId, message: MessageId) {
        for marker in &self.markers {
            tx.put(marker_key(app, marker), &EventIdRow { message, digest: Digest::default() });
        }
    }

    pub(crate) fn delete_markers(&self, tx: &mut WebhookTx<'_>, app: AppId) {
        for marker in &self.markers {
            tx.delete(marker_key(app, marker));
        }
    }
}

/// Returns the key of a marker row. Markers are stored among the event ids, and can't collide with them, as no event id
/// contains `#`.
fn marker_key(app: AppId, marker: &[u8; 16]) -> Bytes {
    keys::event_id(app, &format!("#{:032x}", u128::from_be_bytes(*marker)))
}
