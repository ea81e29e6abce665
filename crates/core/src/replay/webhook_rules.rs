//! The switches for the old rules of webhooks. Each says whether a shard's format is too old for one of today's rules.

use crate::{
    format::Format,
    replay::PastCapability,
    rows::{ReadRows, RowsError},
    webhooks::WebhookTx,
};

/// Returns whether an endpoint may have credentials both in its URL and in a header.
pub(crate) fn allows_two_credentials(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(PastCapability::OneCredential))
}

/// Returns whether the uid of an application may only have the characters that Svix allows.
pub(crate) fn restricts_uids(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(PastCapability::AccountsAsUids))
}

/// Returns whether a manual resend replaces the next scheduled retry, instead of being an extra attempt.
pub(crate) fn counts_resends_as_retries(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(PastCapability::SeparateResends))
}

/// Returns whether the shard's format is too old for re-encrypting secrets under another key.
pub(crate) fn refuses_reencryption(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(PastCapability::Reencryption))
}

/// Returns whether the shard's format is too old for waking, so that an inbox's event always waits for its scheduled
/// retry.
pub(crate) fn lacks_wake_jobs(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(PastCapability::Waking))
}

/// Returns whether the operational event for a closed quota period omits the debt that the period began with.
pub(crate) fn omits_carried_debt(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(PastCapability::ExactBills))
}

/// Returns whether a successful probe wakes an event regardless of how often that event has failed.
pub(crate) fn wakes_without_backoff(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(PastCapability::ListedProbes))
}

/// Returns whether the shard's format has no delivery counts, so that statistics must read each message that is
/// published now.
pub(crate) fn lacks_delivery_counts(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(PastCapability::DeliveryCounts))
}

/// Returns whether an endpoint's row must keep the whole URL.
pub(crate) fn lacks_sealed_paths(rows: &dyn ReadRows) -> Result<bool, RowsError> {
    Ok(!Format::load(rows)?.supports(PastCapability::SealedPaths))
}

/// Returns whether a skipped delivery only counts as failed, and an attempt that outlasts its delivery is forgotten.
pub(crate) fn lacks_skipped_deliveries(rows: &dyn ReadRows) -> Result<bool, RowsError> {
    Ok(!Format::load(rows)?.supports(PastCapability::SkippedDeliveries))
}
