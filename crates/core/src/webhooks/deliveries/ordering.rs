//! Ordered delivery: an endpoint can get its messages one at a time, either all of them or those with the same ordering
//! key.
//!
//! Such messages form FIFO queues. Only the head of a queue is due, so the dispatcher knows nothing of queues. When the
//! head is delivered, the next message becomes due. A message whose retries are exhausted blocks its queue until a
//! person skips or resends it.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{
    counts::PreviousStatus,
    dispatch::{DueIndexEntry, EndpointKey},
    outcome::DeliveryStatus,
};
use crate::{
    codec::{
        self,
        keys::{self, Kind},
    },
    faults::{self, Fault},
    format::{Capability, Format},
    id::MessageId,
    names::{AppRef, EndpointRef, MessageRef},
    replay,
    rows::{ReadRows, RowsError, Table, corruption_error, decode, read},
    time::ShardTime,
    webhooks::{
        bounds::{BLOCKING_MESSAGES_MAX, QUEUES_SEARCHED_MAX},
        command::{ActionResult, WebhookRefusal, WebhookReply},
        rows::{DeliveryRow, DueTime, EndpointState, QueuePosition, QueueRow, QueuedMessageRow},
        transaction::{WebhookTx, find_message},
    },
};

/// The order in which an endpoint gets its messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryOrder {
    /// Each message is sent as soon as possible, in no guaranteed order.
    #[default]
    BestEffort,
    /// Each message is sent only after the previous one was delivered.
    Fifo,
    /// Like `Fifo`, but separately for each ordering key. Messages without a key are not ordered.
    FifoByKey,
}

/// The id of one of an endpoint's ordering queues: the hash of an ordering key, or all zeros for the single queue of a
/// `Fifo` endpoint.
pub(crate) type QueueId = [u8; 16];

impl DeliveryOrder {
    /// Returns the queue for a message with this ordering key, or `None` if the message is not ordered.
    pub(crate) fn queue(self, ordering_key: Option<&str>) -> Option<QueueId> {
        match self {
            DeliveryOrder::BestEffort => None,
            DeliveryOrder::Fifo => Some(QueueId::default()),
            DeliveryOrder::FifoByKey => Sha256::digest(ordering_key?.as_bytes()).first_chunk().copied(),
        }
    }
}

/// An action that cancels the delivery of a message to an endpoint, and marks it as skipped unless it has succeeded. If
/// the message was the head of its queue, the next one becomes due.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipDelivery {
    pub app: AppRef,
    pub message: MessageRef,
    pub endpoint: EndpointRef,
}

impl SkipDelivery {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>) -> ActionResult {
        let app = tx.find_app(&self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let (message, _) = find_message(tx.rows, app.id, &self.message)?.ok_or(WebhookRefusal::NoMessage)?;
        let endpoint = tx.find_endpoint(app.id, &self.endpoint)?.ok_or(WebhookRefusal::NoEndpoint)?.key;
        let delivery = read(tx.rows, &keys::delivery(endpoint, message))?.ok_or(WebhookRefusal::NoMessage)?;
        tx.cancel_delivery(endpoint, message, delivery)?;
        let is_undelivered = |it: &DeliveryRow| matches!(it.status, DeliveryStatus::Failed | DeliveryStatus::Withheld);
        if !replay::lacks_skipped_deliveries(tx.rows)?
            && let Some(delivery) = tx.delivery(endpoint, message)?.filter(is_undelivered)
        {
            let before = PreviousStatus::Status(delivery.status);
            let skipped = DeliveryRow { status: DeliveryStatus::Failed, skipped: true, ..delivery };
            tx.put_delivery((endpoint, message), before, &skipped)?;
        }
        Ok(WebhookReply::Done)
    }
}

impl WebhookTx<'_> {
    pub(crate) fn add_to_due_index(
        &mut self,
        endpoint: EndpointKey,
        message: MessageId,
        due: DueTime,
        payload_bytes: u32,
    ) {
        let row = keys::delivery_due(endpoint, DueIndexEntry { at: due.at, message });
        self.rows.put(Table::State, row, codec::encode(&payload_bytes));
        self.notify_dispatcher(endpoint);
    }

    /// Makes a message due for an endpoint, or appends it to its ordering queue if other messages are ahead of it.
    /// Returns its due time and queue position, where it has them.
    pub(crate) fn enqueue_delivery(
        &mut self,
        endpoint: EndpointKey,
        state: &mut EndpointState,
        message: MessageId,
        queue: Option<QueueId>,
        payload_bytes: u32,
        wall_ms: u64,
    ) -> Result<(Option<DueTime>, Option<QueuePosition>), RowsError> {
        let now = DueTime { at: self.now, wall_ms };
        let jumps = faults::active(Fault::JumpTheQueue) && self.now.0.is_multiple_of(4);
        let Some(queue) = queue.filter(|_| !jumps) else {
            self.add_to_due_index(endpoint, message, now, payload_bytes);
            return Ok((Some(now), None));
        };
        let row = keys::ordering_queue(endpoint, &queue);
        let before: Option<QueueRow> = read(self.rows, &row)?;
        let ticket = before.map_or(0, |before| before.last.saturating_add(1));
        let position = Some(QueuePosition { queue, ticket, blocks: false });
        let empty = QueueRow { first: ticket, last: ticket, blocked_by: None };
        self.put(row, &QueueRow { last: ticket, ..before.unwrap_or(empty) });
        if before.is_none() {
            self.add_to_due_index(endpoint, message, now, payload_bytes);
            return Ok((Some(now), position));
        }
        self.put(
            keys::queued_message(endpoint, &queue, ticket),
            &QueuedMessageRow { message, payload_bytes, since: now },
        );
        state.queued = state.queued.saturating_add(1);
        Ok((None, position))
    }

    /// Removes a message from its ordering queue. If it was the head, the next message becomes due.
    pub(crate) fn leave_queue(
        &mut self,
        endpoint: EndpointKey,
        QueuePosition { queue, ticket, .. }: QueuePosition,
    ) -> Result<(), RowsError> {
        let row = keys::ordering_queue(endpoint, &queue);
        // The queue may be gone already, because it is the first thing removed for a deleted endpoint.
        let Some(known) = read::<QueueRow>(self.rows, &row)? else { return Ok(()) };
        let here = keys::queued_message(endpoint, &queue, ticket);
        if known.first != ticket {
            self.delete(here);
            return self.decrement_queued(endpoint);
        }
        let next = self.rows.scan(Table::State, &keys::queued_prefix(endpoint, &queue), Some(&here), 1)?.pop();
        let Some((key, value)) = next else {
            self.delete(row);
            return Ok(());
        };
        let QueuedMessageRow { message, payload_bytes, since } = decode(&key, &value)?;
        let first =
            keys::parse_trailing_number(&key).ok_or_else(|| corruption_error(Table::State, &key, "has no ticket"))?;
        self.delete(key);
        self.put(row, &QueueRow { first, blocked_by: None, ..known });
        self.decrement_queued(endpoint)?;
        let row = keys::delivery(endpoint, message);
        let delivery: Option<DeliveryRow> = read(self.rows, &row)?;
        let delivery = delivery.ok_or_else(|| corruption_error(Table::State, &row, "queued, and gone"))?;
        let due = since.advanced_to(self.now);
        self.put(row, &DeliveryRow { due: Some(due), ..delivery });
        self.add_to_due_index(endpoint, message, due, payload_bytes);
        Ok(())
    }

    /// Notes in a queue that its head is exhausted.
    pub(crate) fn mark_queue_blocked(
        &mut self,
        endpoint: EndpointKey,
        queue: &QueueId,
        message: MessageId,
    ) -> Result<(), RowsError> {
        let row = keys::ordering_queue(endpoint, queue);
        if Format::load(self.rows)?.supports(Capability::BlockingMessages)
            && let Some(known) = read::<QueueRow>(self.rows, &row)?
        {
            self.put(row, &QueueRow { blocked_by: Some(message), ..known });
        }
        Ok(())
    }

    /// Returns how many messages were queued behind this one, including any that were skipped since.
    pub(crate) fn count_queued_behind(&self, endpoint: EndpointKey, message: MessageId) -> Result<u64, RowsError> {
        let Some(position) = self.delivery(endpoint, message)?.and_then(|delivery| delivery.queue_position) else {
            return Ok(0);
        };
        let queue: Option<QueueRow> = read(self.rows, &keys::ordering_queue(endpoint, &position.queue))?;
        Ok(queue.map_or(0, |queue| queue.last.saturating_sub(position.ticket)))
    }

    /// Decrements the endpoint's count of queued messages. It does nothing for a deleted endpoint, which has no state
    /// row.
    fn decrement_queued(&mut self, endpoint: EndpointKey) -> Result<(), RowsError> {
        let row = keys::endpoint_state(endpoint);
        if let Some(state) = read::<EndpointState>(self.rows, &row)? {
            self.put(row, &EndpointState { queued: state.queued.saturating_sub(1), ..state });
        }
        Ok(())
    }

    /// Cancels a pending or queued delivery, and removes it from the due index and from its ordering queue.
    pub(crate) fn cancel_delivery(
        &mut self,
        endpoint: EndpointKey,
        message: MessageId,
        delivery: DeliveryRow,
    ) -> Result<(), RowsError> {
        let (due, position) = (delivery.due, delivery.queue_position);
        if due.is_none() && position.is_none() {
            return Ok(());
        }
        if let Some(due) = due {
            self.delete(keys::delivery_due(endpoint, DueIndexEntry { at: due.at, message }));
        }
        self.put_delivery((endpoint, message), PreviousStatus::Status(delivery.status), &delivery.into_cancelled())?;
        position.map_or(Ok(()), |position| self.leave_queue(endpoint, position))
    }
}

/// Returns the exhausted messages that block an endpoint's queues, oldest first. It looks at [`QUEUES_SEARCHED_MAX`]
/// queues, and leaves out a message that is being resent.
pub fn blocking_messages(rows: &dyn ReadRows, endpoint: EndpointKey) -> Result<Vec<MessageId>, RowsError> {
    let (prefix, mut blocking) = (keys::endpoint_rows_prefix(Kind::Queue, endpoint), Vec::new());
    for (key, value) in rows.scan(Table::State, &prefix, None, QUEUES_SEARCHED_MAX)? {
        if let Some(message) = decode::<QueueRow>(&key, &value)?.blocked_by
            && read::<DeliveryRow>(rows, &keys::delivery(endpoint, message))?.is_some_and(|it| it.due.is_none())
        {
            blocking.push(message);
        }
        if blocking.len() == BLOCKING_MESSAGES_MAX {
            break;
        }
    }
    blocking.sort_unstable();
    Ok(blocking)
}

impl DueTime {
    /// Returns `now` as a due time, with a wall-clock time extrapolated from this earlier one.
    fn advanced_to(self, now: ShardTime) -> DueTime {
        DueTime { at: now, wall_ms: self.wall_ms.saturating_add(now.since_us(self.at) / 1_000) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fifo_by_key_gives_each_ordering_key_its_own_queue() {
        let queues = |ordering: DeliveryOrder| [Some("a"), Some("b"), None].map(|key| ordering.queue(key));
        assert_eq!(queues(DeliveryOrder::BestEffort), [None; 3]);
        assert_eq!(queues(DeliveryOrder::Fifo), [Some(QueueId::default()); 3]);
        let [a, b, none] = queues(DeliveryOrder::FifoByKey);
        assert!(a.is_some() && b.is_some() && a != b && none.is_none());
    }
}
