//! Duplicate detection for the inbox events that formats 4 and 5 stored. Such events outlive an upgrade.
//!
//! Format 4 doesn't record an event's subscriber. Format 5 identifies an event and its subscriber by one digest, which
//! doesn't cover the secret. The first copy is stored under the event's id, and each further copy under that id with a
//! part of its digest appended.

use crate::{
    codec::{self, keys},
    id::{AppId, MessageId},
    names::Name,
    rows::{ReadRows, RowsError, read},
    webhooks::{
        DeliveryOrder, Digest, EventIdRow, InboxSubscriber, MessageRow, NewMessage, QueueId, ReceiveEvent,
        ReceivedRequest, WebhookTx, event_id_with_hash_suffix, uncompressed_payload,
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
                differs_from_stored(tx, &event.message, app, first.message)?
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

/// Returns whether a received event was stored by a format that recorded no successors of secrets.
pub fn predates_successors(rows: &dyn ReadRows, app: AppId, id: MessageId) -> Result<bool, RowsError> {
    Ok(read::<MessageRow>(rows, &keys::message(app, id))?.is_some_and(|row| row.subscriber_index.is_none()))
}

/// Returns the ordering queue that format 5 used for this key, which all subscribers shared.
pub(crate) fn legacy_ordering_queue(ordering_key: &str) -> Option<QueueId> {
    DeliveryOrder::FifoByKey.queue(Some(ordering_key))
}

/// Returns whether a new event differs from the event `first`, which was stored without a subscriber. It compares the
/// event types, and the URLs if the stored request still exists.
fn differs_from_stored(tx: &WebhookTx<'_>, new: &NewMessage, app: AppId, first: MessageId) -> Result<bool, RowsError> {
    let row: Option<MessageRow> = read(tx.rows, &keys::message(app, first))?;
    let own = uncompressed_payload(&new.payload).and_then(|plain| codec::decode(&plain).ok());
    let requests = ReceivedRequest::load(tx.rows, app, first)?.zip(own);
    Ok(row.is_some_and(|row| row.event_type != new.event_type)
        || requests.is_some_and(|(stored, own)| !have_same_path_and_query([&stored, &own])))
}

/// Returns whether both requests have the same query, and the same path apart from case and trailing slashes.
fn have_same_path_and_query(requests: [&ReceivedRequest; 2]) -> bool {
    let [(path, query), (other_path, other_query)] = requests.map(ReceivedRequest::path_and_query);
    query == other_query && path.trim_end_matches('/').eq_ignore_ascii_case(other_path.trim_end_matches('/'))
}
