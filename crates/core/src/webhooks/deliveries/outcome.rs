//! Records the outcomes of delivery attempts, which the dispatcher reports in batches.

use serde::{Deserialize, Serialize};

use super::{
    counts::PreviousStatus,
    dispatch::{DueIndexEntry, EndpointKey},
};
use crate::{
    codec::keys,
    id::{AppId, CreationContext, DeliveryAttemptId, EndpointId, MessageId, Nonce},
    replay::{self, conversion},
    rows::{RowsError, Table, corruption_error, decode, read},
    webhooks::{
        bounds::OPERATIONAL_ENDPOINTS_MAX,
        endpoints::operational::{
            self, AttemptDetails, DisableTrigger, EndpointDetails, LastAttempt, OperationalEvent,
        },
        messages::endpoint_cache::CachedEndpoint,
        rows::{
            AttemptRow, DeliveryRow, DueTime, EndpointState, FailingSince, MessageRow, Postponement, QueuePosition,
        },
        transaction::WebhookTx,
    },
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordOutcomes {
    pub outcomes: Vec<DeliveryOutcome>,
    /// An endpoint is disabled if its deliveries keep being exhausted for this long, without a success in between.
    pub disable_after_us: u64,
    /// The retention of any operational events that these outcomes cause.
    pub retention_us: u64,
    /// The wall-clock time of the report, only for display.
    pub wall_ms: u64,
}

/// The outcome of one delivery attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryOutcome {
    pub app: AppId,
    pub endpoint: EndpointId,
    pub message: MessageId,
    /// The number of earlier attempts as the dispatcher read it, so that a duplicate report counts only once.
    pub tries_before: u16,
    /// For a manually requested attempt, the number of manual resends that had been requested when it started.
    pub resends_requested: Option<u16>,
    /// The random part of the attempt's id, and of the ids of operational events about it.
    pub nonce: Nonce,
    pub response: ReceiverResponse,
    pub verdict: DeliveryVerdict,
}

/// The receiver's HTTP response to an attempt, or the reason why there was none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiverResponse {
    /// The HTTP status code, or 0 if there was no response.
    pub status_code: u16,
    /// The beginning of the body, or an error message. It has at most [`crate::webhooks::bounds::RESPONSE_BYTES_MAX`]
    /// bytes.
    pub body: String,
    pub truncated: bool,
    pub duration_ms: u32,
    /// When the attempt began, by the wall clock. It is only for display.
    pub started_wall_ms: u64,
    pub url: String,
    /// The wait that a 429 has asked for, which a new leader must know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u32>,
}

/// The dispatcher's decision on what happens to a delivery after an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryVerdict {
    Succeeded,
    /// The attempt failed, and the delivery is due again this long after the log entry's time.
    Retry {
        after_us: u64,
    },
    /// The attempt failed, and was the last one of the retry schedule.
    Exhausted,
    /// The receiver rejected this message for good, so it is not retried.
    Refused,
    /// The receiver asked to stop, so the endpoint is disabled.
    Gone,
    /// An inbox's probe of its upstream failed. The attempt is recorded, and nothing else changes.
    Probed,
    /// The receiver answered 429, or an early retry after that has failed. The attempt is recorded, but neither
    /// advances the retry schedule nor ends the delivery, which is due no sooner than this long after the log entry's
    /// time.
    Postponed {
        after_us: u64,
    },
}

impl DeliveryVerdict {
    /// Returns the status that the delivery has after this verdict.
    fn status(self) -> DeliveryStatus {
        match self {
            DeliveryVerdict::Succeeded => DeliveryStatus::Succeeded,
            DeliveryVerdict::Retry { .. } | DeliveryVerdict::Probed | DeliveryVerdict::Postponed { .. } => {
                DeliveryStatus::Pending
            }
            DeliveryVerdict::Exhausted | DeliveryVerdict::Refused | DeliveryVerdict::Gone => DeliveryStatus::Failed,
        }
    }
}

/// The status of an attempt as the API shows it. The numbers are Svix's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptStatus {
    Succeeded = 0,
    /// The attempt failed, and the delivery will be retried.
    Retrying = 1,
    Failed = 2,
}

/// The status of a message for one endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryStatus {
    Succeeded,
    /// The delivery is still to be attempted, now or later.
    Pending,
    /// Every attempt of the retry schedule failed, or the receiver asked to stop.
    Failed,
    /// The delivery was never attempted, because the endpoint was disabled when the message was published.
    Withheld,
    /// The endpoint is polled, and the message is available to its consumers.
    Offered,
}

/// A delivery attempt as the API shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptView {
    pub id: DeliveryAttemptId,
    pub endpoint: EndpointId,
    pub message: MessageId,
    pub status: AttemptStatus,
    /// Whether the attempt was requested manually, rather than made by the retry schedule.
    pub is_resend: bool,
    pub response: ReceiverResponse,
}

impl RecordOutcomes {
    /// Records the outcomes, and returns how many of them changed any state.
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>) -> Result<u32, RowsError> {
        let mut recorded = 0;
        for outcome in &self.outcomes {
            recorded += u32::from(self.record_outcome(tx, outcome)?);
        }
        Ok(recorded)
    }

    fn record_outcome(&self, tx: &mut WebhookTx<'_>, outcome: &DeliveryOutcome) -> Result<bool, RowsError> {
        let endpoint = EndpointKey { app: outcome.app, endpoint: outcome.endpoint };
        let cached_endpoints = tx.endpoint_cache.get_or_load(tx.rows, outcome.app)?;
        let Some(cached) = cached_endpoints.iter().find(|known| known.id == outcome.endpoint) else { return Ok(false) };
        let Some(mut delivery) = tx.delivery(endpoint, outcome.message)? else { return Ok(false) };
        let before = PreviousStatus::Status(delivery.status);
        let Some(due) = delivery.due else { return self.record_after_cancellation(tx, endpoint, outcome, delivery) };
        if outcome.verdict == DeliveryVerdict::Probed {
            return self.record_uncounted_attempt(tx, endpoint, outcome, false);
        }
        if let DeliveryVerdict::Postponed { after_us } = outcome.verdict {
            return self.postpone(tx, endpoint, outcome, after_us, delivery);
        }
        // If a manual resend was requested while this attempt was running, this attempt doesn't count as that resend.
        let is_superseded =
            delivery.status_before_resend.is_some() && outcome.resends_requested != Some(delivery.requested);
        let is_requested_resend = delivery.status_before_resend.is_some() && !is_superseded;
        // A previous leader may have made the same attempt concurrently. A success always counts, but a failure has
        // already been recorded.
        let is_duplicate = delivery.tries != outcome.tries_before && !is_requested_resend;
        if is_duplicate && (is_superseded || outcome.verdict != DeliveryVerdict::Succeeded) {
            return Ok(false);
        }
        // An extra attempt outside the retry schedule neither advances nor ends that schedule.
        let is_extra = delivery.resends.scheduled.is_some() && (outcome.resends_requested.is_some() || !is_superseded);
        delivery.resends.woken_at.take_if(|_| !is_extra);
        let outcome = match outcome.verdict {
            DeliveryVerdict::Exhausted if is_extra => {
                &DeliveryOutcome { verdict: DeliveryVerdict::Retry { after_us: 0 }, ..outcome.clone() }
            }
            _ => outcome,
        };
        // If a manual resend of a finished delivery fails, the delivery keeps its final status.
        let settled = delivery.final_status_before_resend().filter(|_| outcome.verdict != DeliveryVerdict::Succeeded);
        let id = self.record_attempt(tx, endpoint, outcome, settled.is_some())?;
        delivery.tries = delivery.tries.saturating_add(1);
        delivery.resends.tries = delivery.resends.tries.saturating_add(is_extra.into());
        if is_superseded {
            self.defer_until_after_resend(tx, outcome.verdict, settled, &mut delivery)?;
        } else {
            self.finish_or_retry(tx, endpoint, outcome, settled, &mut delivery)?;
        }
        let had_blocked = delivery.blocks();
        let leaves = delivery.queue_position.filter(|_| delivery.due.is_none());
        if let Some(position) = leaves {
            let is_exhausted = settled.is_none() && outcome.verdict == DeliveryVerdict::Exhausted;
            let blocks = delivery.status == DeliveryStatus::Failed && (had_blocked || is_exhausted);
            delivery.queue_position = blocks.then_some(QueuePosition { blocks, ..position });
        }
        tx.put_delivery((endpoint, outcome.message), before, &delivery)?;
        if let Some(position) = leaves.filter(|_| delivery.queue_position.is_none()) {
            tx.leave_queue(endpoint, position)?;
        }
        if let Some(position) = leaves.filter(|_| delivery.blocks()) {
            tx.mark_queue_blocked(endpoint, &position.queue, outcome.message)?;
        }
        if delivery.blocks() && !had_blocked {
            self.report_blocked_queue(tx, endpoint, cached, outcome)?;
        }
        if settled.is_some() && outcome.verdict != DeliveryVerdict::Gone {
            return Ok(true);
        }
        if cached.row.spec.is_inbox() && !replay::lacks_wake_jobs(tx)? {
            match outcome.verdict {
                DeliveryVerdict::Succeeded => tx.wake_after_success(endpoint, due, self.creation_context(outcome))?,
                DeliveryVerdict::Retry { .. } if !is_extra => tx.record_inbox_failure(endpoint)?,
                _ => {}
            }
        }
        let verdict = conversion::endpoint_health_verdict(tx.rows, outcome.verdict)?;
        let failing = self.update_failing_since(tx, endpoint, verdict)?;
        // Operational endpoints cause no operational events themselves, and are never disabled automatically.
        if outcome.app != AppId::OPERATIONAL {
            self.report_and_maybe_disable(tx, cached, outcome, verdict, id, failing)?;
        }
        Ok(true)
    }

    /// Records an attempt that was running when its delivery was skipped or its payload removed, unless this is a
    /// duplicate report. Returns whether it did. A success makes the message delivered, and a failure is not retried.
    fn record_after_cancellation(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        outcome: &DeliveryOutcome,
        mut delivery: DeliveryRow,
    ) -> Result<bool, RowsError> {
        let is_success = outcome.verdict == DeliveryVerdict::Succeeded;
        let is_new = delivery.tries == outcome.tries_before || (is_success && delivery.skipped);
        let status = delivery.status_before_resend.unwrap_or(delivery.status);
        let has_ended = matches!(status, DeliveryStatus::Succeeded | DeliveryStatus::Failed);
        if !is_new || !has_ended || delivery.blocks() || replay::lacks_skipped_deliveries(tx.rows)? {
            return Ok(false);
        }
        if matches!(outcome.verdict, DeliveryVerdict::Probed | DeliveryVerdict::Postponed { .. }) {
            return self.record_uncounted_attempt(tx, endpoint, outcome, true);
        }
        self.record_attempt(tx, endpoint, outcome, true)?;
        let before = PreviousStatus::Status(delivery.status);
        delivery.tries = delivery.tries.saturating_add(1);
        if is_success {
            // If the message was resent since and waits in its queue, it is still sent once more.
            *delivery.status_before_resend.as_mut().unwrap_or(&mut delivery.status) = DeliveryStatus::Succeeded;
            delivery.skipped = false;
            self.update_failing_since(tx, endpoint, outcome.verdict)?;
        }
        tx.put_delivery((endpoint, outcome.message), before, &delivery)?;
        Ok(true)
    }

    /// Returns the creation context for operational events about an outcome.
    fn creation_context(&self, outcome: &DeliveryOutcome) -> CreationContext {
        CreationContext { nonce: outcome.nonce, wall_ms: self.wall_ms, trace: None }
    }

    /// Handles an attempt during which a manual resend was requested. The delivery stays due for that resend, and this
    /// attempt's retry time or final status is saved for afterwards.
    fn defer_until_after_resend(
        &self,
        tx: &WebhookTx<'_>,
        verdict: DeliveryVerdict,
        settled: Option<DeliveryStatus>,
        delivery: &mut DeliveryRow,
    ) -> Result<(), RowsError> {
        let scheduled = delivery.resends.scheduled.take();
        match verdict {
            DeliveryVerdict::Retry { after_us } if settled.is_none() && !replay::counts_resends_as_retries(tx)? => {
                delivery.resends.scheduled = Some(self.next_retry_time(tx, after_us, scheduled));
            }
            DeliveryVerdict::Retry { .. } => {}
            _ => delivery.status_before_resend = Some(settled.unwrap_or(verdict.status())),
        }
        Ok(())
    }

    /// Returns when a delivery is next due: after the backoff `after_us`, but not before an already scheduled retry.
    fn next_retry_time(&self, tx: &WebhookTx<'_>, after_us: u64, scheduled: Option<DueTime>) -> DueTime {
        let next =
            DueTime { at: tx.now.plus_us(after_us.max(1)), wall_ms: self.wall_ms.saturating_add(after_us / 1_000) };
        scheduled.filter(|scheduled| scheduled.at >= next.at).unwrap_or(next)
    }

    /// Finishes a delivery after an attempt, or schedules its retry. `settled` is the final status that it had before a
    /// manual resend, if any.
    fn finish_or_retry(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        outcome: &DeliveryOutcome,
        settled: Option<DeliveryStatus>,
        delivery: &mut DeliveryRow,
    ) -> Result<(), RowsError> {
        let Some(due) = delivery.due.take() else { return Ok(()) };
        let due_row = keys::delivery_due(endpoint, DueIndexEntry { at: due.at, message: outcome.message });
        delivery.status_before_resend = None;
        let scheduled = delivery.resends.scheduled.take();
        let again_after_us = match outcome.verdict {
            _ if settled.is_some() => None,
            DeliveryVerdict::Retry { after_us } => Some(after_us),
            // The endpoint is being disabled. Keep this delivery pending, so that its queue continues in order once the
            // endpoint is enabled again.
            DeliveryVerdict::Gone if delivery.queue_position.is_some() => Some(0),
            _ => None,
        };
        delivery.status = match again_after_us {
            Some(_) => DeliveryStatus::Pending,
            None => settled.unwrap_or(outcome.verdict.status()),
        };
        delivery.postponed.take_if(|_| again_after_us.is_none());
        let payload_bytes = match again_after_us {
            Some(_) => read::<u32>(tx.rows, &due_row)?,
            None => None,
        };
        tx.delete(due_row.clone());
        if let Some(after_us) = again_after_us {
            let payload_bytes =
                payload_bytes.ok_or_else(|| corruption_error(Table::State, &due_row, "pending, and not due"))?;
            let next = self.next_retry_time(tx, after_us, scheduled);
            delivery.due = Some(next);
            tx.add_to_due_index(endpoint, outcome.message, next, payload_bytes);
        }
        Ok(())
    }

    /// Records a postponement, unless this is a duplicate report. Returns whether it did.
    fn postpone(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        outcome: &DeliveryOutcome,
        after_us: u64,
        mut delivery: DeliveryRow,
    ) -> Result<bool, RowsError> {
        let is_duplicate = delivery.postponed.is_some_and(|last| last.nonce == outcome.nonce);
        let Some(due) = delivery.due.filter(|_| !is_duplicate) else { return Ok(false) };
        self.record_attempt(tx, endpoint, outcome, false)?;
        let since = delivery.postponed.map_or(tx.now, |before| before.since);
        delivery.postponed = Some(Postponement { since, nonce: outcome.nonce });
        let next = self.next_retry_time(tx, after_us, Some(due));
        if next != due {
            let due_row = keys::delivery_due(endpoint, DueIndexEntry { at: due.at, message: outcome.message });
            let payload_bytes = read::<u32>(tx.rows, &due_row)?
                .ok_or_else(|| corruption_error(Table::State, &due_row, "pending, and not due"))?;
            tx.delete(due_row);
            tx.add_to_due_index(endpoint, outcome.message, next, payload_bytes);
            delivery.due = Some(next);
        }
        tx.put(keys::delivery(endpoint, outcome.message), &delivery);
        Ok(true)
    }

    /// Records a failed attempt that changes nothing else, like a probe, unless this is a duplicate report. Returns
    /// whether it did.
    fn record_uncounted_attempt(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        outcome: &DeliveryOutcome,
        is_last: bool,
    ) -> Result<bool, RowsError> {
        let last = tx
            .rows
            .scan_back(Table::State, &keys::message_attempts_prefix(outcome.app, outcome.message), None, 1)?
            .pop();
        let last: Option<AttemptRow> = last.map(|(key, value)| decode(&key, &value)).transpose()?;
        if last.is_some_and(|last| last.response == outcome.response) {
            return Ok(false);
        }
        self.record_attempt(tx, endpoint, outcome, is_last).map(|_| true)
    }

    fn record_attempt(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        outcome: &DeliveryOutcome,
        is_last: bool,
    ) -> Result<DeliveryAttemptId, RowsError> {
        let id = DeliveryAttemptId(tx.next_id(outcome.nonce)?);
        let status = match outcome.verdict {
            DeliveryVerdict::Succeeded => AttemptStatus::Succeeded,
            verdict if verdict.status() == DeliveryStatus::Pending && !is_last => AttemptStatus::Retrying,
            _ => AttemptStatus::Failed,
        };
        let (is_resend, response) = (outcome.resends_requested.is_some(), outcome.response.clone());
        let attempt = AttemptRow { endpoint: outcome.endpoint, status, is_resend, response };
        tx.put(keys::attempt(outcome.app, outcome.message, id), &attempt);
        tx.put(keys::attempt_of_endpoint(endpoint, id), &outcome.message);
        Ok(id)
    }

    /// Updates and returns the time since which the endpoint has been failing. Only an exhausted delivery or a request
    /// to stop counts as a failure; an attempt that will be retried doesn't. A start time older than twice
    /// `disable_after_us` is forgotten.
    fn update_failing_since(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        verdict: DeliveryVerdict,
    ) -> Result<Option<FailingSince>, RowsError> {
        let state = tx.endpoint_state(endpoint)?;
        let forgotten_after_us = self.disable_after_us.saturating_mul(2);
        let known = state.failing.clone().filter(|known| tx.now.since_us(known.since) <= forgotten_after_us);
        let failing = match verdict {
            DeliveryVerdict::Succeeded => None,
            DeliveryVerdict::Retry { .. }
            | DeliveryVerdict::Refused
            | DeliveryVerdict::Probed
            | DeliveryVerdict::Postponed { .. } => state.failing.clone(),
            DeliveryVerdict::Exhausted | DeliveryVerdict::Gone => {
                Some(known.unwrap_or(FailingSince { since: tx.now, since_wall_ms: self.wall_ms }))
            }
        };
        if failing != state.failing {
            tx.put(keys::endpoint_state(endpoint), &EndpointState { failing: failing.clone(), ..state });
        }
        Ok(failing)
    }

    /// Publishes an operational event that an exhausted delivery is blocking its ordering queue.
    fn report_blocked_queue(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        cached: &CachedEndpoint,
        outcome: &DeliveryOutcome,
    ) -> Result<(), RowsError> {
        let message: Option<MessageRow> = read(tx.rows, &keys::message(endpoint.app, outcome.message))?;
        let notice = OperationalEvent::QueueBlocked {
            about: EndpointDetails::read(tx.rows, endpoint, cached.row.uid.as_ref())?,
            msg_id: outcome.message.to_string(),
            msg_event_id: message.as_ref().and_then(|message| message.event_id.clone()),
            ordering_key: message.and_then(|message| message.ordering_key),
        };
        notice.publish(tx, self.creation_context(outcome), self.retention_us)
    }

    /// Disables the endpoint if its receiver asked to stop or if it has failed for too long. Publishes operational
    /// events about that, and about deliveries that are failing, recovered or exhausted.
    fn report_and_maybe_disable(
        &self,
        tx: &mut WebhookTx<'_>,
        cached: &CachedEndpoint,
        outcome: &DeliveryOutcome,
        verdict: DeliveryVerdict,
        attempt: DeliveryAttemptId,
        failing: Option<FailingSince>,
    ) -> Result<(), RowsError> {
        let creation = self.creation_context(outcome);
        let endpoint = EndpointKey { app: outcome.app, endpoint: outcome.endpoint };
        let is_of_inbox = cached.row.spec.is_inbox();
        if let Some(notice) =
            outcome.operational_event_constructor(if is_of_inbox { INBOX_FAILING_AFTER } else { FAILING_AFTER })
        {
            let about = EndpointDetails::read(tx.rows, endpoint, cached.row.uid.as_ref())?;
            notice(attempt_details(tx, about, outcome, attempt)?).publish(tx, creation, self.retention_us)?;
        }
        // An inbox's endpoint is never disabled, because its events would then be withheld.
        let Some(failing) = failing.filter(|_| !cached.row.spec.disabled && !is_of_inbox) else { return Ok(()) };
        let for_too_long = tx.now.since_us(failing.since) >= self.disable_after_us;
        if verdict == DeliveryVerdict::Gone || (verdict == DeliveryVerdict::Exhausted && for_too_long) {
            let mut row = cached.row.clone();
            row.spec.disabled = true;
            row.updated_wall_ms = self.wall_ms;
            tx.put_endpoint(endpoint, &row);
            let about = EndpointDetails::read(tx.rows, endpoint, row.uid.as_ref())?;
            let fail_since = Some(operational::rfc3339(failing.since_wall_ms));
            let notice = OperationalEvent::EndpointDisabled { about, fail_since, trigger: DisableTrigger::Automatic };
            notice.publish(tx, creation, self.retention_us)?;
        }
        Ok(())
    }
}

/// Builds the details of an attempt for an operational event.
fn attempt_details(
    tx: &WebhookTx<'_>,
    endpoint: EndpointDetails,
    outcome: &DeliveryOutcome,
    attempt: DeliveryAttemptId,
) -> Result<AttemptDetails, RowsError> {
    let message: Option<MessageRow> = read(tx.rows, &keys::message(outcome.app, outcome.message))?;
    Ok(AttemptDetails {
        endpoint,
        msg_id: outcome.message.to_string(),
        msg_event_id: message.and_then(|message| message.event_id),
        last_attempt: LastAttempt {
            id: attempt.to_string(),
            response_status_code: outcome.response.status_code,
            timestamp: operational::rfc3339(outcome.response.started_wall_ms),
        },
    })
}

/// The number of failed attempts after which an operational event reports that a delivery is failing.
const FAILING_AFTER: u16 = 4;
/// The number of failed attempts after which an inbox's delivery is reported as failing. Inboxes retry sooner, so this
/// many take four minutes, which is longer than a restart of the upstream.
const INBOX_FAILING_AFTER: u16 = 10;

/// An estimate of the rows that one outcome changes, including those of an ordering queue. `OPERATIONAL_EVENT_ROWS` is
/// the estimate for an event to the maximum number of operational endpoints.
const OUTCOME_ROWS: usize = 10;
pub(crate) const OPERATIONAL_EVENT_ROWS: usize = 6 + 3 * OPERATIONAL_ENDPOINTS_MAX as usize;

impl DeliveryOutcome {
    /// Returns an approximate upper bound on the rows that recording this outcome changes.
    pub fn rows_estimate(&self) -> usize {
        let is_reported = self
            .operational_event_constructor(FAILING_AFTER)
            .or(self.operational_event_constructor(INBOX_FAILING_AFTER))
            .is_some()
            || self.verdict == DeliveryVerdict::Gone;
        if is_reported { OUTCOME_ROWS + OPERATIONAL_EVENT_ROWS } else { OUTCOME_ROWS }
    }

    /// Returns the constructor of the operational event that this attempt causes, if it causes one.
    fn operational_event_constructor(&self, failing_after: u16) -> Option<fn(AttemptDetails) -> OperationalEvent> {
        match self.verdict {
            DeliveryVerdict::Retry { .. } if self.tries_before.saturating_add(1) == failing_after => {
                Some(OperationalEvent::AttemptFailing)
            }
            DeliveryVerdict::Succeeded if self.tries_before >= failing_after => {
                Some(OperationalEvent::AttemptRecovered)
            }
            DeliveryVerdict::Exhausted | DeliveryVerdict::Refused => Some(OperationalEvent::AttemptExhausted),
            DeliveryVerdict::Succeeded
            | DeliveryVerdict::Retry { .. }
            | DeliveryVerdict::Gone
            | DeliveryVerdict::Probed
            | DeliveryVerdict::Postponed { .. } => None,
        }
    }

    /// Returns an upper bound on the encoded size of the outcome's strings, without tags and lengths.
    pub(crate) fn size_estimate(&self) -> usize {
        self.response.body.len() + self.response.url.len()
    }
}
