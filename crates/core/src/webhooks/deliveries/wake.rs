//! Wakes deliveries that are waiting for a retry: each gets an extra attempt right away, without changing its retry
//! schedule.
//!
//! A job does the waking, in the order of the due index. A user can start one for any endpoint. For an inbox, a
//! successful delivery also starts one.

use serde::{Deserialize, Serialize};

use super::dispatch::{DueDelivery, DueIndexEntry, EndpointKey, due_deliveries};
use crate::{
    codec::keys,
    id::{CreationContext, JobId},
    replay,
    rows::RowsError,
    time::ShardTime,
    webhooks::{
        background::{
            job::{self, JobRow, JobSelection, JobState},
            scheduler::TaskProgress,
        },
        rows::{DeliveryRow, DueTime, EndpointState, ExtraAttempts, WakeState},
        transaction::WebhookTx,
    },
};

/// A delivery that is due this soon is not woken, because its attempt may begin before the entry is applied.
const SOON_US: u64 = 2_000_000;
/// The minimum time between wake jobs that successful deliveries start, because each job reads all waiting deliveries.
const JOB_INTERVAL_US_MIN: u64 = 10_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WakeTrigger {
    Person,
    /// An attempt succeeded after others had failed. This wakes a delivery only once between two scheduled retries,
    /// because that delivery may be one that always fails.
    Success,
    /// The dispatcher's probe, an early attempt for one waiting event, succeeded. An event that fails after each wake
    /// is skipped with exponential backoff, because it may be the one that crashes the upstream.
    Probe,
}

/// Returns how long probes must not wake an event again, after this many of its extra attempts have failed.
fn wake_backoff_us(failures: u16) -> u64 {
    match failures {
        0..=2 => 0,
        // The backoff doubles from a minute to about an hour.
        _ => 60_000_000 << (failures - 3).min(6),
    }
}

impl WebhookTx<'_> {
    /// Returns the earliest due time that is worth waking. Deliveries that are due sooner are left alone.
    pub(crate) fn earliest_wakeable_due_time(&self) -> ShardTime {
        self.now.plus_us(SOON_US)
    }

    /// Makes a delivery due now, and saves the time of its scheduled retry.
    pub(crate) fn wake_delivery(
        &mut self,
        endpoint: EndpointKey,
        waiting: DueDelivery,
        delivery: DeliveryRow,
        wall_ms: u64,
    ) {
        let (now, message) = (DueTime { at: self.now, wall_ms }, waiting.item.message);
        self.delete(keys::delivery_due(endpoint, waiting.item));
        self.add_to_due_index(endpoint, message, now, waiting.payload_bytes);
        let resends = ExtraAttempts { scheduled: delivery.due, woken_at: Some(self.now), ..delivery.resends };
        self.put(keys::delivery(endpoint, message), &DeliveryRow { due: Some(now), resends, ..delivery });
    }

    /// Runs the next batch of a wake job, which examines at most `capacity` deliveries.
    pub(crate) fn run_wake_job_batch(
        &mut self,
        id: JobId,
        mut job: JobRow,
        by: WakeTrigger,
        capacity: usize,
    ) -> Result<TaskProgress, RowsError> {
        let endpoint = EndpointKey { app: job.app, endpoint: job.endpoint };
        let found = self.deliveries_awaiting_retry(
            endpoint,
            keys::parse_delivery_due(&job.reached).map(|(_, item)| item),
            capacity,
        )?;
        let backs_off = by == WakeTrigger::Probe && !replay::wakes_without_backoff(self)?;
        for waiting in &found {
            (job.reached, job.looked_at) = (keys::delivery_due(endpoint, waiting.item), job.looked_at + 1);
            // A woken delivery that fails again may be rescheduled ahead of the job's cursor, so don't wake it twice.
            let is_wanted = |delivery: &DeliveryRow| {
                let backoff_us = if backs_off { wake_backoff_us(delivery.resends.tries) } else { 0 };
                let is_backoff_over =
                    |at: ShardTime| by != WakeTrigger::Success && at.plus_us(backoff_us) < job.began_at;
                waiting.item.message.0.created_at() <= job.began_at
                    && delivery.resends.woken_at.is_none_or(is_backoff_over)
            };
            if let Some(delivery) = self.delivery(endpoint, waiting.item.message)?.filter(is_wanted) {
                self.wake_delivery(endpoint, *waiting, delivery, job.wall_ms(self.now));
                job.sent += 1;
            }
        }
        if found.len() < capacity {
            return self.end_job(id, job, JobState::Finished).map(|_| TaskProgress::Ended);
        }
        self.put(keys::job(id), &JobRow { updated_at: self.now, ..job });
        Ok(TaskProgress::MoreWork)
    }

    fn deliveries_awaiting_retry(
        &self,
        endpoint: EndpointKey,
        after: Option<DueIndexEntry>,
        limit: usize,
    ) -> Result<Vec<DueDelivery>, RowsError> {
        let after = after.max(Some(DueIndexEntry::lower_bound_at(self.earliest_wakeable_due_time())));
        Ok(due_deliveries(self.rows, endpoint, ShardTime(u64::MAX), after, limit)?.0)
    }

    /// Records that a scheduled attempt has failed in an inbox, so that the next success wakes the waiting events.
    pub(crate) fn record_inbox_failure(&mut self, endpoint: EndpointKey) -> Result<(), RowsError> {
        let mut state = self.endpoint_state(endpoint)?;
        if !std::mem::replace(&mut state.waking.has_failed, true) {
            self.put(keys::endpoint_state(endpoint), &state);
        }
        Ok(())
    }

    /// Starts a wake job if a successful delivery shows that the inbox's upstream has recovered. `due` is when that
    /// delivery was due, which reveals whether it was a probe.
    pub(crate) fn wake_after_success(
        &mut self,
        endpoint: EndpointKey,
        due: DueTime,
        creation: CreationContext,
    ) -> Result<(), RowsError> {
        let state = self.endpoint_state(endpoint)?;
        let by = match due.at >= self.earliest_wakeable_due_time() {
            true => WakeTrigger::Probe,
            false if state.waking.has_failed => WakeTrigger::Success,
            false => return Ok(()),
        };
        let is_recent =
            |job: JobId| by == WakeTrigger::Success && self.now.since_us(job.0.created_at()) < JOB_INTERVAL_US_MIN;
        if state.waking.job.is_some_and(|job| state.jobs.contains(&job) || is_recent(job)) {
            return Ok(());
        }
        if self.deliveries_awaiting_retry(endpoint, None, 1)?.is_empty() {
            self.put(keys::endpoint_state(endpoint), &EndpointState { waking: WakeState::default(), ..state });
            return Ok(());
        }
        let id = JobId(self.next_id(creation.nonce)?);
        let job = JobRow::new(
            endpoint,
            JobSelection::Waiting(by),
            keys::pending_deliveries_prefix(endpoint),
            self.now,
            creation,
        );
        let waking = WakeState { job: Some(id), has_failed: false };
        job::start_job(self, id, job, EndpointState { waking, ..state }).map(drop)
    }
}
