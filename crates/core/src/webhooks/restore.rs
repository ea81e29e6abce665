//! The changes that a restore from a backup makes to webhook rows.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    command::WebhookReply,
    deliveries::dispatch::EndpointKey,
    rows::{EndpointState, StoredReplyRow},
    transaction::WebhookTx,
};
use crate::{
    codec::keys::{self, Kind},
    id::{AppId, EndpointId},
    rows::{ReadRows, RowsError, Table, corruption_error, decode, read},
};

/// The number of restores for which an endpoint remembers its gap in sequence numbers. Only deliveries from before all
/// of those restores are no longer told of a gap.
const GAPS_MAX: usize = 4;
/// A sequence number that counting from 1 never reaches. Every restore continues above it, so smaller numbers can't
/// follow a gap.
const COUNTED_MAX: u64 = 1 << 40;

/// An inclusive range of an endpoint's sequence numbers that a restore skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SequenceGap {
    pub first: u64,
    pub last: u64,
}

impl WebhookTx<'_> {
    /// Rewrites one row for a restore: an endpoint, a portal token or a stored reply.
    pub(crate) fn rewrite_row_for_restore(&mut self, row: &Bytes, value: &[u8], floor: u64) -> Result<(), RowsError> {
        match Kind::from_key(row) {
            Some(Kind::Endpoint) => {
                let [app, endpoint] = keys::parse_ids(row).collect::<Vec<_>>()[..] else {
                    return Err(corruption_error(Table::State, row, "not an endpoint's key"));
                };
                self.raise_sequence_to(EndpointKey { app: AppId(app), endpoint: EndpointId(endpoint) }, floor)?;
            }
            // Delete the token, because it may have been revoked after the backup was taken.
            Some(Kind::PortalToken) => self.delete(row.clone()),
            // A retry must not get a stored reply with a portal token that has been deleted.
            Some(Kind::Request)
                if matches!(decode::<StoredReplyRow>(row, value)?.reply, WebhookReply::PortalToken(_)) =>
            {
                self.delete(row.clone());
            }
            _ => {}
        }
        Ok(())
    }

    fn raise_sequence_to(&mut self, endpoint: EndpointKey, floor: u64) -> Result<(), RowsError> {
        let mut state = self.endpoint_state(endpoint)?;
        if endpoint.app == AppId::OPERATIONAL || state.sequence >= floor {
            return Ok(());
        }
        // If no message was published since the last gap, no receiver has seen that gap, so merge it into the new one.
        let unseen = state.skipped.pop_if(|skipped| skipped.last == state.sequence);
        state
            .skipped
            .push(SequenceGap { first: unseen.map_or(state.sequence + 1, |unseen| unseen.first), last: floor });
        state.skipped.drain(..state.skipped.len().saturating_sub(GAPS_MAX));
        self.put(keys::endpoint_state(endpoint), &EndpointState { sequence: floor, ..state });
        Ok(())
    }
}

/// Returns the latest gap that a restore left before this sequence number.
pub(super) fn sequence_gap_before(
    rows: &dyn ReadRows,
    endpoint: EndpointKey,
    sequence: u64,
) -> Result<Option<SequenceGap>, RowsError> {
    if sequence < COUNTED_MAX {
        return Ok(None);
    }
    let state: EndpointState = read(rows, &keys::endpoint_state(endpoint))?.unwrap_or_default();
    Ok(state.skipped.into_iter().rfind(|skipped| skipped.last < sequence))
}
