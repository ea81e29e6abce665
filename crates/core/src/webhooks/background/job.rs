//! Redelivery jobs, which send many messages to an endpoint again. A job scans the application's messages, oldest
//! first, in batches, and each batch is applied by a log entry. So a job survives the loss of a leader, and can be
//! cancelled and resumed.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    last_response::{LastResponse, LastResponseFinder},
    scheduler::TaskProgress,
};
use crate::{
    codec::keys::{self, Kind},
    expire::ExpiryAction,
    faults::{self, Fault},
    id::{AppId, CreationContext, EndpointId, Id, JobId, MessageId},
    names::{AppRef, EndpointRef},
    rows::{Row, RowsError, Table, corruption_error, decode, read},
    time::ShardTime,
    webhooks::{
        command::{ActionResult, WebhookRefusal, WebhookReply},
        deliveries::{
            dispatch::{DueIndexEntry, EndpointKey},
            ordering::DeliveryOrder,
            outcome::DeliveryStatus,
            wake::WakeTrigger,
        },
        endpoints::endpoint::EndpointSpec,
        messages::payload,
        queries::{
            query::MessageFilter,
            seek::{CLOCK_SKEW_MS_MAX, partition_point},
        },
        rows::{DeliveryRow, EndpointRow, EndpointState, MessageRow},
        transaction::WebhookTx,
    },
};

/// A job stops adding deliveries while its endpoint's backlog has this many.
pub const BACKLOG_MAX: usize = 512;
/// The bounds of a job's backoff while the endpoint's backlog is full. The job waits as long again as it has waited
/// since its last batch. So it continues before a fast receiver runs out of messages, and costs little if the endpoint
/// is disabled.
const BACKOFF_US_MIN: u64 = 10_000;
const BACKOFF_US_MAX: u64 = 500_000;
/// The maximum number of messages that one batch resends, so that its log entry doesn't delay the following ones.
pub const BATCH_SENT_MAX: usize = 64;
/// The maximum number of messages that one batch examines, so that its log entry doesn't delay the following ones.
const BATCH_MESSAGES_MAX: usize = 2_048;
/// The number of messages that one scan reads: enough for a batch that resends all of them.
const CHUNK_ROWS: usize = BATCH_SENT_MAX;
/// The maximum number of endpoints for which a job prefetches deliveries with a range scan. With more, it looks up each
/// delivery separately.
const SCANNED_ENDPOINTS_MAX: usize = 4;
/// The maximum number of running jobs for one endpoint.
pub(crate) const RUNNING_MAX: usize = 8;
/// The maximum total size of the payloads that one batch reads to evaluate the endpoint's filter.
const BATCH_FILTERED_BYTES_MAX: usize = 1 << 20;
/// How long a job stays visible in the API after it has ended.
const ENDED_JOB_RETENTION_US: u64 = 14 * 86_400 * 1_000_000;

/// Which messages a job resends. Only `Waiting` and `Undelivered` select pending deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobSelection {
    /// Messages whose delivery failed for good, or that were published while the endpoint was disabled.
    Failed,
    Succeeded,
    /// The messages of both `Failed` and `Succeeded`.
    Sent,
    /// Messages that the endpoint matches now, but that were never sent to it.
    Missing,
    /// The messages of `Sent` that meet all the conditions that are set.
    Chosen {
        /// True selects like `Succeeded`, and false like `Failed`.
        succeeded: Option<bool>,
        /// The first digit of the last attempt's status code, or 0 for an attempt without a response.
        status_code_class: Option<u8>,
    },
    /// Deliveries that are waiting for a retry.
    Waiting(WakeTrigger),
    /// The messages of `Failed` that were not skipped, and those that wait for a retry.
    Undelivered,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartJob {
    pub app: AppRef,
    pub endpoint: EndpointRef,
    pub which: JobSelection,
    pub filter: MessageFilter,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobState {
    Running,
    Finished,
    Cancelled,
    /// The endpoint was deleted.
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobRow {
    pub app: AppId,
    pub endpoint: EndpointId,
    pub which: JobSelection,
    pub filter: MessageFilter,
    pub state: JobState,
    /// The job's cursor: the key after which it continues. For [`JobSelection::Waiting`], it is a key of the due index.
    pub reached: Bytes,
    pub looked_at: u64,
    pub sent: u64,
    pub began_at: ShardTime,
    pub updated_at: ShardTime,
    /// The wall-clock time of creation, only for display.
    pub created_wall_ms: u64,
    /// All deliveries that were due before this time have ended, so scans of the backlog start here.
    #[serde(default)]
    pub ended_before: ShardTime,
    /// Whether the job's next batch is in the task queue. A cancelled job's batch stays there until its turn comes.
    #[serde(default)]
    pub has_task: bool,
    /// The cursor of an unfinished search for the next message's last attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub searched_to: Option<Bytes>,
}

/// A redelivery job as the API shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobView {
    pub id: JobId,
    pub app: AppId,
    pub endpoint: EndpointId,
    pub which: JobSelection,
    pub state: JobState,
    /// The number of messages examined so far. `sent` says how many of them were resent.
    pub looked_at: u64,
    pub sent: u64,
    /// The wall-clock time of creation. This and the update time are only for display.
    pub created_wall_ms: u64,
    pub updated_wall_ms: u64,
}

impl StartJob {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let app = tx.find_app(&self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let endpoint = tx.find_endpoint(app.id, &self.endpoint)?.ok_or(WebhookRefusal::NoEndpoint)?.key;
        let state = check_job_capacity(tx, endpoint)?;
        let reached = match self.which {
            JobSelection::Waiting(_) => keys::pending_deliveries_prefix(endpoint),
            _ => cursor_before_time(tx, app.id, self.filter.after_wall_ms.unwrap_or(0))?,
        };
        let job =
            JobRow { filter: self.filter.clone(), ..JobRow::new(endpoint, self.which, reached, tx.now, creation) };
        let id = JobId(tx.next_id(creation.nonce)?);
        Ok(WebhookReply::Job(start_job(tx, id, job, state)?))
    }
}

/// An action that cancels a job, or resumes a cancelled one where it stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelOrResumeJob {
    pub job: JobId,
    pub cancel: bool,
}

impl CancelOrResumeJob {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>) -> ActionResult {
        let row = keys::job(self.job);
        let job = read::<JobRow>(tx.rows, &row)?.ok_or(WebhookRefusal::NoJob)?;
        match (job.state, self.cancel) {
            (JobState::Running, true) => {
                let job = tx.end_job(self.job, job, JobState::Cancelled)?;
                Ok(WebhookReply::Job(job.view(self.job)))
            }
            (JobState::Cancelled, false) => {
                let endpoint = EndpointKey { app: job.app, endpoint: job.endpoint };
                if read::<EndpointRow>(tx.rows, &keys::endpoint(endpoint))?.is_none() {
                    return Err(WebhookRefusal::NoEndpoint.into());
                }
                let state = check_job_capacity(tx, endpoint)?;
                let job = JobRow { state: JobState::Running, updated_at: tx.now, ..job };
                Ok(WebhookReply::Job(start_job(tx, self.job, job, state)?))
            }
            _ => Ok(WebhookReply::Job(job.view(self.job))),
        }
    }
}

/// Returns the endpoint's state, or a refusal if the endpoint already runs the maximum number of jobs.
fn check_job_capacity(tx: &WebhookTx<'_>, endpoint: EndpointKey) -> ActionResult<EndpointState> {
    let state = tx.endpoint_state(endpoint)?;
    if state.jobs.len() >= RUNNING_MAX {
        return Err(WebhookRefusal::TooMany { max: RUNNING_MAX as u64 }.into());
    }
    Ok(state)
}

pub(crate) fn start_job(
    tx: &mut WebhookTx<'_>,
    id: JobId,
    job: JobRow,
    mut endpoint_state: EndpointState,
) -> Result<JobView, RowsError> {
    let endpoint = EndpointKey { app: job.app, endpoint: job.endpoint };
    endpoint_state.jobs.push(id);
    tx.put(keys::endpoint_state(endpoint), &endpoint_state);
    let view = job.view(id);
    tx.store_running_job(keys::job(id), job)?;
    Ok(view)
}

/// Returns a key that sorts before the first message published since `wall_ms`.
fn cursor_before_time(tx: &WebhookTx<'_>, app: AppId, wall_ms: u64) -> Result<Bytes, RowsError> {
    let (prefix, wall_ms) = (keys::app_rows_prefix(Kind::Message, app), wall_ms.saturating_sub(CLOCK_SKEW_MS_MAX));
    let is_before = |key: &[u8], value: &Bytes| Ok(decode::<MessageRow>(key, value)?.created_wall_ms < wall_ms);
    let at = partition_point(&*tx.rows, &prefix, tx.now, is_before)?;
    Ok([&prefix[..], &at.0.to_be_bytes()].concat().into())
}

impl WebhookTx<'_> {
    /// Decides what happens to a job whose entry in the expiry table is due.
    pub(crate) fn expire_job(&mut self, row: &[u8], job: JobRow) -> Result<ExpiryAction, RowsError> {
        if job.state == JobState::Running {
            // The job was resumed, or an older release scheduled it through the expiry table.
            self.store_running_job(Bytes::copy_from_slice(row), job)?;
            return Ok(ExpiryAction::Leave);
        }
        let gone_at = job.updated_at.plus_us(ENDED_JOB_RETENTION_US);
        Ok(if gone_at <= self.now { ExpiryAction::Remove } else { ExpiryAction::RecheckAt(gone_at) })
    }

    /// Stores a running job and makes sure that it is in the task queue exactly once, however often it is resumed.
    fn store_running_job(&mut self, row: Bytes, job: JobRow) -> Result<(), RowsError> {
        if !job.has_task {
            self.schedule_task(job.app, &row)?;
        }
        self.put(row, &JobRow { has_task: true, ..job });
        Ok(())
    }

    /// Runs the next batch of a job.
    pub(crate) fn continue_job(&mut self, row: &Bytes, mut job: JobRow) -> Result<TaskProgress, RowsError> {
        if job.state != JobState::Running {
            self.put(row.clone(), &JobRow { has_task: false, ..job });
            return Ok(TaskProgress::Ended);
        }
        let id = keys::parse_ids(row)
            .next()
            .map(JobId)
            .ok_or_else(|| corruption_error(Table::State, row, "not a job's key"))?;
        let endpoint = EndpointKey { app: job.app, endpoint: job.endpoint };
        let cached_endpoints = self.endpoint_cache.get_or_load(self.rows, job.app)?;
        let Some(cached) = cached_endpoints.iter().find(|known| known.id == job.endpoint) else {
            self.end_job(id, job, JobState::Failed)?;
            return Ok(TaskProgress::Ended);
        };
        let due = self.deliveries_due_since(endpoint, job.ended_before)?;
        // No delivery is ever scheduled before the current entry's time, so later scans can start here.
        job.ended_before = due.first().map_or(self.now, |oldest| oldest.at);
        let mut state = self.endpoint_state(endpoint)?;
        let backlog = match job.which {
            // Don't count queued messages, because their queues can't advance until this job has reached their heads.
            JobSelection::Waiting(_) | JobSelection::Undelivered => due.len(),
            _ => self.backlog(endpoint, cached.row.spec.ordering, &due, state.queued)?,
        };
        let mut capacity = BACKLOG_MAX.saturating_sub(backlog).min(BATCH_SENT_MAX);
        if capacity == 0 {
            let wait_us = self.now.since_us(job.updated_at).clamp(BACKOFF_US_MIN, BACKOFF_US_MAX);
            return Ok(TaskProgress::WaitsUntil(self.now.plus_us(wait_us)));
        }
        if let JobSelection::Waiting(by) = job.which {
            return self.run_wake_job_batch(id, job, by, capacity);
        }
        let (looked_at_before, mut answers, mut filtered_bytes) = (job.looked_at, LastResponseFinder::default(), 0);
        loop {
            let prefix = keys::app_rows_prefix(Kind::Message, job.app);
            let chunk = self.rows.scan(Table::State, &prefix, Some(&job.reached), CHUNK_ROWS)?;
            let mut is_end = chunk.len() < CHUNK_ROWS;
            let mut deliveries = self.prefetch_deliveries(endpoint, &chunk, cached_endpoints.len())?;
            for (key, value) in chunk {
                let message: MessageRow = decode(&key, &value)?;
                let message_id = keys::parse_ids(&key).nth(1).map(MessageId);
                let message_id =
                    message_id.ok_or_else(|| corruption_error(Table::State, &key, "not a message's key"))?;
                // Messages that were published after the job began are delivered anyway.
                if message_id.0.created_at() > job.began_at || job.is_past_time_range(&message) {
                    is_end = true;
                    break;
                }
                self.count_read(&value);
                let is_forgotten = faults::active(Fault::SkipInJob) && job.looked_at % 16 == 7;
                let before = match message_id < deliveries.before {
                    true => deliveries.found.remove(&message_id),
                    false => self.delivery(endpoint, message_id)?,
                };
                let (spec, wall_ms) = (&cached.row.spec, job.wall_ms(self.now));
                let mut is_wanted =
                    !is_forgotten && job.filter.matches(&message) && job.which.selects(before.as_ref(), spec, &message);
                is_wanted = is_wanted && (before.is_some() || message.may_reach_other_endpoints(self.rows)?);
                // Like the event types, the filter only applies to messages that have no delivery to this endpoint yet.
                if is_wanted && let (None, Some(filter)) = (&before, &cached.filter) {
                    if filtered_bytes >= BATCH_FILTERED_BYTES_MAX {
                        capacity = 0;
                        break;
                    }
                    let payload = payload::read(self.rows, job.app, message_id)?.unwrap_or_default();
                    filtered_bytes += payload.len();
                    is_wanted = filter.matches_payload(&payload);
                }
                if is_wanted && let JobSelection::Chosen { status_code_class: Some(wanted), .. } = job.which {
                    is_wanted = match answers.find(self, endpoint, message_id, &mut job.searched_to)? {
                        LastResponse::StatusClass(class) => class == u16::from(wanted),
                        LastResponse::NoAttempt => false,
                        LastResponse::BudgetExhausted => {
                            capacity = 0;
                            break;
                        }
                    };
                }
                // A resend that is due already is counted, but not requested again.
                let is_being_resent = before.as_ref().is_some_and(|it| {
                    it.status_before_resend.is_some() && it.due.is_some_and(|due| due.at <= self.now)
                });
                if is_wanted
                    && (is_being_resent
                        || self.redeliver(endpoint, spec, &mut state, (message_id, &message), before, wall_ms)?)
                {
                    job.sent += 1;
                    capacity -= 1;
                }
                job.looked_at += 1;
                job.reached = key;
                if capacity == 0 {
                    break;
                }
            }
            let is_over = is_end && capacity > 0;
            let is_enough = capacity == 0 || job.looked_at - looked_at_before >= BATCH_MESSAGES_MAX as u64;
            if is_over || is_enough {
                self.put(keys::endpoint_state(endpoint), &state);
            }
            if is_over {
                self.end_job(id, job, JobState::Finished)?;
                return Ok(TaskProgress::Ended);
            }
            if is_enough {
                self.put(row.clone(), &JobRow { updated_at: self.now, ..job });
                return Ok(TaskProgress::MoreWork);
            }
        }
    }

    /// Returns the first [`BACKLOG_MAX`] deliveries that became due between `since` and now. Retries in the future are
    /// left out, as they don't keep the endpoint busy.
    fn deliveries_due_since(&self, endpoint: EndpointKey, since: ShardTime) -> Result<Vec<DueIndexEntry>, RowsError> {
        let first = keys::delivery_due(endpoint, DueIndexEntry::lower_bound_at(since));
        let rows =
            self.rows.scan(Table::State, &keys::pending_deliveries_prefix(endpoint), Some(&first), BACKLOG_MAX)?;
        let items = rows.iter().filter_map(|(key, _)| Some(keys::parse_delivery_due(key)?.1));
        Ok(items.take_while(|item| item.at <= self.now).collect())
    }

    /// Returns the endpoint's backlog, up to about [`BACKLOG_MAX`]: the `due` deliveries, plus those of the `queued`
    /// ones that a job has to wait for. An ordering key that is blocked or waiting for a retry must not delay other
    /// keys, so its queue doesn't count.
    fn backlog(
        &self,
        endpoint: EndpointKey,
        ordering: DeliveryOrder,
        due: &[DueIndexEntry],
        queued: u64,
    ) -> Result<usize, RowsError> {
        let with = |queued: u64| due.len() + queued.min(BACKLOG_MAX as u64) as usize;
        // If a whole batch fits even when all queued messages count, there is no need to read the queues.
        if ordering == DeliveryOrder::Fifo || with(queued) + BATCH_SENT_MAX <= BACKLOG_MAX {
            return Ok(with(queued));
        }
        let mut moving = 0;
        for first in due {
            if moving >= queued || with(moving) >= BACKLOG_MAX {
                break;
            }
            moving += self.count_queued_behind(endpoint, first.message)?;
        }
        Ok(with(moving))
    }

    /// Prefetches the deliveries of `messages` to an endpoint. With few endpoints, one range scan costs much less than
    /// a lookup for each message.
    fn prefetch_deliveries(
        &self,
        endpoint: EndpointKey,
        messages: &[Row],
        endpoints: usize,
    ) -> Result<PrefetchedDeliveries, RowsError> {
        let mut deliveries = PrefetchedDeliveries { found: BTreeMap::new(), before: MessageId(Id::ZERO) };
        let Some((first, _)) = messages.first().filter(|_| endpoints <= SCANNED_ENDPOINTS_MAX) else {
            return Ok(deliveries);
        };
        let prefix = keys::app_rows_prefix(Kind::Delivery, endpoint.app);
        let after = [&prefix[..], &first[prefix.len()..]].concat();
        for (key, value) in self.rows.scan(Table::State, &prefix, Some(&after), messages.len() * endpoints)? {
            let (Some(message), Some(to)) = (keys::parse_ids(&key).nth(1), keys::parse_ids(&key).nth(2)) else {
                return Err(corruption_error(Table::State, &key, "not a delivery's key"));
            };
            deliveries.before = MessageId(message);
            if to == endpoint.endpoint.0 {
                deliveries.found.insert(MessageId(message), decode(&key, &value)?);
            }
        }
        Ok(deliveries)
    }

    /// Ends a job in the given state, and removes it from its endpoint's running jobs.
    pub(crate) fn end_job(&mut self, id: JobId, job: JobRow, state: JobState) -> Result<JobRow, RowsError> {
        let endpoint = EndpointKey { app: job.app, endpoint: job.endpoint };
        let row = keys::endpoint_state(endpoint);
        if let Some(mut endpoint_state) = read::<EndpointState>(self.rows, &row)? {
            endpoint_state.jobs.retain(|running| *running != id);
            self.put(row, &endpoint_state);
            self.notify_dispatcher(endpoint);
        }
        let has_task = job.has_task && state == JobState::Cancelled;
        let job = JobRow { state, updated_at: self.now, has_task, ..job };
        // No user queries a job that was started automatically, so delete it right away.
        if matches!(job.which, JobSelection::Waiting(WakeTrigger::Success | WakeTrigger::Probe))
            && state != JobState::Cancelled
        {
            self.delete(keys::job(id));
            return Ok(job);
        }
        self.schedule_expiry(&keys::job(id), self.now.plus_us(ENDED_JOB_RETENTION_US));
        self.put(keys::job(id), &job);
        Ok(job)
    }
}

/// Deliveries to one endpoint that were read ahead. The set is complete for all messages with ids below `before`.
struct PrefetchedDeliveries {
    found: BTreeMap<MessageId, DeliveryRow>,
    before: MessageId,
}

impl JobSelection {
    /// Returns whether the job selects this message, by all conditions except the status code.
    fn selects(self, delivery: Option<&DeliveryRow>, endpoint: &EndpointSpec, message: &MessageRow) -> bool {
        use DeliveryStatus::{Failed, Offered, Pending, Succeeded, Withheld};
        match (self, delivery.map(|delivery| delivery.status)) {
            (JobSelection::Undelivered, _) => delivery.is_some_and(DeliveryRow::is_recoverable),
            (JobSelection::Waiting(_), _) | (_, Some(Pending)) => false,
            (JobSelection::Missing, None) => endpoint.matches(&message.event_type, &message.channels),
            (_, None) => false,
            (JobSelection::Missing, Some(status)) => status == Withheld,
            (JobSelection::Failed | JobSelection::Chosen { succeeded: Some(false), .. }, Some(status)) => {
                matches!(status, Failed | Withheld)
            }
            (JobSelection::Succeeded | JobSelection::Chosen { succeeded: Some(true), .. }, Some(status)) => {
                matches!(status, Succeeded | Offered)
            }
            (JobSelection::Sent | JobSelection::Chosen { succeeded: None, .. }, Some(_)) => true,
        }
    }
}

impl JobRow {
    pub(crate) fn new(
        endpoint: EndpointKey,
        which: JobSelection,
        reached: Bytes,
        now: ShardTime,
        creation: CreationContext,
    ) -> JobRow {
        JobRow {
            app: endpoint.app,
            endpoint: endpoint.endpoint,
            which,
            filter: MessageFilter::default(),
            state: JobState::Running,
            reached,
            looked_at: 0,
            sent: 0,
            began_at: now,
            updated_at: now,
            created_wall_ms: creation.wall_ms,
            ended_before: ShardTime::ZERO,
            has_task: false,
            searched_to: None,
        }
    }

    /// Returns whether this message, and so every later one, was published after the job's time range.
    fn is_past_time_range(&self, message: &MessageRow) -> bool {
        let until = self.filter.before_wall_ms;
        until.is_some_and(|until| message.created_wall_ms >= until.saturating_add(CLOCK_SKEW_MS_MAX))
    }

    pub(crate) fn wall_ms(&self, at: ShardTime) -> u64 {
        self.created_wall_ms.saturating_add(at.since_us(self.began_at) / 1_000)
    }

    pub(crate) fn view(&self, id: JobId) -> JobView {
        JobView {
            id,
            app: self.app,
            endpoint: self.endpoint,
            which: self.which,
            state: self.state,
            looked_at: self.looked_at,
            sent: self.sent,
            created_wall_ms: self.created_wall_ms,
            updated_wall_ms: self.wall_ms(self.updated_at),
        }
    }
}
