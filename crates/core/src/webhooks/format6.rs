//! What shards up to format 6 do differently with webhooks.

use super::transaction::WebhookTx;
use crate::{format::Capability, rows::RowsError};

/// Returns whether statistics have to read each message that is published now.
pub(super) fn counts_no_deliveries(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.has(Capability::DeliveryCounts))
}
