//! What shards up to format 2 do differently with webhooks.

use crate::{format::Capability, rows::RowsError, webhooks::transaction::WebhookTx};

/// Returns whether an endpoint may have credentials both in its URL and in a header.
pub(crate) fn allows_two_credentials(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.has(Capability::OneCredential))
}

/// Returns whether the uid of an application may only have the characters that Svix allows.
pub(crate) fn restricts_uids(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.has(Capability::AccountsAsUids))
}

/// Returns whether a resend takes the place of the next retry.
pub(crate) fn counts_resends_as_retries(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.has(Capability::SeparateResends))
}

/// Returns whether secrets stay under the key that has encrypted them.
pub(crate) fn refuses_reencryption(tx: &WebhookTx<'_>) -> Result<bool, RowsError> {
    Ok(!tx.format()?.has(Capability::Reencryption))
}
