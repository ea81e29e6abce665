//! The webhook behaviour that is specific to storage formats up to 6.

use crate::{format::Capability, rows::RowsError, webhooks::transaction::WebhookTx};

/// Returns whether the shard's format has no delivery counts, so that statistics must read each message that is
/// published now.
pub(crate) fn lacks_delivery_counts(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(Capability::DeliveryCounts))
}
