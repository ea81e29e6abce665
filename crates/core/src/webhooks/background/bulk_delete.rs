//! Removes the rows of a deleted application or endpoint, in batches. Each batch continues after the last removed row.
//! Starting from the beginning would be slow, because the storage engine would have to skip the tombstones.

use bytes::Bytes;

use super::scheduler::{TaskProgress, app_id_from_key};
use crate::{
    codec::keys::{self, Kind},
    id::{AppId, DeliveryAttemptId, EndpointId, MessageId},
    rows::{RowsError, Table, corruption_error, decode},
    webhooks::{
        deliveries::{counts::PreviousStatus, dispatch::EndpointKey, outcome::DeliveryStatus},
        rows::{AttemptRow, DeletionCursor, DeliveryRow},
        transaction::WebhookTx,
    },
};

/// The work budget of one batch, in the units of [`WebhookTx::work_done`]. A batch of a redelivery job does about as
/// much.
pub(crate) const BATCH_WORK_MAX: usize = 256;
/// The number of rows that one scan reads. That is at most half a megabyte, as each attempt contains the receiver's
/// response.
const CHUNK_ROWS: usize = 32;
/// All kinds of rows whose keys begin with an application's id, in the order of removal.
///
/// Rows of the first three kinds are normally removed together with their messages, attempts and deliveries, without
/// being read. They are only scanned if the deletion has no stored cursor, which is why they come first. Ordering
/// queues come before the due index, because a queue adds rows to that index.
const KINDS_OF_APP: [Kind; 16] = [
    Kind::Payload,
    Kind::AttemptOfEndpoint,
    Kind::Numbered,
    Kind::Endpoint,
    Kind::EndpointUid,
    Kind::EndpointState,
    Kind::Queue,
    Kind::Queued,
    Kind::Due,
    Kind::DeliveryCounts,
    Kind::Delivery,
    Kind::Message,
    Kind::EventId,
    Kind::Attempt,
    Kind::DeletedEndpoint,
    Kind::Consumer,
];
/// The kinds of rows that are removed with an endpoint, in this order.
const KINDS_OF_ENDPOINT: [Kind; 7] = [
    Kind::Queue,
    Kind::Queued,
    Kind::Due,
    Kind::AttemptOfEndpoint,
    Kind::Numbered,
    Kind::Consumer,
    Kind::DeliveryCounts,
];

impl WebhookTx<'_> {
    /// Starts the bulk deletion of a deleted application's rows.
    pub(crate) fn start_app_deletion(&mut self, app: AppId) -> Result<(), RowsError> {
        self.start_bulk_delete(keys::app_deletion_task(app), keys::app_rows_prefix(Kind::Endpoint, app))
    }

    /// Starts the bulk deletion of a deleted endpoint's pending deliveries and indexes.
    pub(crate) fn start_endpoint_deletion(&mut self, endpoint: EndpointKey) -> Result<(), RowsError> {
        let first = keys::endpoint_rows_prefix(KINDS_OF_ENDPOINT[0], endpoint);
        self.start_bulk_delete(keys::endpoint_deletion_task(endpoint), first)
    }

    fn start_bulk_delete(&mut self, row: Bytes, from: Bytes) -> Result<(), RowsError> {
        self.put(row.clone(), &DeletionCursor(Some(from)));
        self.schedule_task(app_id_from_key(&row)?, &row)
    }

    /// Deletes the next batch of rows. `row` is the key of the deletion task, which identifies the application or
    /// endpoint.
    pub(crate) fn continue_bulk_delete(
        &mut self,
        row: &Bytes,
        cursor: DeletionCursor,
    ) -> Result<TaskProgress, RowsError> {
        let prefixes = prefixes_to_delete(row)?;
        let DeletionCursor(mut last) = cursor;
        let first = match &last {
            Some(last) => prefixes.iter().position(|prefix| last.starts_with(prefix)),
            None => Some(0),
        };
        let first = first.ok_or_else(|| corruption_error(Table::State, row, "cleared to a row of something else"))?;
        for prefix in &prefixes[first..] {
            if !self.remove_rows(prefix, &mut last, BATCH_WORK_MAX)? {
                self.put(row.clone(), &DeletionCursor(last));
                return Ok(TaskProgress::MoreWork);
            }
        }
        self.delete(row.clone());
        Ok(TaskProgress::Ended)
    }

    /// Removes the rows that begin with `prefix`, starting after `last`, and sets `last` to the last removed row.
    /// Returns false if it stopped because the work reached `work_max`, so that rows may remain.
    pub(crate) fn remove_rows(
        &mut self,
        prefix: &[u8],
        last: &mut Option<Bytes>,
        work_max: usize,
    ) -> Result<bool, RowsError> {
        while self.work_done() < work_max {
            let behind = last.as_deref().filter(|last| last.starts_with(prefix));
            let found = self.rows.scan(Table::State, prefix, behind, CHUNK_ROWS)?;
            let is_end = found.len() < CHUNK_ROWS;
            for (key, value) in found {
                self.remove_row(&key, &value)?;
                *last = Some(key);
            }
            if is_end {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes a row, together with the payload or index row that depends on it.
    fn remove_row(&mut self, key: &Bytes, value: &Bytes) -> Result<(), RowsError> {
        self.count_read(value);
        match Kind::from_key(key) {
            Some(Kind::Message) => self.delete(keys::payload_from_message_key(key)),
            Some(Kind::Attempt) => {
                let AttemptRow { endpoint, .. } = decode(key, value)?;
                let [app, _, attempt] = keys::parse_ids(key).collect::<Vec<_>>()[..] else {
                    return Err(corruption_error(Table::State, key, "not an attempt's key"));
                };
                let endpoint = EndpointKey { app: AppId(app), endpoint };
                self.delete(keys::attempt_of_endpoint(endpoint, DeliveryAttemptId(attempt)));
            }
            Some(Kind::Delivery) => {
                let delivery: DeliveryRow = decode(key, value)?;
                let [app, message, endpoint] = keys::parse_ids(key).collect::<Vec<_>>()[..] else {
                    return Err(corruption_error(Table::State, key, "not a delivery's key"));
                };
                let endpoint = EndpointKey { app: AppId(app), endpoint: EndpointId(endpoint) };
                if delivery.status == DeliveryStatus::Offered {
                    self.delete(keys::message_by_sequence(endpoint, delivery.sequence));
                }
                self.update_status_counts(
                    (endpoint, MessageId(message)),
                    PreviousStatus::Status(delivery.status),
                    None,
                )?;
            }
            _ => {}
        }
        self.delete(key.clone());
        Ok(())
    }
}

/// Returns the prefixes of the rows that are removed with an application or endpoint, in the order of removal.
fn prefixes_to_delete(row: &[u8]) -> Result<Vec<Bytes>, RowsError> {
    match keys::parse_ids(row).collect::<Vec<_>>()[..] {
        [app] => Ok(KINDS_OF_APP.map(|kind| keys::app_rows_prefix(kind, AppId(app))).to_vec()),
        [app, endpoint] => {
            let endpoint = EndpointKey { app: AppId(app), endpoint: EndpointId(endpoint) };
            Ok(KINDS_OF_ENDPOINT.map(|kind| keys::endpoint_rows_prefix(kind, endpoint)).to_vec())
        }
        _ => Err(corruption_error(Table::State, row, "neither an application nor an endpoint is to be cleared")),
    }
}
