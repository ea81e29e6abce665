//! Polling: a receiver that can't accept HTTP requests fetches its messages instead. They have the same sequence
//! numbers and signatures as pushed deliveries.
//!
//! An endpoint may have several consumers. Each has a name and a committed sequence number, from which it continues
//! after a crash. Reading a message doesn't remove it: it stays readable for its whole retention period.

use serde::{Deserialize, Serialize};

use super::{counts::PreviousStatus, dispatch::EndpointKey, outcome::DeliveryStatus};
use crate::{
    codec::keys::{self, Kind},
    id::{AppId, EndpointId, MessageId},
    names::{AppRef, EndpointRef, Name},
    paging::CountingReader,
    rows::{ReadRows, RowsError, Table, corruption_error, decode, read, read_clock},
    webhooks::{
        bounds::{CONSUMERS_MAX, PAGE_BYTES_MAX},
        command::{ActionResult, WebhookRefusal, WebhookReply},
        endpoints::secret::Secret,
        messages::{message::MessageView, payload},
        queries::query::MessageFilter,
        rows::{DeliveryRow, EndpointRow, EndpointState, MessageRow},
        transaction::WebhookTx,
    },
};

/// The number of rows that one scan reads.
const CHUNK_ROWS: usize = 64;

/// The position from which a poll reads messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PollStart {
    /// After this consumer's committed sequence number. A new consumer begins with the oldest message.
    Consumer(Name),
    /// After the message with this sequence number.
    Number(u64),
    /// From the first message published at or after this wall-clock time, in Unix milliseconds.
    Time(u64),
}

/// A page of messages for a polling receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolledMessages {
    pub app: AppId,
    pub endpoint: EndpointId,
    pub messages: Vec<PolledMessage>,
    /// The highest sequence number that was examined. The next poll can continue after it.
    pub reached: u64,
    /// Whether there are no further messages at the moment.
    pub done: bool,
    /// The secrets with which to sign the messages, newest first.
    pub secrets: Vec<Secret>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolledMessage {
    pub number: u64,
    /// The message, including its payload.
    pub message: MessageView,
}

/// The new position of a polling consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerPosition {
    /// The consumer has processed everything up to this sequence number. A commit never moves it backwards.
    Committed(u64),
    /// Seeks to just after this sequence number, forwards or backwards.
    Number(u64),
    /// Seeks to the first message published at or after this wall-clock time, in Unix milliseconds.
    Time(u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetConsumerPosition {
    pub app: AppRef,
    pub endpoint: EndpointRef,
    pub consumer: Name,
    pub to: ConsumerPosition,
}

impl SetConsumerPosition {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>) -> ActionResult {
        let app = tx.find_app(&self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let found = tx.find_endpoint(app.id, &self.endpoint)?.ok_or(WebhookRefusal::NoEndpoint)?;
        if !found.row.spec.polled {
            return Err(WebhookRefusal::NotPolled.into());
        }
        let endpoint = found.key;
        let row = keys::polling_consumer(endpoint, self.consumer.as_str());
        let before: Option<u64> = read(tx.rows, &row)?;
        if before.is_none() {
            let all = keys::endpoint_rows_prefix(Kind::Consumer, endpoint);
            if tx.rows.scan(Table::State, &all, None, CONSUMERS_MAX)?.len() >= CONSUMERS_MAX {
                return Err(WebhookRefusal::TooMany { max: CONSUMERS_MAX as u64 }.into());
            }
        }
        let state = tx.endpoint_state(endpoint)?;
        let number = match self.to {
            ConsumerPosition::Committed(number) => number.min(state.sequence).max(before.unwrap_or(0)),
            ConsumerPosition::Number(number) => number.min(state.sequence),
            ConsumerPosition::Time(wall_ms) => last_sequence_before(tx.rows, endpoint, state.sequence, wall_ms)?,
        };
        if matches!(self.to, ConsumerPosition::Committed(_)) && number > state.committed {
            tx.put(keys::endpoint_state(endpoint), &EndpointState { committed: number, ..state });
        }
        if before != Some(number) {
            tx.put(row, &number);
        }
        Ok(WebhookReply::Consumer { number })
    }
}

impl WebhookTx<'_> {
    /// Makes a message available on a polled endpoint, under the endpoint's next sequence number. `before` is the
    /// message's existing delivery to that endpoint, if any.
    pub(crate) fn offer_for_polling(
        &mut self,
        endpoint: EndpointKey,
        state: &mut EndpointState,
        (message, row): (MessageId, &MessageRow),
        before: Option<&DeliveryRow>,
    ) -> Result<(), RowsError> {
        if let Some(before) = before.filter(|before| before.status == DeliveryStatus::Offered) {
            self.delete(keys::message_by_sequence(endpoint, before.sequence));
        }
        state.sequence = state.sequence.saturating_add(1);
        self.put(keys::message_by_sequence(endpoint, state.sequence), &message);
        // Wake any long polls that are waiting for a message.
        self.notify_dispatcher(endpoint);
        let offered = DeliveryRow::new(state.sequence, DeliveryStatus::Offered);
        self.put_delivery((endpoint, message), PreviousStatus::from_delivery(before, row), &offered)
    }
}

/// Returns the greatest sequence number up to which all messages were published before `wall_ms`. Later messages have
/// greater numbers, so it is found by binary search.
fn last_sequence_before(
    rows: &(impl ReadRows + ?Sized),
    endpoint: EndpointKey,
    newest: u64,
    wall_ms: u64,
) -> Result<u64, RowsError> {
    let prefix = keys::endpoint_rows_prefix(Kind::Numbered, endpoint);
    let (mut from, mut to) = (0, newest);
    while from < to {
        let middle = from + (to - from) / 2;
        let next = rows.scan(Table::State, &prefix, Some(&keys::message_by_sequence(endpoint, middle)), 1)?.pop();
        let is_before = match next {
            Some((key, value)) => {
                let message: MessageId = decode(&key, &value)?;
                let message: Option<MessageRow> = read(rows, &keys::message(endpoint.app, message))?;
                message.is_none_or(|message| message.created_wall_ms < wall_ms)
            }
            None => false,
        };
        if is_before {
            from = middle + 1;
        } else {
            to = middle;
        }
    }
    Ok(from)
}

/// Reads at most `limit` messages of a polled endpoint, starting at `from`.
pub(crate) fn poll(
    rows: &CountingReader<'_>,
    endpoint: EndpointKey,
    row: EndpointRow,
    from: &PollStart,
    filter: &MessageFilter,
    limit: u32,
) -> Result<PolledMessages, RowsError> {
    let mut reached = match from {
        PollStart::Consumer(name) => read(rows, &keys::polling_consumer(endpoint, name.as_str()))?.unwrap_or(0),
        PollStart::Number(number) => *number,
        PollStart::Time(wall_ms) => {
            let state: Option<EndpointState> = read(rows, &keys::endpoint_state(endpoint))?;
            last_sequence_before(rows, endpoint, state.map_or(0, |state| state.sequence), *wall_ms)?
        }
    };
    let prefix = keys::endpoint_rows_prefix(Kind::Numbered, endpoint);
    let (mut messages, mut bytes, mut done) = (Vec::new(), 0, false);
    'chunks: while !done {
        let chunk =
            rows.scan(Table::State, &prefix, Some(&keys::message_by_sequence(endpoint, reached)), CHUNK_ROWS)?;
        done = chunk.len() < CHUNK_ROWS;
        for (key, value) in chunk {
            if messages.len() >= limit as usize || bytes > PAGE_BYTES_MAX {
                done = false;
                break 'chunks;
            }
            let number = keys::parse_trailing_number(&key)
                .ok_or_else(|| corruption_error(Table::State, &key, "has no number"))?;
            let id: MessageId = decode(&key, &value)?;
            let found: Option<MessageRow> = read(rows, &keys::message(endpoint.app, id))?;
            if let Some(found) = found.filter(|found| filter.matches(found)) {
                let payload = payload::read(rows, endpoint.app, id)?;
                bytes += value.len() + payload.as_ref().map_or(0, |payload| payload.len());
                messages.push(PolledMessage { number, message: MessageView { payload, ..found.view(id) } });
            }
            reached = number;
        }
        if rows.is_budget_exhausted() {
            break;
        }
    }
    let secrets = row.valid_secrets(read_clock(rows)?);
    Ok(PolledMessages { app: endpoint.app, endpoint: endpoint.endpoint, messages, reached, done, secrets })
}

/// Returns the status that the API shows for a delivery. A message on a polled endpoint counts as pending until a
/// consumer has committed it, and as succeeded afterwards.
pub(crate) fn public_status(
    rows: &(impl ReadRows + ?Sized),
    endpoint: EndpointKey,
    delivery: &DeliveryRow,
) -> Result<DeliveryStatus, RowsError> {
    if delivery.status != DeliveryStatus::Offered {
        return Ok(delivery.status);
    }
    let state: Option<EndpointState> = read(rows, &keys::endpoint_state(endpoint))?;
    let is_read = state.is_some_and(|state| delivery.sequence <= state.committed);
    Ok(if is_read { DeliveryStatus::Succeeded } else { DeliveryStatus::Pending })
}
