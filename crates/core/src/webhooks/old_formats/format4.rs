//! What shards up to format 4 do differently with webhooks, and how the events that they have stored are recognized.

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

/// Returns whether an event of an inbox waits for its retry, whatever happens meanwhile.
pub(crate) fn never_wakes(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.has(Capability::Waking))
}

/// Returns whether the event about a closed period lacks the debt that the period began with.
pub(crate) fn omits_carried_debt(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.has(Capability::ExactBills))
}

/// Compares an event with one that was stored without its subscriber: by the type, and by the URL if that is kept.
pub(crate) fn differs(tx: &WebhookTx<'_>, new: &NewMessage, app: AppId, first: MessageId) -> Result<bool, RowsError> {
    let row: Option<MessageRow> = read(tx.rows, &keys::message(app, first))?;
    let own = payload::plain(&new.payload).and_then(|plain| codec::decode(&plain).ok());
    let requests = ReceivedRequest::stored(tx.rows, app, first)?.zip(own);
    Ok(row.is_some_and(|row| row.event_type != new.event_type)
        || requests.is_some_and(|(stored, own)| !have_same_target([&stored, &own])))
}

/// Returns whether both have the same query, and the same path apart from its case and its last slash.
fn have_same_target(requests: [&ReceivedRequest; 2]) -> bool {
    let [(path, query), (other_path, other_query)] = requests.map(ReceivedRequest::path_and_query);
    query == other_query && path.trim_end_matches('/').eq_ignore_ascii_case(other_path.trim_end_matches('/'))
}
