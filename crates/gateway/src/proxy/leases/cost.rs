//! Tracks the progress of an upstream call, and computes from it what the call costs under each of its limits.

use std::borrow::Borrow;

use axum::http::{HeaderMap, HeaderName, StatusCode};
use onceward_core::{
    gates::{CostSource, LimitSpec},
    limits::{CheckItem, LeaseAction, LeaseItem, bounds::BURST_MAX},
};
use onceward_http::{REPLAYED, metrics::Metrics};
use parking_lot::{Mutex, MutexGuard};

use crate::proxy::usage::{
    FieldFinder,
    reader::{ReportedCost, UsageReader},
};

const COST: HeaderName = HeaderName::from_static("onceward-cost");

pub struct CostTracker {
    /// The checks whose counter has a lease, each with its limit.
    lines: Vec<(CheckItem, LimitSpec)>,
    progress: Mutex<CallProgress>,
}

#[derive(Default)]
pub struct CallProgress {
    /// Whether the upstream may have received the request.
    pub is_sent: bool,
    /// Whether the gate has refused the request while its body was forwarded, and kept the end of it back.
    pub is_refused: bool,
    /// Whether the request's body broke off before a response came.
    pub is_request_broken: bool,
    /// Whether the response was read to its end.
    pub is_complete: bool,
    /// Whether the client disconnected and the gate did not read the rest of the response.
    pub is_cut_off: bool,
    status: Option<StatusCode>,
    /// Whether the upstream has replayed the response to an earlier request.
    is_replay: bool,
    header: ReportedCost,
    pub body: UsageReader,
    /// The fields of a request whose body is streamed.
    pub request: Option<FieldFinder>,
}

impl CostTracker {
    pub fn new(items: &[CheckItem], limits: &[impl Borrow<LimitSpec>]) -> CostTracker {
        let is_leased = |item: &CheckItem| {
            items.iter().any(|other| other.options.lease_us.is_some() && other.shares_counter_with(item))
        };
        let lines =
            items.iter().zip(limits.iter().map(Borrow::<LimitSpec>::borrow)).filter(|(item, _)| is_leased(item));
        CostTracker {
            lines: lines.map(|(item, limit)| (item.clone(), limit.clone())).collect(),
            progress: Mutex::default(),
        }
    }

    pub fn progress(&self) -> MutexGuard<'_, CallProgress> {
        self.progress.lock()
    }

    pub fn reads_body(&self) -> bool {
        self.lines.iter().any(|(_, limit)| limit.options.reads_usage_from_body())
    }

    /// Returns one item for each leased counter. `action` gets the call's cost so far, and whether the lease has a
    /// separate cost for its expiry.
    fn lease_items(
        &self,
        record_outcome: impl Fn(&'static str),
        action: impl Fn(u64, bool) -> LeaseAction,
    ) -> Vec<LeaseItem> {
        let progress = self.progress();
        let is_first = |at: usize, item| !self.lines[..at].iter().any(|(other, _)| other.shares_counter_with(item));
        let lease = |(first, _): &(CheckItem, LimitSpec)| {
            let lines = || self.lines.iter().filter(|(item, _)| item.shares_counter_with(first));
            let cost: u64 = lines().map(|(item, limit)| progress.cost(item.cost, limit, &record_outcome)).sum();
            let action = action(cost.min(BURST_MAX), lines().any(|(item, _)| item.options.expiry_cost.is_some()));
            LeaseItem { policy: first.policy.clone(), key: first.key.clone(), action }
        };
        self.lines.iter().enumerate().filter(|(at, (item, _))| is_first(*at, item)).map(|(_, it)| lease(it)).collect()
    }

    /// Returns the items that renew the leases. Where a lease has a cost for its expiry, that is set to the cost so
    /// far, which is charged if the node dies.
    pub fn renewal_items(&self, lease_us: u64) -> Vec<LeaseItem> {
        self.lease_items(drop, |expiry_cost, is_priced| match is_priced {
            true => LeaseAction::Reprice { lease_us, expiry_cost },
            false => LeaseAction::Extend { lease_us },
        })
    }

    pub fn settlement_items(&self, metrics: &Metrics) -> Vec<LeaseItem> {
        self.lease_items(
            |outcome| metrics.record_gate_cost(outcome),
            |cost, _| LeaseAction::Settle { cost: Some(cost) },
        )
    }
}

impl CallProgress {
    pub fn record_head(&mut self, status: StatusCode, headers: &HeaderMap) {
        let mut costs = headers.get_all(COST).iter();
        self.status = Some(status);
        self.is_replay = headers.get(REPLAYED).is_some_and(|value| value == "true");
        self.header = match (costs.next(), costs.next()) {
            (None, _) => ReportedCost::Missing,
            (Some(cost), None) => ReportedCost::parse(cost.as_bytes()),
            (Some(_), Some(_)) => ReportedCost::Invalid,
        };
    }

    fn cost(&self, estimate: u64, limit: &LimitSpec, record_outcome: impl Fn(&'static str)) -> u64 {
        let options = &limit.options;
        // A call without a status is charged. Otherwise a client could guess passwords for free by disconnecting early.
        let is_free = |status: StatusCode| !options.counts.is_empty() && !options.counts.contains(&status.as_u16());
        if !self.is_sent || self.is_refused || self.is_replay || self.status.is_some_and(is_free) {
            return 0;
        }
        // A status that `counts` lists is charged even if it says that the call has failed.
        let failure = self.status.filter(|status| status.as_u16() >= 300 && options.counts.is_empty());
        let (reading, text, is_final) = match options.settle {
            // The upstream doesn't know the caller, has refused the request by a limit, or has failed.
            None if failure.is_some_and(|status| matches!(status.as_u16(), 401 | 429 | 500..)) => return 0,
            None => return estimate,
            Some(_) if self.is_request_broken => return 0,
            Some(CostSource::Header) => (self.header, 0, self.status.is_some()),
            // The text of an error response is not model output, and may echo the prompt, so it isn't counted.
            Some(source) if self.status.is_some_and(|status| !status.is_success()) => {
                (self.body.total_cost(source), 0, self.is_complete)
            }
            Some(source) => (self.body.total_cost(source), self.body.unreported_tokens(), self.is_complete),
        };
        // A streamed request may have reserved `max` or `cost`, only because its own estimate came late.
        let estimate = match (&self.request, options.estimate_from_body()) {
            (Some(request), Some(rule)) if estimate == rule.max || estimate == limit.cost => {
                rule.in_fields(&request.found).unwrap_or(limit.cost)
            }
            _ => estimate,
        };
        // Prompt and reasoning tokens appear only in the reported usage. So a call that was cut off costs at least its
        // estimate, or a client could avoid them by disconnecting.
        let least = if self.is_cut_off { estimate } else { limit.cost.min(estimate) };
        let (cost, outcome) = match (reading, is_final) {
            (ReportedCost::Cost(cost), true) if text == 0 || self.body.has_last_event() => (cost, "reported"),
            (ReportedCost::Missing | ReportedCost::Invalid, _) if failure.is_some() => return 0,
            (ReportedCost::Cost(cost), _) => (least.max(cost + text), "interrupted"),
            (ReportedCost::Missing, true) => (least.max(text), "missing"),
            (ReportedCost::Invalid, true) => (least.max(text), "invalid"),
            (_, false) => (least.max(text), "interrupted"),
        };
        record_outcome(outcome);
        cost
    }
}
