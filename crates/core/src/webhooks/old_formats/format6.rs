//! What shards up to format 6 do differently with webhooks.

use crate::{format::Capability, rows::RowsError, webhooks::transaction::WebhookTx};

/// Returns whether statistics have to read each message that is published now.
pub(crate) fn counts_no_deliveries(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.has(Capability::DeliveryCounts))
}
