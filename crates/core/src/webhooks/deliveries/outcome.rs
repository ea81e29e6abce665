//! The outcomes of delivery attempts. The dispatcher reports them, many at a time.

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
    /// An endpoint is disabled if its messages have been given up for this long without a success in between.
    pub disable_after_us: u64,
    /// The retention of the messages to operational endpoints.
    pub retention_us: u64,
    /// Display time.
    pub wall_ms: u64,
}

/// The outcome of one delivery attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryOutcome {
    pub app: AppId,
    pub endpoint: EndpointId,
    pub message: MessageId,
    /// The number of earlier tries that the dispatcher read, so that a repeated report counts once.
    pub tries_before: u16,
    /// If a person asked for this attempt: how many attempts people had asked for by then.
    pub asked: Option<u16>,
    /// The random part of the attempt's id, and of the ids of messages about it.
    pub nonce: Nonce,
    pub answer: ReceiverAnswer,
    pub verdict: Verdict,
}

/// The receiver's answer, or why there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiverAnswer {
    /// 0 if there was no answer.
    pub status_code: u16,
    /// The beginning of the body, or an error message; at most [`crate::webhooks::bounds::ANSWER_BYTES_MAX`].
    pub body: String,
    pub truncated: bool,
    pub duration_ms: u32,
    /// When the attempt began, in display time.
    pub started_wall_ms: u64,
    pub url: String,
}

/// What happens to the delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    Succeeded,
    /// It is due again this long after this entry.
    Retry {
        after_us: u64,
    },
    /// That was the last try of the schedule.
    Exhausted,
    /// The receiver doesn't want this message.
    Refused,
    /// The receiver asked to stop, so the endpoint is disabled.
    Gone,
    /// From format 6 on: a probe of an inbox has failed. It is listed, and changes nothing else.
    Probed,
}

impl Verdict {
    /// The status of the delivery afterwards.
    fn status(self) -> DeliveryStatus {
        match self {
            Verdict::Succeeded => DeliveryStatus::Succeeded,
            Verdict::Retry { .. } | Verdict::Probed => DeliveryStatus::Pending,
            Verdict::Exhausted | Verdict::Refused | Verdict::Gone => DeliveryStatus::Failed,
        }
    }
}

/// The status of an attempt in the API. The numbers are Svix's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptStatus {
    Succeeded = 0,
    /// It will be tried again.
    Retrying = 1,
    Failed = 2,
}

/// The status of a message for one endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryStatus {
    Succeeded,
    /// Due, now or later.
    Pending,
    /// Every try of the schedule failed, or the receiver asked to stop.
    Failed,
    /// Never tried, because its endpoint was disabled when it was published.
    Withheld,
    /// Its receiver polls, and may read it.
    Offered,
}

/// An attempt in the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptView {
    pub id: DeliveryAttemptId,
    pub endpoint: EndpointId,
    pub message: MessageId,
    pub status: AttemptStatus,
    /// A person asked for it; otherwise it was made by the schedule.
    pub is_asked: bool,
    pub answer: ReceiverAnswer,
}

impl RecordOutcomes {
    /// Returns how many of them changed something.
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
        // A person has asked for one more attempt while this one ran, and gets it in any case.
        let is_overtaken = delivery.asked_from.is_some() && outcome.asked != Some(delivery.asked);
        let is_the_asked_one = delivery.asked_from.is_some() && !is_overtaken;
        // An earlier leader may have tried at the same time. A success counts in any case; a failure was already
        // recorded.
        let is_known = delivery.tries != outcome.tries_before && !is_the_asked_one;
        if is_known && (is_overtaken || outcome.verdict != Verdict::Succeeded) {
            return Ok(false);
        }
        // An attempt beside the schedule neither advances nor ends it.
        let is_extra = delivery.resends.scheduled.is_some() && (outcome.asked.is_some() || !is_overtaken);
        delivery.resends.woken_at.take_if(|_| !is_extra);
        let outcome = match outcome.verdict {
            Verdict::Exhausted if is_extra => {
                &DeliveryOutcome { verdict: Verdict::Retry { after_us: 0 }, ..outcome.clone() }
            }
            _ => outcome,
        };
        // Nothing else follows from one more attempt that failed.
        let settled = delivery.settled_before().filter(|_| outcome.verdict != Verdict::Succeeded);
        let id = self.keep_attempt(tx, endpoint, outcome, settled.is_some())?;
        delivery.tries = delivery.tries.saturating_add(1);
        delivery.resends.tries = delivery.resends.tries.saturating_add(is_extra.into());
        if is_overtaken {
            self.keep_for_asked(tx, outcome.verdict, settled, &mut delivery)?;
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
            self.tell_of_queue(tx, endpoint, subscriber, outcome)?;
        }
        if settled.is_some() && outcome.verdict != Verdict::Gone {
            return Ok(true);
        }
        if subscriber.row.spec.is_of_inbox() && !format4::never_wakes(tx)? {
            match outcome.verdict {
                Verdict::Succeeded => tx.wake_after_success(endpoint, due, self.stamp(outcome))?,
                Verdict::Retry { .. } if !is_extra => tx.note_failure(endpoint)?,
                _ => {}
            }
        }
        let verdict = format1::verdict_on_endpoint(tx.rows, outcome.verdict)?;
        let failing = self.keep_failing(tx, endpoint, verdict)?;
        // There are no messages about operational endpoints themselves, and only people enable and disable them.
        if outcome.app != AppId::OPERATIONAL {
            self.draw_conclusions(tx, subscriber, outcome, verdict, id, failing)?;
        }
        Ok(true)
    }

    /// For messages about an outcome.
    fn stamp(&self, outcome: &DeliveryOutcome) -> Stamp {
        Stamp { nonce: outcome.nonce, wall_ms: self.wall_ms, trace: None }
    }

    /// Notes what follows from an attempt, for the time after the one that a person has asked for meanwhile.
    fn keep_for_asked(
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

    /// When a delivery is due again: after this pause, but not before the time that its schedule has set.
    fn retry(&self, tx: &WebhookTx<'_>, after_us: u64, scheduled: Option<Due>) -> Due {
        let next = Due { at: tx.now.plus_us(after_us.max(1)), wall_ms: self.wall_ms.saturating_add(after_us / 1_000) };
        scheduled.filter(|scheduled| scheduled.at >= next.at).unwrap_or(next)
    }

    /// Ends a delivery whose attempt was made, or makes it due again. `settled`: what had become of it before.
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
            // The endpoint is disabled now. When it is enabled again, its queue goes on where it was.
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

    /// Lists a failed probe, unless this is a repeated report.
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

    /// Records since when the endpoint has been failing, including this outcome. Only a message that is given up counts
    /// as a failure; a failed try that will be repeated doesn't. An old failure is forgotten if much time has passed
    /// since.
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

    /// Tells operational endpoints that messages wait behind one that was given up.
    fn tell_of_queue(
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

    /// Disables the endpoint if its receiver asked to stop or if it has failed for too long. Publishes messages about
    /// that, and about deliveries that were given up.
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
        // An inbox is never disabled, because its events would be withheld.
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

/// What operational endpoints are told about an attempt.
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

/// After this many failures, the owner of the cluster is told that a delivery fails.
const FAILING_AFTER: u16 = 4;
/// An inbox retries sooner. So many failures take four minutes, which is longer than a restart of its upstream.
const INBOX_FAILING_AFTER: u16 = 10;

/// The rows that an outcome changes, also in a queue, and the rows of a notice to the largest number of operational
/// endpoints.
const ROWS: usize = 10;
pub(crate) const NOTICE_ROWS: usize = 6 + 3 * OPERATIONAL_ENDPOINTS_MAX as usize;

impl DeliveryOutcome {
    /// About how many rows it changes at most.
    pub fn rows_estimate(&self) -> usize {
        let is_told =
            self.notice(FAILING_AFTER).or(self.notice(INBOX_FAILING_AFTER)).is_some() || self.verdict == Verdict::Gone;
        if is_told { ROWS + NOTICE_ROWS } else { ROWS }
    }

    /// What operational endpoints are told about the attempt.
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

    /// An upper bound of the encoded size, without tags and lengths.
    pub(crate) fn bytes(&self) -> usize {
        self.answer.body.len() + self.answer.url.len()
    }
}
