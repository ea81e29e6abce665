//! What a restore changes in the rows of webhooks.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    command::WebhookReply,
    deliveries::dispatch::EndpointKey,
    rows::{EndpointState, RequestRow},
    transaction::WebhookTx,
};
use crate::{
    codec::keys::{self, Kind},
    id::{AppId, EndpointId},
    rows::{ReadRows, RowsError, Table, corrupt, decode, read},
};

/// An endpoint remembers its jumps at this many restores. Only deliveries that are older than all of them lose their
/// mark.
const SKIPPED_MAX: usize = 4;
/// Counting from 1 never reaches this number, and the floor of every restore is above it.
const COUNTED_MAX: u64 = 1 << 40;

/// Sequence numbers of an endpoint that a restore has jumped over. Both ends belong to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skipped {
    pub first: u64,
    pub last: u64,
}

impl WebhookTx<'_> {
    /// Rewrites the row of an endpoint, of a portal token or of a stored reply.
    pub(crate) fn restore(&mut self, row: &Bytes, value: &[u8], floor: u64) -> Result<(), RowsError> {
        match Kind::of(row) {
            Some(Kind::Endpoint) => {
                let [app, endpoint] = keys::ids(row).collect::<Vec<_>>()[..] else {
                    return Err(corrupt(Table::State, row, "not an endpoint's key"));
                };
                self.jump(EndpointKey { app: AppId(app), endpoint: EndpointId(endpoint) }, floor)?;
            }
            // It may have been withdrawn in the lost time.
            Some(Kind::PortalToken) => self.delete(row.clone()),
            // A repeated call must not be answered with a token that is gone.
            Some(Kind::Request) if matches!(decode::<RequestRow>(row, value)?.reply, WebhookReply::PortalToken(_)) => {
                self.delete(row.clone());
            }
            _ => {}
        }
        Ok(())
    }

    fn jump(&mut self, endpoint: EndpointKey, floor: u64) -> Result<(), RowsError> {
        let mut state = self.endpoint_state(endpoint)?;
        if endpoint.app == AppId::OPERATIONAL || state.sequence >= floor {
            return Ok(());
        }
        // Without a message since the last jump, no receiver has seen that one, so this one takes it in.
        let unseen = state.skipped.pop_if(|skipped| skipped.last == state.sequence);
        state.skipped.push(Skipped { first: unseen.map_or(state.sequence + 1, |unseen| unseen.first), last: floor });
        state.skipped.drain(..state.skipped.len().saturating_sub(SKIPPED_MAX));
        self.put(keys::endpoint_state(endpoint), &EndpointState { sequence: floor, ..state });
        Ok(())
    }
}

/// Returns the latest jump before this sequence number.
pub(super) fn skipped_before(
    rows: &dyn ReadRows,
    endpoint: EndpointKey,
    sequence: u64,
) -> Result<Option<Skipped>, RowsError> {
    if sequence < COUNTED_MAX {
        return Ok(None);
    }
    let state: EndpointState = read(rows, &keys::endpoint_state(endpoint))?.unwrap_or_default();
    Ok(state.skipped.into_iter().rfind(|skipped| skipped.last < sequence))
}
