//! Wakes deliveries that wait for a retry: each gets an attempt now, beside its schedule.
//!
//! A job does that, in the order of the due index. A person starts it for any endpoint, and a success for an inbox.

use serde::{Deserialize, Serialize};

use super::dispatch::{DueDelivery, DueItem, EndpointKey, due};
use crate::{
    codec::keys,
    id::{JobId, Stamp},
    rows::RowsError,
    time::ShardTime,
    webhooks::{
        background::{
            job::{self, JobRow, JobState, Which},
            pieces::Progress,
        },
        old_formats::format5,
        rows::{DeliveryRow, Due, EndpointState, Resends, Waking},
        transaction::WebhookTx,
    },
};

/// A delivery that is due this soon is not woken, because its attempt may begin before the entry is applied.
const SOON_US: u64 = 2_000_000;
/// Successes start jobs at most this often, because each job reads all deliveries that wait.
const JOBS_APART_US: u64 = 10_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WokenBy {
    Person,
    /// An attempt has succeeded after others had failed. This wakes a delivery only once in each pause of its
    /// schedule, because it may be one that always fails.
    Success,
    /// The dispatcher has tried a waiting event before its time, and that has succeeded. An event that fails
    /// after each wake is left out more and more often, because it may be what takes the upstream down.
    Probe,
}

/// Returns how long probes don't wake an event again, after so many attempts beside its schedule have failed.
fn wake_pause_us(failures: u16) -> u64 {
    match failures {
        0..=2 => 0,
        // From a minute to about an hour.
        _ => 60_000_000 << (failures - 3).min(6),
    }
}

impl WebhookTx<'_> {
    /// Returns the time from which on deliveries are woken.
    pub(crate) fn wakes_from(&self) -> ShardTime {
        self.now.plus_us(SOON_US)
    }

    /// Makes a delivery due now, and puts the time of its retry aside.
    pub(crate) fn wake(&mut self, endpoint: EndpointKey, waiting: DueDelivery, delivery: DeliveryRow, wall_ms: u64) {
        let (now, message) = (Due { at: self.now, wall_ms }, waiting.item.message);
        self.delete(keys::delivery_due(endpoint, waiting.item));
        self.make_due(endpoint, message, now, waiting.payload_bytes);
        let resends = Resends { scheduled: delivery.due, woken_at: Some(self.now), ..delivery.resends };
        self.put(keys::delivery(endpoint, message), &DeliveryRow { due: Some(now), resends, ..delivery });
    }

    /// Does the next piece of a job, which looks at `room` deliveries at most.
    pub(crate) fn continue_waking(
        &mut self,
        id: JobId,
        mut job: JobRow,
        by: WokenBy,
        room: usize,
    ) -> Result<Progress, RowsError> {
        let endpoint = EndpointKey { app: job.app, endpoint: job.endpoint };
        let found = self.waiting(endpoint, keys::parse_delivery_due(&job.reached).map(|(_, item)| item), room)?;
        let backs_off = by == WokenBy::Probe && !format5::wakes_without_backoff(self)?;
        for waiting in &found {
            (job.reached, job.looked_at) = (keys::delivery_due(endpoint, waiting.item), job.looked_at + 1);
            // A failure may put a delivery ahead of the job again.
            let is_wanted = |delivery: &DeliveryRow| {
                let pause_us = if backs_off { wake_pause_us(delivery.resends.tries) } else { 0 };
                let has_rested = |at: ShardTime| by != WokenBy::Success && at.plus_us(pause_us) < job.began_at;
                waiting.item.message.0.at() <= job.began_at && delivery.resends.woken_at.is_none_or(has_rested)
            };
            if let Some(delivery) = self.delivery(endpoint, waiting.item.message)?.filter(is_wanted) {
                self.wake(endpoint, *waiting, delivery, job.wall_ms(self.now));
                job.sent += 1;
            }
        }
        if found.len() < room {
            return self.end_job(id, job, JobState::Finished).map(|_| Progress::Ended);
        }
        self.put(keys::job(id), &JobRow { updated_at: self.now, ..job });
        Ok(Progress::GoesOn)
    }

    fn waiting(
        &self,
        endpoint: EndpointKey,
        after: Option<DueItem>,
        limit: usize,
    ) -> Result<Vec<DueDelivery>, RowsError> {
        let after = after.max(Some(DueItem::before(self.wakes_from())));
        Ok(due(self.rows, endpoint, ShardTime(u64::MAX), after, limit)?.0)
    }

    /// Notes that an attempt of the schedule has failed in an inbox.
    pub(crate) fn note_failure(&mut self, endpoint: EndpointKey) -> Result<(), RowsError> {
        let mut state = self.endpoint_state(endpoint)?;
        if !std::mem::replace(&mut state.waking.has_failed, true) {
            self.put(keys::endpoint_state(endpoint), &state);
        }
        Ok(())
    }

    /// Starts a job if the success of an event with this due time shows that the upstream of its inbox is back.
    pub(crate) fn wake_after_success(
        &mut self,
        endpoint: EndpointKey,
        due: Due,
        stamp: Stamp,
    ) -> Result<(), RowsError> {
        let state = self.endpoint_state(endpoint)?;
        let by = match due.at >= self.wakes_from() {
            true => WokenBy::Probe,
            false if state.waking.has_failed => WokenBy::Success,
            false => return Ok(()),
        };
        let is_recent = |job: JobId| by == WokenBy::Success && self.now.since_us(job.0.at()) < JOBS_APART_US;
        if state.waking.job.is_some_and(|job| state.jobs.contains(&job) || is_recent(job)) {
            return Ok(());
        }
        if self.waiting(endpoint, None, 1)?.is_empty() {
            self.put(keys::endpoint_state(endpoint), &EndpointState { waking: Waking::default(), ..state });
            return Ok(());
        }
        let id = JobId(self.next_id(stamp.nonce)?);
        let job = JobRow::new(endpoint, Which::Waiting(by), keys::due_of(endpoint), self.now, stamp);
        let waking = Waking { job: Some(id), has_failed: false };
        job::run(self, id, job, EndpointState { waking, ..state }).map(drop)
    }
}
