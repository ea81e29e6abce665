//! Finds out how an endpoint answered the last attempt to deliver a message, for jobs that choose messages by that.
//!
//! The attempts of a message to all endpoints are stored together, and may be thousands. So a piece of a job reads only
//! a part of them, and the next piece continues the search.

use bytes::Bytes;

use crate::{
    codec::keys,
    id::MessageId,
    rows::{RowsError, Table, decode},
    webhooks::{deliveries::dispatch::EndpointKey, rows::AttemptRow, transaction::WebhookTx},
};

/// The attempts that one piece reads, in bytes: about a millisecond of work.
const PIECE_BYTES_MAX: usize = 1 << 20;
/// The least that an attempt counts for.
const ATTEMPT_BYTES_MIN: usize = 512;
/// Attempts read at a time. The wanted one is usually among the newest.
const CHUNK_ROWS: usize = 8;

/// The searches of one piece.
#[derive(Default)]
pub(crate) struct LastAnswers {
    read_bytes: usize,
}

pub(crate) enum LastAnswer {
    /// The first digit of the status code; 0 if no answer came.
    Class(u16),
    NoAttempt,
    /// The piece has read enough.
    Unknown,
}

impl LastAnswers {
    /// Searches the attempts that are older than the row `searched_to`, and keeps in it where an unfinished search
    /// continues.
    pub(crate) fn find(
        &mut self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        message: MessageId,
        searched_to: &mut Option<Bytes>,
    ) -> Result<LastAnswer, RowsError> {
        let prefix = keys::attempts_of(endpoint.app, message);
        // The message of an unfinished search may have been removed since.
        let mut before = searched_to.take().filter(|row| row.starts_with(&prefix));
        while self.read_bytes < PIECE_BYTES_MAX {
            let chunk = tx.rows.scan_back(Table::State, &prefix, before.as_deref(), CHUNK_ROWS)?;
            for (_, value) in &chunk {
                tx.note_read(value);
                self.read_bytes += value.len().max(ATTEMPT_BYTES_MIN);
            }
            for (key, value) in &chunk {
                let attempt: AttemptRow = decode(key, value)?;
                if attempt.endpoint == endpoint.endpoint {
                    return Ok(LastAnswer::Class(attempt.answer.status_code / 100));
                }
            }
            match chunk.get(CHUNK_ROWS - 1) {
                Some((oldest, _)) => before = Some(oldest.clone()),
                None => return Ok(LastAnswer::NoAttempt),
            }
        }
        *searched_to = before;
        Ok(LastAnswer::Unknown)
    }
}
