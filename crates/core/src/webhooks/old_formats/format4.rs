//! The webhook behaviour that is specific to storage formats up to 4, and duplicate detection for the inbox events that
//! those formats stored.

use crate::{
    codec::{self, keys},
    format::Capability,
    id::{AppId, MessageId},
    rows::{RowsError, read},
    webhooks::{
        messages::{message::NewMessage, payload},
        receiving::received_request::ReceivedRequest,
        rows::MessageRow,
        transaction::WebhookTx,
    },
};

/// Returns whether the shard's format is too old for waking, so that an inbox's event always waits for its scheduled
/// retry.
pub(crate) fn lacks_wake_jobs(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(Capability::Waking))
}

/// Returns whether the operational event for a closed quota period omits the debt that the period began with.
pub(crate) fn omits_carried_debt(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(Capability::ExactBills))
}

/// Returns whether a new event differs from the event `first`, which was stored without a subscriber. It compares the
/// event types, and the URLs if the stored request still exists.
pub(crate) fn differs_from_stored(
    tx: &WebhookTx<'_>,
    new: &NewMessage,
    app: AppId,
    first: MessageId,
) -> Result<bool, RowsError> {
    let row: Option<MessageRow> = read(tx.rows, &keys::message(app, first))?;
    let own = payload::to_uncompressed(&new.payload).and_then(|plain| codec::decode(&plain).ok());
    let requests = ReceivedRequest::load(tx.rows, app, first)?.zip(own);
    Ok(row.is_some_and(|row| row.event_type != new.event_type)
        || requests.is_some_and(|(stored, own)| !have_same_path_and_query([&stored, &own])))
}

/// Returns whether both requests have the same query, and the same path apart from case and trailing slashes.
fn have_same_path_and_query(requests: [&ReceivedRequest; 2]) -> bool {
    let [(path, query), (other_path, other_query)] = requests.map(ReceivedRequest::path_and_query);
    query == other_query && path.trim_end_matches('/').eq_ignore_ascii_case(other_path.trim_end_matches('/'))
}
