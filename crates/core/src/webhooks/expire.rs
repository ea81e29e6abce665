//! Expiry of webhook rows. Messages are removed after their retention period, and stored replies, portal tokens and
//! finished jobs when their lifetime ends.

use super::{
    background::scheduler::app_id_from_key,
    deliveries::{dispatch::EndpointKey, outcome::DeliveryStatus},
    rows::{DeliveryRow, MessageRow, StoredReplyRow},
    transaction::WebhookTx,
};
use crate::{
    codec::keys::{self, Kind},
    expire::ExpiryAction,
    id::{AppId, EndpointId, MessageId},
    rows::{RowsError, Table, corruption_error, decode},
};

/// A scan limit that exceeds the number of deliveries that a message can have. Each delivery is for a different
/// endpoint, including endpoints that were deleted since.
const DELIVERIES_MAX: usize = 1 << 16;
/// The work budget for one step of removing a message, in the units of [`WebhookTx::work_done`].
const MESSAGE_WORK_MAX: usize = 1_024;
/// How often to recheck a message that is kept beyond its retention because it still has to be delivered.
const PINNED_RECHECK_US: u64 = 3_600_000_000;

impl WebhookTx<'_> {
    /// Decides what happens to a webhook row whose entry in the expiry table is due.
    pub(crate) fn process_due_row(&mut self, row: &[u8]) -> Result<ExpiryAction, RowsError> {
        let Some(value) = self.rows.get(Table::State, row)? else { return Ok(ExpiryAction::Leave) };
        self.count_read(&value);
        match Kind::from_key(row) {
            Some(Kind::Message) => self.expire_message(row, &decode(row, &value)?),
            Some(Kind::Request) => {
                let request: StoredReplyRow = decode(row, &value)?;
                let is_over = request.expires_at <= self.now;
                Ok(if is_over { ExpiryAction::Remove } else { ExpiryAction::RecheckAt(request.expires_at) })
            }
            Some(Kind::Job) => self.expire_job(row, decode(row, &value)?),
            // These rows have a single expiry entry, at the end of their lifetime.
            Some(Kind::PortalToken | Kind::DeletedEndpoint) => Ok(ExpiryAction::Remove),
            // A bulk deletion that an older release scheduled through the expiry table. Move it to the background task
            // queue.
            _ => self.schedule_task(app_id_from_key(row)?, row).map(|()| ExpiryAction::Leave),
        }
    }

    fn expire_message(&mut self, row: &[u8], message: &MessageRow) -> Result<ExpiryAction, RowsError> {
        if self.now < message.next_expiry() {
            return Ok(ExpiryAction::RecheckAt(message.next_expiry()));
        }
        let ids: Vec<_> = keys::parse_ids(row).collect();
        let [app, id] = ids[..] else { return Err(corruption_error(Table::State, row, "not a message's key")) };
        let (app, id) = (AppId(app), MessageId(id));
        if self.has_pending_delivery(app, id)? {
            return Ok(ExpiryAction::RecheckAt(self.now.plus_us(PINNED_RECHECK_US)));
        }
        for (endpoint, delivery) in self.message_deliveries(app, id)? {
            self.cancel_delivery(endpoint, id, delivery)?;
        }
        self.delete(keys::payload(app, id));
        if self.now < message.expires_at {
            self.put(
                keys::message(app, id),
                &MessageRow { payload_expires_at: None, payload_bytes: None, ..message.clone() },
            );
            return Ok(ExpiryAction::RecheckAt(message.expires_at));
        }
        // Each step scans from the beginning, because a message has few of these rows.
        for prefix in [keys::message_attempts_prefix(app, id), keys::deliveries_prefix(app, id)] {
            if !self.remove_rows(&prefix, &mut None, MESSAGE_WORK_MAX)? {
                return Ok(ExpiryAction::RecheckAt(self.now.plus_us(1)));
            }
        }
        if let Some(event_id) = &message.event_id {
            self.delete(keys::event_id(app, event_id.as_str()));
        }
        if let Some(index_entries) = &message.subscriber_index {
            index_entries.delete_markers(self, app);
        }
        Ok(ExpiryAction::Remove)
    }

    /// Returns whether a message still has to be delivered to an enabled endpoint.
    fn has_pending_delivery(&mut self, app: AppId, id: MessageId) -> Result<bool, RowsError> {
        let cached_endpoints = self.endpoint_cache.get_or_load(self.rows, app)?;
        let deliveries = self.message_deliveries(app, id)?;
        Ok(deliveries.iter().any(|(endpoint, delivery)| {
            let is_enabled = |id| cached_endpoints.iter().any(|known| known.id == id && !known.row.spec.disabled);
            delivery.status == DeliveryStatus::Pending && is_enabled(endpoint.endpoint)
        }))
    }

    /// Returns all deliveries of a message.
    pub(super) fn message_deliveries(
        &self,
        app: AppId,
        message: MessageId,
    ) -> Result<Vec<(EndpointKey, DeliveryRow)>, RowsError> {
        let prefix = keys::deliveries_prefix(app, message);
        let found = self.rows.scan(Table::State, &prefix, None, DELIVERIES_MAX)?;
        found
            .into_iter()
            .map(|(key, value)| {
                let endpoint = keys::parse_ids(&key).nth(2).map(EndpointId);
                let endpoint = endpoint.ok_or_else(|| corruption_error(Table::State, &key, "not a delivery's key"))?;
                Ok((EndpointKey { app, endpoint }, decode(&key, &value)?))
            })
            .collect()
    }
}
