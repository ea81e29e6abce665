//! The webhook behaviour that is specific to storage formats up to 2.

use crate::{format::Capability, rows::RowsError, webhooks::transaction::WebhookTx};

/// Returns whether an endpoint may have credentials both in its URL and in a header.
pub(crate) fn allows_two_credentials(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(Capability::OneCredential))
}

/// Returns whether the uid of an application may only have the characters that Svix allows.
pub(crate) fn restricts_uids(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(Capability::AccountsAsUids))
}

/// Returns whether a manual resend replaces the next scheduled retry, instead of being an extra attempt.
pub(crate) fn counts_resends_as_retries(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(Capability::SeparateResends))
}

/// Returns whether the shard's format is too old for re-encrypting secrets under another key.
pub(crate) fn refuses_reencryption(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.supports(Capability::Reencryption))
}
