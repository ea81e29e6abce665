//! Counts an endpoint's deliveries by their status, so that its statistics needn't read each message.
//!
//! An endpoint has a row of counts for each **interval** of 33.5 s in which it got a message. Every change of a
//! delivery's status updates that row in the same log entry. A query adds up the intervals that lie within its time
//! range. It reads individual messages only at the two edges, and those that are older than the shard's counts.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{dispatch::EndpointKey, outcome::DeliveryStatus};
use crate::{
    codec::keys::{self, Kind},
    id::{AppId, Id, MessageId},
    paging::CountingReader,
    replay,
    rows::{ReadRows, RowsError, Table, corruption_error, decode, read},
    time::ShardTime,
    webhooks::{
        queries::{
            query::{MessageFilter, PageRequest, Tally},
            read::read_page_in_id_range,
            seek,
        },
        rows::{DeliveryRow, EndpointState, MessageRow},
        transaction::WebhookTx,
    },
};

/// The length of an interval. With it, a month has at most 80 000 intervals, and a query can still read the messages of
/// one interval quickly enough.
const INTERVAL_US: u64 = 1 << 25;
const CHUNK_ROWS: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CountsRow {
    /// The number of deliveries with each [`DeliveryStatus`], in the order of [`STATUSES`].
    counts: [u32; 5],
    /// The earliest and the latest wall-clock time at which the messages were published.
    wall_ms: (u64, u64),
    /// The lowest and the highest sequence number. For a polled endpoint, they show whether a consumer has committed
    /// the messages.
    numbers: (u64, u64),
}

const STATUSES: [DeliveryStatus; 5] = {
    use DeliveryStatus::{Failed, Offered, Pending, Succeeded, Withheld};
    [Succeeded, Pending, Failed, Withheld, Offered]
};

/// The status that a delivery had before a write, which decides how the counts change.
#[derive(Clone, Copy)]
pub(crate) enum PreviousStatus {
    /// The delivery is new. `wall_ms` is the wall-clock time at which its message was published.
    New {
        wall_ms: u64,
    },
    Status(DeliveryStatus),
}

impl PreviousStatus {
    pub(crate) fn from_delivery(delivery: Option<&DeliveryRow>, message: &MessageRow) -> PreviousStatus {
        delivery
            .map_or(PreviousStatus::New { wall_ms: message.created_wall_ms }, |it| PreviousStatus::Status(it.status))
    }
}

/// Returns the range of ids in the interval that contains `id`.
fn interval_containing(id: Id) -> Range<Id> {
    let start = ShardTime(id.created_at().0 / INTERVAL_US * INTERVAL_US);
    Id::lower_bound_at(start)..Id::lower_bound_at(start.plus_us(INTERVAL_US))
}

impl WebhookTx<'_> {
    /// Must be called for each new message. The first message that is counted is recorded as the start of the counts.
    pub(crate) fn record_first_counted_message(&mut self, message: MessageId) -> Result<(), RowsError> {
        if self.first_counted_message()?.is_none() && !replay::lacks_delivery_counts(self)? {
            self.put(keys::FIRST_COUNTED.clone(), &message);
            self.first_counted = Some(message);
        }
        Ok(())
    }

    fn first_counted_message(&mut self) -> Result<Option<MessageId>, RowsError> {
        if self.first_counted.is_none() {
            self.first_counted = read(self.rows, &keys::FIRST_COUNTED)?;
        }
        Ok(self.first_counted)
    }

    /// Writes a delivery, and updates the counts if its status has changed.
    pub(crate) fn put_delivery(
        &mut self,
        (endpoint, message): (EndpointKey, MessageId),
        before: PreviousStatus,
        delivery: &DeliveryRow,
    ) -> Result<(), RowsError> {
        self.put(keys::delivery(endpoint, message), delivery);
        match before {
            // A message that is offered to pollers again gets a new sequence number, which the counts must include.
            PreviousStatus::Status(status) if status == delivery.status && status != DeliveryStatus::Offered => Ok(()),
            _ => self.update_status_counts((endpoint, message), before, Some(delivery)),
        }
    }

    /// Moves a delivery from the count of its previous status to that of its new one. `after` is `None` if the delivery
    /// is being removed.
    pub(crate) fn update_status_counts(
        &mut self,
        (endpoint, message): (EndpointKey, MessageId),
        before: PreviousStatus,
        after: Option<&DeliveryRow>,
    ) -> Result<(), RowsError> {
        if endpoint.app == AppId::OPERATIONAL || self.first_counted_message()?.is_none_or(|first| message < first) {
            return Ok(());
        }
        let key = keys::delivery_counts(endpoint, interval_containing(message.0).start);
        let widened = |(least, most): (u64, u64), value: u64| (least.min(value), most.max(value));
        let mut row = match (read::<CountsRow>(self.rows, &key)?, before) {
            (known, PreviousStatus::New { wall_ms }) => {
                let row = known.unwrap_or(CountsRow { counts: [0; 5], wall_ms: (u64::MAX, 0), numbers: (u64::MAX, 0) });
                CountsRow { wall_ms: widened(row.wall_ms, wall_ms), ..row }
            }
            (Some(known), PreviousStatus::Status(_)) => known,
            // The endpoint has been deleted, together with its counts.
            (None, PreviousStatus::Status(_)) => return Ok(()),
        };
        for (count, status) in row.counts.iter_mut().zip(STATUSES) {
            *count = count.saturating_sub(matches!(before, PreviousStatus::Status(it) if it == status).into());
            *count = count.saturating_add(after.is_some_and(|it| it.status == status).into());
        }
        row.numbers = after.map_or(row.numbers, |it| widened(row.numbers, it.sequence));
        match row.counts == [0; 5] {
            true => self.delete(key),
            false => self.put(key, &row),
        }
        Ok(())
    }
}

/// Accumulates one page of an endpoint's delivery statistics.
struct StatsAccumulator<'r> {
    rows: &'r CountingReader<'r>,
    endpoint: EndpointKey,
    time: Range<u64>,
    /// For a polled endpoint, the highest sequence number that a consumer has committed.
    committed: u64,
    tally: Tally,
}

/// Counts an endpoint's deliveries by status, for the messages published within `time`, newest first. It stops at the
/// read budget of one page.
pub(crate) fn tally(
    rows: &CountingReader<'_>,
    endpoint: EndpointKey,
    time: Range<u64>,
    before: Option<MessageId>,
) -> Result<Tally, RowsError> {
    let (after_wall_ms, before_wall_ms) = (Some(time.start), before.is_none().then_some(time.end));
    let filter = MessageFilter { after_wall_ms, before_wall_ms, ..MessageFilter::default() };
    let Range { start, end } = seek::message_id_range(rows, endpoint.app, &filter)?;
    let end = before.map_or(interval_containing(end).end, |before| before.0);
    let first_counted = read::<MessageId>(rows, &keys::FIRST_COUNTED)?.map_or(end, |first| first.0.min(end));
    let committed = read::<EndpointState>(rows, &keys::endpoint_state(endpoint))?.map_or(0, |state| state.committed);
    let mut accumulator = StatsAccumulator { rows, endpoint, time, committed, tally: Tally::default() };
    accumulator.add_intervals(first_counted.max(interval_containing(start).start)..end)?;
    if accumulator.tally.next.is_none() {
        accumulator.add_messages(start..first_counted)?;
    }
    Ok(accumulator.tally)
}

impl StatsAccumulator<'_> {
    fn add_intervals(&mut self, mut ids: Range<Id>) -> Result<(), RowsError> {
        let prefix = keys::endpoint_rows_prefix(Kind::DeliveryCounts, self.endpoint);
        while !ids.is_empty() {
            let before = keys::delivery_counts(self.endpoint, ids.end);
            let chunk = self.rows.scan_back(Table::State, &prefix, Some(&before), CHUNK_ROWS)?;
            for (key, value) in &chunk {
                let start = keys::parse_trailing_id(key)
                    .ok_or_else(|| corruption_error(Table::State, key, "names no interval"))?;
                let interval = interval_containing(start);
                let part = start.max(ids.start)..interval.end.min(ids.end);
                if part.is_empty() {
                    return Ok(());
                }
                self.add_interval(&decode(key, value)?, part.clone(), part.end == interval.end)?;
                if self.tally.next.is_some() {
                    return Ok(());
                }
                ids.end = part.start;
            }
            if chunk.len() < CHUNK_ROWS {
                break;
            }
            if self.rows.is_budget_exhausted() {
                self.tally.next = Some(MessageId(ids.end));
                break;
            }
        }
        Ok(())
    }

    /// Adds the deliveries of one interval. `is_complete` is true if no earlier page has counted a part of the
    /// interval.
    fn add_interval(&mut self, row: &CountsRow, ids: Range<Id>, is_complete: bool) -> Result<(), RowsError> {
        let CountsRow { counts, wall_ms: (earliest, latest), numbers: (lowest, highest) } = *row;
        if latest < self.time.start || earliest >= self.time.end {
            return Ok(());
        }
        let is_within = self.time.contains(&earliest) && self.time.contains(&latest);
        if !is_complete || !is_within || (lowest..highest).contains(&self.committed) {
            return self.add_messages(ids);
        }
        STATUSES.into_iter().zip(counts).for_each(|(status, count)| self.add(status, highest, count.into()));
        Ok(())
    }

    fn add_messages(&mut self, ids: Range<Id>) -> Result<(), RowsError> {
        let (rows, endpoint) = (self.rows, self.endpoint);
        let wanted = PageRequest { cursor: None, backwards: false, descending: true, limit: 1 };
        let prefix = keys::app_rows_prefix(Kind::Message, endpoint.app);
        let page = read_page_in_id_range::<()>(rows, &prefix, ids, &wanted, |id, key, value| {
            if self.time.contains(&decode::<MessageRow>(key, value)?.created_wall_ms)
                && let Some(delivery) = read::<DeliveryRow>(rows, &keys::delivery(endpoint, MessageId(id)))?
            {
                self.add(delivery.status, delivery.sequence, 1);
            }
            Ok(None)
        })?;
        self.tally.next = page.cursor.filter(|_| !page.done).map(MessageId);
        Ok(())
    }

    fn add(&mut self, status: DeliveryStatus, number: u64, count: u64) {
        *match status {
            DeliveryStatus::Succeeded => &mut self.tally.succeeded,
            DeliveryStatus::Offered if number <= self.committed => &mut self.tally.succeeded,
            DeliveryStatus::Pending | DeliveryStatus::Offered => &mut self.tally.pending,
            DeliveryStatus::Failed => &mut self.tally.failed,
            DeliveryStatus::Withheld => &mut self.tally.withheld,
        } += count;
    }
}
