//! Finds an endpoint's response to the last delivery attempt of a message, for jobs that select messages by status
//! code.
//!
//! A message's attempts to all endpoints are stored together, and may number thousands. So one batch of a job reads
//! only some of them, and the next batch continues the search.

use bytes::Bytes;

use crate::{
    codec::keys,
    id::MessageId,
    rows::{RowsError, Table, decode},
    webhooks::{deliveries::dispatch::EndpointKey, rows::AttemptRow, transaction::WebhookTx},
};

/// The maximum total size of the attempts that one batch reads, which is about a millisecond of work.
const BATCH_READ_BYTES_MAX: usize = 1 << 20;
/// The minimum size that each attempt is charged against the batch's read budget.
const ATTEMPT_BYTES_MIN: usize = 512;
/// The number of attempts that one scan reads. The wanted one is usually among the newest.
const CHUNK_ROWS: usize = 8;

/// Searches for last responses within the read budget of one batch.
#[derive(Default)]
pub(crate) struct LastResponseFinder {
    read_bytes: usize,
}

pub(crate) enum LastResponse {
    /// The first digit of the status code, or 0 if there was no response.
    StatusClass(u16),
    NoAttempt,
    /// The batch's read budget ran out before the search finished.
    BudgetExhausted,
}

impl LastResponseFinder {
    /// Finds the endpoint's last response for a message, among the attempts older than the key `searched_to`. If the
    /// budget runs out, `searched_to` is set to where the search continues.
    pub(crate) fn find(
        &mut self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        message: MessageId,
        searched_to: &mut Option<Bytes>,
    ) -> Result<LastResponse, RowsError> {
        let prefix = keys::message_attempts_prefix(endpoint.app, message);
        // Ignore a cursor that belongs to another message, as the message of an unfinished search may have been removed
        // since.
        let mut before = searched_to.take().filter(|row| row.starts_with(&prefix));
        while self.read_bytes < BATCH_READ_BYTES_MAX {
            let chunk = tx.rows.scan_back(Table::State, &prefix, before.as_deref(), CHUNK_ROWS)?;
            for (_, value) in &chunk {
                tx.count_read(value);
                self.read_bytes += value.len().max(ATTEMPT_BYTES_MIN);
            }
            for (key, value) in &chunk {
                let attempt: AttemptRow = decode(key, value)?;
                if attempt.endpoint == endpoint.endpoint {
                    return Ok(LastResponse::StatusClass(attempt.response.status_code / 100));
                }
            }
            match chunk.get(CHUNK_ROWS - 1) {
                Some((oldest, _)) => before = Some(oldest.clone()),
                None => return Ok(LastResponse::NoAttempt),
            }
        }
        *searched_to = before;
        Ok(LastResponse::BudgetExhausted)
    }
}
