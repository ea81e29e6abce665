//! Records the outcomes of delivery attempts, which the dispatcher reports in batches.

use serde::{Deserialize, Serialize};

use super::{
    counts::Before,
    dispatch::{DueItem, EndpointKey},
};
use crate::{
    codec::keys,
    format1,
    id::{AppId, DeliveryAttemptId, EndpointId, MessageId, Nonce, Stamp},
    rows::{RowsError, Table, corrupt, decode, read},
    webhooks::{
        bounds::OPERATIONAL_ENDPOINTS_MAX,
        endpoints::operational::{self, AboutAttempt, AboutEndpoint, LastAttempt, Notice, Trigger},
        messages::subscribers::Subscriber,
        old_formats::{format2, format4},
        rows::{AttemptRow, DeliveryRow, Due, EndpointState, Failing, MessageRow, QueuePosition},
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
    pub asked: Option<u16>,
    /// The random part of the attempt's id, and of the ids of operational events about it.
    pub nonce: Nonce,
    pub answer: ReceiverResponse,
    pub verdict: Verdict,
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
}

/// The dispatcher's decision on what happens to a delivery after an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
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
    /// An inbox's probe of its upstream failed. The attempt is recorded, and nothing else changes. Requires format 6.
    Probed,
}

impl Verdict {
    /// Returns the status that the delivery has after this verdict.
    fn status(self) -> DeliveryStatus {
        match self {
            Verdict::Succeeded => DeliveryStatus::Succeeded,
            Verdict::Retry { .. } | Verdict::Probed => DeliveryStatus::Pending,
            Verdict::Exhausted | Verdict::Refused | Verdict::Gone => DeliveryStatus::Failed,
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
    pub is_asked: bool,
    pub answer: ReceiverResponse,
}

impl RecordOutcomes {
    /// Records the outcomes, and returns how many of them changed any state.
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>) -> Result<u32, RowsError> {
        let mut recorded = 0;
        for outcome in &self.outcomes {
            recorded += u32::from(self.record(tx, outcome)?);
        }
        Ok(recorded)
    }

    fn record(&self, tx: &mut WebhookTx<'_>, outcome: &DeliveryOutcome) -> Result<bool, RowsError> {
        let endpoint = EndpointKey { app: outcome.app, endpoint: outcome.endpoint };
        let subscribers = tx.subscribers.of(tx.rows, outcome.app)?;
        let Some(subscriber) = subscribers.iter().find(|known| known.id == outcome.endpoint) else { return Ok(false) };
        let Some(mut delivery) = tx.delivery(endpoint, outcome.message)? else { return Ok(false) };
        let before = Before::Status(delivery.status);
        let Some(due) = delivery.due else { return Ok(false) };
        if outcome.verdict == Verdict::Probed {
            return self.keep_probe(tx, endpoint, outcome);
        }
        // If a manual resend was requested while this attempt was running, this attempt doesn't count as that resend.
        let is_overtaken = delivery.asked_from.is_some() && outcome.asked != Some(delivery.asked);
        let is_requested_resend = delivery.asked_from.is_some() && !is_overtaken;
        // A previous leader may have made the same attempt concurrently. A success always counts, but a failure has
        // already been recorded.
        let is_duplicate = delivery.tries != outcome.tries_before && !is_requested_resend;
        if is_duplicate && (is_overtaken || outcome.verdict != Verdict::Succeeded) {
            return Ok(false);
        }
        // An extra attempt outside the retry schedule neither advances nor ends that schedule.
        let is_extra = delivery.resends.scheduled.is_some() && (outcome.asked.is_some() || !is_overtaken);
        delivery.resends.woken_at.take_if(|_| !is_extra);
        let outcome = match outcome.verdict {
            Verdict::Exhausted if is_extra => {
                &DeliveryOutcome { verdict: Verdict::Retry { after_us: 0 }, ..outcome.clone() }
            }
            _ => outcome,
        };
        // If a manual resend of a finished delivery fails, the delivery keeps its final status.
        let settled = delivery.settled_before().filter(|_| outcome.verdict != Verdict::Succeeded);
        let id = self.keep_attempt(tx, endpoint, outcome, settled.is_some())?;
        delivery.tries = delivery.tries.saturating_add(1);
        delivery.resends.tries = delivery.resends.tries.saturating_add(is_extra.into());
        if is_overtaken {
            self.defer_until_after_resend(tx, outcome.verdict, settled, &mut delivery)?;
        } else {
            self.end_or_repeat(tx, endpoint, outcome, settled, &mut delivery)?;
        }
        let had_blocked = delivery.blocks();
        let leaves = delivery.place.filter(|_| delivery.due.is_none());
        if let Some(place) = leaves {
            let is_given_up = settled.is_none() && outcome.verdict == Verdict::Exhausted;
            let blocks = delivery.status == DeliveryStatus::Failed && (had_blocked || is_given_up);
            delivery.place = blocks.then_some(QueuePosition { blocks, ..place });
        }
        tx.put_delivery((endpoint, outcome.message), before, &delivery)?;
        if let Some(place) = leaves.filter(|_| delivery.place.is_none()) {
            tx.leave_queue(endpoint, place)?;
        }
        if delivery.blocks() && !had_blocked {
            self.report_blocked_queue(tx, endpoint, subscriber, outcome)?;
        }
        if settled.is_some() && outcome.verdict != Verdict::Gone {
            return Ok(true);
        }
        if subscriber.row.spec.is_of_inbox() && !format4::never_wakes(tx)? {
            match outcome.verdict {
                Verdict::Succeeded => tx.wake_after_success(endpoint, due, self.stamp(outcome))?,
                Verdict::Retry { .. } if !is_extra => tx.record_inbox_failure(endpoint)?,
                _ => {}
            }
        }
        let verdict = format1::verdict_on_endpoint(tx.rows, outcome.verdict)?;
        let failing = self.keep_failing(tx, endpoint, verdict)?;
        // Operational endpoints cause no operational events themselves, and are never disabled automatically.
        if outcome.app != AppId::OPERATIONAL {
            self.draw_conclusions(tx, subscriber, outcome, verdict, id, failing)?;
        }
        Ok(true)
    }

    /// Returns the creation context for operational events about an outcome.
    fn stamp(&self, outcome: &DeliveryOutcome) -> Stamp {
        Stamp { nonce: outcome.nonce, wall_ms: self.wall_ms, trace: None }
    }

    /// Handles an attempt during which a manual resend was requested. The delivery stays due for that resend, and this
    /// attempt's retry time or final status is saved for afterwards.
    fn defer_until_after_resend(
        &self,
        tx: &WebhookTx<'_>,
        verdict: Verdict,
        settled: Option<DeliveryStatus>,
        delivery: &mut DeliveryRow,
    ) -> Result<(), RowsError> {
        let scheduled = delivery.resends.scheduled.take();
        match verdict {
            Verdict::Retry { after_us } if settled.is_none() && !format2::counts_resends_as_retries(tx)? => {
                delivery.resends.scheduled = Some(self.retry(tx, after_us, scheduled));
            }
            Verdict::Retry { .. } => {}
            _ => delivery.asked_from = Some(settled.unwrap_or(verdict.status())),
        }
        Ok(())
    }

    /// Returns when a delivery is next due: after the backoff `after_us`, but not before an already scheduled retry.
    fn retry(&self, tx: &WebhookTx<'_>, after_us: u64, scheduled: Option<Due>) -> Due {
        let next = Due { at: tx.now.plus_us(after_us.max(1)), wall_ms: self.wall_ms.saturating_add(after_us / 1_000) };
        scheduled.filter(|scheduled| scheduled.at >= next.at).unwrap_or(next)
    }

    /// Finishes a delivery after an attempt, or schedules its retry. `settled` is the final status that it had before a
    /// manual resend, if any.
    fn end_or_repeat(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        outcome: &DeliveryOutcome,
        settled: Option<DeliveryStatus>,
        delivery: &mut DeliveryRow,
    ) -> Result<(), RowsError> {
        let Some(due) = delivery.due.take() else { return Ok(()) };
        let due_row = keys::delivery_due(endpoint, DueItem { at: due.at, message: outcome.message });
        delivery.asked_from = None;
        let scheduled = delivery.resends.scheduled.take();
        let again_after_us = match outcome.verdict {
            _ if settled.is_some() => None,
            Verdict::Retry { after_us } => Some(after_us),
            // The endpoint is being disabled. Keep this delivery pending, so that its queue continues in order once the
            // endpoint is enabled again.
            Verdict::Gone if delivery.place.is_some() => Some(0),
            _ => None,
        };
        delivery.status = match again_after_us {
            Some(_) => DeliveryStatus::Pending,
            None => settled.unwrap_or(outcome.verdict.status()),
        };
        let payload_bytes = match again_after_us {
            Some(_) => read::<u32>(tx.rows, &due_row)?,
            None => None,
        };
        tx.delete(due_row.clone());
        if let Some(after_us) = again_after_us {
            let payload_bytes = payload_bytes.ok_or_else(|| corrupt(Table::State, &due_row, "pending, and not due"))?;
            let next = self.retry(tx, after_us, scheduled);
            delivery.due = Some(next);
            tx.make_due(endpoint, outcome.message, next, payload_bytes);
        }
        Ok(())
    }

    /// Records a failed probe as an attempt, unless this is a duplicate report. Returns whether it did.
    fn keep_probe(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        outcome: &DeliveryOutcome,
    ) -> Result<bool, RowsError> {
        let last = tx.rows.scan_back(Table::State, &keys::attempts_of(outcome.app, outcome.message), None, 1)?.pop();
        let last: Option<AttemptRow> = last.map(|(key, value)| decode(&key, &value)).transpose()?;
        if last.is_some_and(|last| last.answer == outcome.answer) {
            return Ok(false);
        }
        self.keep_attempt(tx, endpoint, outcome, false).map(|_| true)
    }

    fn keep_attempt(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        outcome: &DeliveryOutcome,
        is_last: bool,
    ) -> Result<DeliveryAttemptId, RowsError> {
        let id = DeliveryAttemptId(tx.next_id(outcome.nonce)?);
        let status = match outcome.verdict {
            Verdict::Succeeded => AttemptStatus::Succeeded,
            Verdict::Retry { .. } if !is_last => AttemptStatus::Retrying,
            Verdict::Probed => AttemptStatus::Retrying,
            Verdict::Retry { .. } | Verdict::Exhausted | Verdict::Refused | Verdict::Gone => AttemptStatus::Failed,
        };
        let (is_asked, answer) = (outcome.asked.is_some(), outcome.answer.clone());
        let attempt = AttemptRow { endpoint: outcome.endpoint, status, is_asked, answer };
        tx.put(keys::attempt(outcome.app, outcome.message, id), &attempt);
        tx.put(keys::attempt_of_endpoint(endpoint, id), &outcome.message);
        Ok(id)
    }

    /// Updates and returns the time since which the endpoint has been failing. Only an exhausted delivery or a request
    /// to stop counts as a failure; an attempt that will be retried doesn't. A start time older than twice
    /// `disable_after_us` is forgotten.
    fn keep_failing(
        &self,
        tx: &mut WebhookTx<'_>,
        endpoint: EndpointKey,
        verdict: Verdict,
    ) -> Result<Option<Failing>, RowsError> {
        let state = tx.endpoint_state(endpoint)?;
        let forgotten_after_us = self.disable_after_us.saturating_mul(2);
        let known = state.failing.clone().filter(|known| tx.now.since_us(known.since) <= forgotten_after_us);
        let failing = match verdict {
            Verdict::Succeeded => None,
            Verdict::Retry { .. } | Verdict::Refused | Verdict::Probed => state.failing.clone(),
            Verdict::Exhausted | Verdict::Gone => {
                Some(known.unwrap_or(Failing { since: tx.now, since_wall_ms: self.wall_ms }))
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
        subscriber: &Subscriber,
        outcome: &DeliveryOutcome,
    ) -> Result<(), RowsError> {
        let message: Option<MessageRow> = read(tx.rows, &keys::message(endpoint.app, outcome.message))?;
        let notice = Notice::QueueBlocked {
            about: AboutEndpoint::read(tx.rows, endpoint, subscriber.row.uid.as_ref())?,
            msg_id: outcome.message.to_string(),
            msg_event_id: message.as_ref().and_then(|message| message.event_id.clone()),
            ordering_key: message.and_then(|message| message.ordering_key),
        };
        notice.publish(tx, self.stamp(outcome), self.retention_us)
    }

    /// Disables the endpoint if its receiver asked to stop or if it has failed for too long. Publishes operational
    /// events about that, and about deliveries that are failing, recovered or exhausted.
    fn draw_conclusions(
        &self,
        tx: &mut WebhookTx<'_>,
        subscriber: &Subscriber,
        outcome: &DeliveryOutcome,
        verdict: Verdict,
        attempt: DeliveryAttemptId,
        failing: Option<Failing>,
    ) -> Result<(), RowsError> {
        let stamp = self.stamp(outcome);
        let endpoint = EndpointKey { app: outcome.app, endpoint: outcome.endpoint };
        let is_of_inbox = subscriber.row.spec.is_of_inbox();
        if let Some(notice) = outcome.notice(if is_of_inbox { INBOX_FAILING_AFTER } else { FAILING_AFTER }) {
            let about = AboutEndpoint::read(tx.rows, endpoint, subscriber.row.uid.as_ref())?;
            notice(about_attempt(tx, about, outcome, attempt)?).publish(tx, stamp, self.retention_us)?;
        }
        // An inbox's endpoint is never disabled, because its events would then be withheld.
        let Some(failing) = failing.filter(|_| !subscriber.row.spec.disabled && !is_of_inbox) else { return Ok(()) };
        let for_too_long = tx.now.since_us(failing.since) >= self.disable_after_us;
        if verdict == Verdict::Gone || (verdict == Verdict::Exhausted && for_too_long) {
            let mut row = subscriber.row.clone();
            row.spec.disabled = true;
            row.updated_wall_ms = self.wall_ms;
            tx.put_endpoint(endpoint, &row);
            let about = AboutEndpoint::read(tx.rows, endpoint, row.uid.as_ref())?;
            let fail_since = Some(operational::rfc3339(failing.since_wall_ms));
            let notice = Notice::EndpointDisabled { about, fail_since, trigger: Trigger::Automatic };
            notice.publish(tx, stamp, self.retention_us)?;
        }
        Ok(())
    }
}

/// Builds the details of an attempt for an operational event.
fn about_attempt(
    tx: &WebhookTx<'_>,
    endpoint: AboutEndpoint,
    outcome: &DeliveryOutcome,
    attempt: DeliveryAttemptId,
) -> Result<AboutAttempt, RowsError> {
    let message: Option<MessageRow> = read(tx.rows, &keys::message(outcome.app, outcome.message))?;
    Ok(AboutAttempt {
        endpoint,
        msg_id: outcome.message.to_string(),
        msg_event_id: message.and_then(|message| message.event_id),
        last_attempt: LastAttempt {
            id: attempt.to_string(),
            response_status_code: outcome.answer.status_code,
            timestamp: operational::rfc3339(outcome.answer.started_wall_ms),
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
const ROWS: usize = 10;
pub(crate) const NOTICE_ROWS: usize = 6 + 3 * OPERATIONAL_ENDPOINTS_MAX as usize;

impl DeliveryOutcome {
    /// Returns an approximate upper bound on the rows that recording this outcome changes.
    pub fn rows_estimate(&self) -> usize {
        let is_reported =
            self.notice(FAILING_AFTER).or(self.notice(INBOX_FAILING_AFTER)).is_some() || self.verdict == Verdict::Gone;
        if is_reported { ROWS + NOTICE_ROWS } else { ROWS }
    }

    /// Returns the constructor of the operational event that this attempt causes, if it causes one.
    fn notice(&self, failing_after: u16) -> Option<fn(AboutAttempt) -> Notice> {
        match self.verdict {
            Verdict::Retry { .. } if self.tries_before.saturating_add(1) == failing_after => {
                Some(Notice::AttemptFailing)
            }
            Verdict::Succeeded if self.tries_before >= failing_after => Some(Notice::AttemptRecovered),
            Verdict::Exhausted | Verdict::Refused => Some(Notice::AttemptExhausted),
            Verdict::Succeeded | Verdict::Retry { .. } | Verdict::Gone | Verdict::Probed => None,
        }
    }

    /// Returns an upper bound on the encoded size of the outcome's strings, without tags and lengths.
    pub(crate) fn bytes(&self) -> usize {
        self.answer.body.len() + self.answer.url.len()
    }
}
