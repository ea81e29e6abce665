//! The inbox behaviour that is specific to storage formats up to 5, and duplicate detection for the events that those
//! formats stored.
//!
//! Format 5 identifies an event and its subscriber by one digest, which doesn't cover the secret. The first copy is
//! stored under the event's id, and each further copy under that id with a part of its digest appended.

use super::format4;
use crate::{
    codec::keys,
    format::{Capability, Format},
    id::{AppId, MessageId},
    names::Name,
    rows::{ReadRows, RowsError, read},
    webhooks::{
        deliveries::ordering::{DeliveryOrder, QueueId},
        receiving::{
            inbox_subscriber::InboxSubscriber,
            receive::{ReceiveEvent, event_id_with_hash_suffix},
            received_request::ReceivedRequest,
        },
        rows::{Digest, EventIdRow, MessageRow},
        transaction::WebhookTx,
    },
};

/// Returns the id under which format 5 has stored this copy of an event, or would store it.
pub(crate) fn legacy_event_id(tx: &WebhookTx<'_>, app: AppId, event: &ReceiveEvent) -> Result<Option<Name>, RowsError> {
    let (Some(plain), Some(digest)) = (&event.message.event_id, event.digest) else {
        return Ok(event.message.event_id.clone());
    };
    let known = |id: &Name| read::<EventIdRow>(tx.rows, &keys::event_id(app, id.as_str()));
    let suffixed = event_id_with_hash_suffix(plain, &digest[..]);
    // Check the suffixed id first, because the first copy may have expired while this subscriber's copy still exists.
    let is_other = known(&suffixed)?.is_some()
        || match known(plain)? {
            Some(first) if first.digest == Digest::default() => {
                format4::differs_from_stored(tx, &event.message, app, first.message)?
            }
            Some(first) => first.digest != *digest,
            None => false,
        };
    Ok(Some(if is_other { suffixed } else { plain.clone() }))
}

/// Returns whether this message is a copy that an older format stored for the same subscriber.
///
/// Those formats didn't record which secret succeeds which. So the copy belongs to another subscriber only if the route
/// still has the secret that verified it.
pub(crate) fn is_legacy_duplicate(
    tx: &WebhookTx<'_>,
    app: AppId,
    (id, row): &(MessageId, MessageRow),
    subscriber: &InboxSubscriber,
) -> Result<bool, RowsError> {
    if row.subscriber_index.is_some() {
        return Ok(false);
    }
    let route = ReceivedRequest::load(tx.rows, app, *id)?.and_then(|request| request.route);
    Ok(route.is_none_or(|then| then.verified_by.iter().any(|secret| !subscriber.others.contains(secret))))
}

/// Returns the ordering queue that format 5 used for this key, which all subscribers shared.
pub(crate) fn legacy_ordering_queue(ordering_key: &str) -> Option<QueueId> {
    DeliveryOrder::FifoByKey.queue(Some(ordering_key))
}

/// Returns whether a successful probe wakes an event regardless of how often that event has failed.
pub(crate) fn wakes_without_backoff(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(Capability::ListedProbes))
}

/// Returns whether the shard can't record that a probe has failed.
pub fn omits_failed_probes(rows: &dyn ReadRows) -> Result<bool, RowsError> {
    Ok(!Format::load(rows)?.supports(Capability::ListedProbes))
}
