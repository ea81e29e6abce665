//! Manual resends: one more attempt to deliver a message to an endpoint, at a user's request.
//!
//! A delivery has only one due time. If its retry schedule is still running, the time of the next retry is saved, and
//! is restored if the resend fails.

use serde::{Deserialize, Serialize};

use super::{
    counts::PreviousStatus,
    dispatch::{DueIndexEntry, EndpointKey},
    outcome::DeliveryStatus,
};
use crate::{
    codec::keys,
    id::{CreationContext, MessageId},
    names::{AppRef, EndpointRef, MessageRef},
    replay,
    rows::RowsError,
    webhooks::{
        command::{ActionResult, WebhookRefusal, WebhookReply},
        endpoints::endpoint::EndpointSpec,
        rows::{DeliveryRow, DueTime, EndpointState, MessageRow},
        transaction::{WebhookTx, find_message},
    },
};

/// An action that resends a message to an endpoint, even if the endpoint did not match the message when it was
/// published. A test message is unknown to all endpoints but its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resend {
    pub app: AppRef,
    pub message: MessageRef,
    pub endpoint: EndpointRef,
}

impl Resend {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let app = tx.find_app(&self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let (message, row) = find_message(tx.rows, app.id, &self.message)?.ok_or(WebhookRefusal::NoMessage)?;
        let endpoint = tx.find_endpoint(app.id, &self.endpoint)?.ok_or(WebhookRefusal::NoEndpoint)?;
        let mut state = tx.endpoint_state(endpoint.key)?;
        let before = tx.delivery(endpoint.key, message)?;
        if before.is_none() && !row.may_reach_other_endpoints(tx.rows)? {
            return Err(WebhookRefusal::NoMessage.into());
        }
        if !tx.redeliver(endpoint.key, &endpoint.row.spec, &mut state, (message, &row), before, creation.wall_ms)? {
            return Err(WebhookRefusal::NoPayload.into());
        }
        tx.put(keys::endpoint_state(endpoint.key), &state);
        Ok(WebhookReply::Done)
    }
}

impl WebhookTx<'_> {
    /// Makes a message due for an endpoint, whatever the state of its earlier delivery `before`. Returns false if the
    /// payload has been removed. On an ordered endpoint, the message goes to the back of its queue, unless it is in the
    /// queue already. The caller must store the endpoint's `state`.
    pub(crate) fn redeliver(
        &mut self,
        endpoint: EndpointKey,
        spec: &EndpointSpec,
        state: &mut EndpointState,
        (message, row): (MessageId, &MessageRow),
        before: Option<DeliveryRow>,
        wall_ms: u64,
    ) -> Result<bool, RowsError> {
        let Some(payload_bytes) = row.payload_bytes else { return Ok(false) };
        if spec.polled {
            self.offer_for_polling(endpoint, state, (message, row), before.as_ref())?;
            return Ok(true);
        }
        let counted = PreviousStatus::from_delivery(before.as_ref(), row);
        let mut delivery = before.unwrap_or_else(|| {
            state.sequence = state.sequence.saturating_add(1);
            DeliveryRow::new(state.sequence, DeliveryStatus::Withheld)
        });
        let (due, position) = match delivery.queue_position {
            // The message is already queued behind others, and will be sent when it reaches the head.
            Some(position) if delivery.due.is_none() && !position.blocks => return Ok(true),
            None if delivery.due.is_none() => {
                let queue = row.ordering_queue(spec.ordering);
                self.enqueue_delivery(endpoint, state, message, queue, payload_bytes, wall_ms)?
            }
            position => {
                if let Some(due) = delivery.due {
                    self.delete(keys::delivery_due(endpoint, DueIndexEntry { at: due.at, message }));
                    if delivery.status_before_resend.is_none() && !replay::counts_resends_as_retries(self)? {
                        delivery.resends.scheduled.get_or_insert(due);
                    }
                }
                let now = DueTime { at: self.now, wall_ms };
                self.add_to_due_index(endpoint, message, now, payload_bytes);
                (Some(now), position)
            }
        };
        let (status_before_resend, requested) =
            (delivery.status_before_resend.or(Some(delivery.status)), delivery.requested.saturating_add(1));
        let again = DeliveryRow {
            status: DeliveryStatus::Pending,
            due,
            queue_position: position,
            status_before_resend,
            requested,
            postponed: None,
            skipped: false,
            ..delivery
        };
        self.put_delivery((endpoint, message), counted, &again)?;
        Ok(true)
    }
}
