//! Queues the delivery outcomes that wait to be written to the log, and batches them into *reports*. A shard has one
//! report in flight at a time, and outcomes that arrive meanwhile go into the next. Reports are filled round-robin by
//! application, and no application may fill the queue, so large responses to one don't delay the others.
//!
//! A log entry costs as much as several deliveries. So outcomes that aren't urgent are held briefly, to be batched.

use onceward_core::{
    command::BATCH_ROWS_MAX,
    fair::{FairBudget, FairQueue},
    webhooks::{AppId, DeliveryOutcome, DeliveryVerdict, bounds::OUTCOMES_MAX},
};
use tokio::time::Instant;

use crate::{
    attempt::{OutcomeUrgency, StartedDelivery},
    bounds::{OUTCOME_BYTES_MAX, REPORT_EVERY, UNRECORDED_BYTES_MAX, UNRECORDED_MAX},
};

/// The approximate size of an outcome without its response body and URL.
const OUTCOME_BYTES: usize = 128;
/// The minimum size that is counted for an outcome, so that the byte limit also keeps their number within
/// [`UNRECORDED_MAX`].
const WEIGHT_MIN: usize = UNRECORDED_BYTES_MAX / UNRECORDED_MAX;

#[derive(Debug)]
pub(crate) struct PendingOutcomes {
    waiting: FairQueue<AppId, (StartedDelivery, DeliveryOutcome)>,
    shares: FairBudget<AppId>,
    /// The deliveries whose outcomes are in the report that is in flight.
    reported: Vec<ReportedDelivery>,
    /// The earliest start of the next report. `None` means at once, because an outcome is urgent or the last report was
    /// full.
    batch_until: Option<Instant>,
}

impl Default for PendingOutcomes {
    fn default() -> PendingOutcomes {
        PendingOutcomes {
            waiting: FairQueue::default(),
            shares: FairBudget::new(UNRECORDED_BYTES_MAX),
            reported: Vec::new(),
            batch_until: None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ReportedDelivery {
    pub delivery: StartedDelivery,
    /// Whether the delivery will be retried.
    pub will_retry: bool,
}

impl PendingOutcomes {
    pub(crate) fn push(&mut self, delivery: StartedDelivery, outcome: DeliveryOutcome, urgency: OutcomeUrgency) {
        if urgency == OutcomeUrgency::Now {
            self.batch_until = None;
        }
        self.shares.take(outcome.app, fair_share_weight(&outcome));
        self.waiting.push(outcome.app, (delivery, outcome));
    }

    /// Returns whether outcomes are waiting and no report is in flight.
    fn can_start_report(&self) -> bool {
        self.reported.is_empty() && !self.waiting.is_empty()
    }

    /// Returns when the next report is due, if only the batching delay holds it back.
    pub(crate) fn next_report_at(&self) -> Option<Instant> {
        self.batch_until.filter(|_| self.can_start_report())
    }

    /// Takes the next batch of outcomes and marks it as in flight. Returns `None` if one is already in flight, or if
    /// nothing is due yet.
    pub(crate) fn next_report(&mut self, now: Instant) -> Option<Vec<DeliveryOutcome>> {
        if !self.can_start_report() || self.batch_until.is_some_and(|until| now < until) {
            return None;
        }
        let (mut outcomes, mut bytes, mut rows) = (Vec::new(), 0, 0);
        while outcomes.len() < OUTCOMES_MAX {
            let next = self.waiting.pop_if(|_, (_, next)| {
                let fits =
                    bytes + outcome_bytes(next) <= OUTCOME_BYTES_MAX && rows + next.rows_estimate() <= BATCH_ROWS_MAX;
                fits || outcomes.is_empty()
            });
            let Some((delivery, outcome)) = next else { break };
            self.shares.release(outcome.app, fair_share_weight(&outcome));
            (bytes, rows) = (bytes + outcome_bytes(&outcome), rows + outcome.rows_estimate());
            self.reported.push(ReportedDelivery {
                delivery,
                will_retry: matches!(
                    outcome.verdict,
                    DeliveryVerdict::Retry { .. } | DeliveryVerdict::Postponed { .. }
                ),
            });
            outcomes.push(outcome);
        }
        self.batch_until = self.waiting.is_empty().then(|| now + REPORT_EVERY);
        Some(outcomes)
    }

    /// Ends the report in flight, and returns its deliveries.
    pub(crate) fn end_report(&mut self) -> Vec<ReportedDelivery> {
        std::mem::take(&mut self.reported)
    }

    /// Forgets the outcomes that aren't in a report yet, and returns their deliveries.
    pub(crate) fn discard_waiting(&mut self) -> Vec<StartedDelivery> {
        let PendingOutcomes { mut waiting, reported, .. } = std::mem::take(self);
        self.reported = reported;
        std::iter::from_fn(|| waiting.pop()).map(|(delivery, _)| delivery).collect()
    }

    /// Returns whether this application may queue another outcome. If not, at least one of its outcomes is waiting to
    /// be recorded.
    pub(crate) fn has_capacity_for(&self, app: AppId) -> bool {
        self.shares.may_take(app, WEIGHT_MIN)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.reported.is_empty()
    }
}

fn outcome_bytes(outcome: &DeliveryOutcome) -> usize {
    OUTCOME_BYTES + outcome.response.body.len() + outcome.response.url.len()
}

fn fair_share_weight(outcome: &DeliveryOutcome) -> usize {
    outcome_bytes(outcome).max(WEIGHT_MIN)
}

#[cfg(test)]
mod tests {
    use onceward_core::{
        time::ShardTime,
        webhooks::{DueIndexEntry, EndpointId, EndpointKey, MessageId, ReceiverResponse},
    };

    use super::*;
    use crate::permits::EndpointHealth;

    fn outcome(number: u64, body_bytes: usize) -> (StartedDelivery, DeliveryOutcome) {
        outcome_of(AppId::OPERATIONAL, number, body_bytes)
    }

    fn outcome_of(app: AppId, number: u64, body_bytes: usize) -> (StartedDelivery, DeliveryOutcome) {
        let endpoint = EndpointId::parse(&format!("ep_{:027}", 1)).unwrap();
        let message = MessageId::parse(&format!("msg_{number:027}")).unwrap();
        let body = "a".repeat(body_bytes);
        let answer = ReceiverResponse {
            status_code: 200,
            body,
            truncated: false,
            duration_ms: 1,
            started_wall_ms: 1,
            url: String::new(),
            retry_after_ms: None,
        };
        let (endpoint_key, item) = (EndpointKey { app, endpoint }, DueIndexEntry { at: ShardTime(number), message });
        let (health, began) = (EndpointHealth::Healthy, Instant::now());
        let delivery = StartedDelivery { endpoint: endpoint_key, item, payload_bytes: 9, health, began };
        let verdict = DeliveryVerdict::Succeeded;
        (
            delivery,
            DeliveryOutcome {
                app,
                endpoint,
                message,
                tries_before: 0,
                resends_requested: None,
                nonce: [0; 6],
                response: answer,
                verdict,
            },
        )
    }

    fn with_outcomes(count: u64, body_bytes: usize) -> PendingOutcomes {
        let mut unrecorded = PendingOutcomes::default();
        (0..count)
            .map(|number| outcome(number, body_bytes))
            .for_each(|(delivery, made)| unrecorded.push(delivery, made, OutcomeUrgency::Now));
        unrecorded
    }

    #[test]
    fn outcomes_that_arrive_while_a_report_is_in_flight_go_into_the_next() {
        let mut unrecorded = with_outcomes(3, 0);
        assert_eq!(unrecorded.next_report(Instant::now()).map(|report| report.len()), Some(3));
        let (delivery, made) = outcome(9, 0);
        unrecorded.push(delivery, made, OutcomeUrgency::Now);
        assert!(unrecorded.next_report(Instant::now()).is_none());
        assert_eq!(unrecorded.end_report().len(), 3);
        assert_eq!(unrecorded.next_report(Instant::now()).map(|report| report.len()), Some(1));
        assert!(!unrecorded.is_empty());
        unrecorded.end_report();
        assert!(unrecorded.is_empty() && unrecorded.next_report(Instant::now()).is_none());
    }

    #[test]
    fn successes_are_batched_after_a_report_unless_an_outcome_is_urgent() {
        let now = Instant::now();
        let behind_a_report = |verdict, is_ordered| {
            let mut unrecorded = with_outcomes(1, 0);
            unrecorded.next_report(now).unwrap();
            let (delivery, made) = outcome(9, 0);
            unrecorded.push(delivery, made, OutcomeUrgency::of(verdict, is_ordered));
            assert_eq!(unrecorded.next_report_at(), None, "no timer while a report is under way");
            unrecorded.end_report();
            unrecorded
        };
        let mut success = behind_a_report(DeliveryVerdict::Succeeded, false);
        assert_eq!((success.next_report(now), success.next_report_at()), (None, Some(now + REPORT_EVERY)));
        assert!(success.next_report(now + REPORT_EVERY).is_some());
        assert!(behind_a_report(DeliveryVerdict::Succeeded, true).next_report(now).is_some());
        assert!(behind_a_report(DeliveryVerdict::Gone, false).next_report(now).is_some());
        let mut many = with_outcomes(OUTCOMES_MAX as u64 + 1, 0);
        many.next_report(now).unwrap();
        many.end_report();
        assert!(many.next_report(now).is_some(), "what didn't fit follows at once");
    }

    #[test]
    fn reports_and_the_outcome_queue_are_bounded_in_count_and_bytes() {
        let mut many = with_outcomes(OUTCOMES_MAX as u64 + 1, 0);
        assert_eq!(many.next_report(Instant::now()).map(|report| report.len()), Some(OUTCOMES_MAX));
        let mut large = with_outcomes(100, 16 << 10);
        let report = large.next_report(Instant::now()).unwrap();
        let bytes: usize = report.iter().map(outcome_bytes).sum();
        assert!(bytes <= OUTCOME_BYTES_MAX && report.len() >= 30, "{}", report.len());
        let given_up = |(delivery, made)| (delivery, DeliveryOutcome { verdict: DeliveryVerdict::Exhausted, ..made });
        let mut given_up_all = PendingOutcomes::default();
        (0..256)
            .map(|number| given_up(outcome(number, 0)))
            .for_each(|(delivery, made)| given_up_all.push(delivery, made, OutcomeUrgency::Now));
        let rows: usize =
            given_up_all.next_report(Instant::now()).unwrap().iter().map(DeliveryOutcome::rows_estimate).sum();
        assert!(rows <= BATCH_ROWS_MAX && rows > BATCH_ROWS_MAX / 2, "{rows}: each tells all operational endpoints");
    }

    #[test]
    fn app_with_large_responses_gets_half_the_queue_and_does_not_delay_others() {
        let count = UNRECORDED_BYTES_MAX / 2 / (16 << 10);
        let mut unrecorded = with_outcomes(count as u64, 16 << 10);
        assert!(!unrecorded.has_capacity_for(AppId::OPERATIONAL));
        let other = AppId::parse(&format!("app_{:027}", 1)).unwrap();
        assert!(unrecorded.has_capacity_for(other));
        let (delivery, made) = outcome_of(other, 1, 0);
        unrecorded.push(delivery, made, OutcomeUrgency::Now);
        assert!(unrecorded.next_report(Instant::now()).unwrap().iter().any(|outcome| outcome.app == other));
        assert!(with_outcomes(UNRECORDED_MAX as u64 / 2 - 1, 0).has_capacity_for(AppId::OPERATIONAL));
        assert!(!with_outcomes(UNRECORDED_MAX as u64 / 2, 0).has_capacity_for(AppId::OPERATIONAL));
        assert_eq!(unrecorded.discard_waiting().len(), count - unrecorded.end_report().len() + 1);
        assert!(unrecorded.has_capacity_for(AppId::OPERATIONAL) && unrecorded.is_empty());
    }
}
