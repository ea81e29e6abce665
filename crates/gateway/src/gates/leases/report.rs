//! What is known about a call, and what it therefore costs under each of its limits.

use std::sync::{Mutex, MutexGuard, PoisonError};

use axum::http::{HeaderMap, HeaderName, StatusCode};
use onceward_core::{
    gates::{CostSource, LimitOptions, LimitSpec},
    limits::{CheckItem, LeaseAction, LeaseItem, bounds::BURST_MAX},
};
use onceward_http::metrics::Metrics;

use crate::gates::usage::reader::{Reading, UsageReader};

const COST: HeaderName = HeaderName::from_static("onceward-cost");

pub struct Report {
    /// These are the items whose policy and key have a lease.
    lines: Vec<(CheckItem, LimitOptions)>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
pub struct Seen {
    /// The API may have got the request.
    pub is_sent: bool,
    /// The answer was read to its end.
    pub is_whole: bool,
    status: Option<StatusCode>,
    header: Reading,
    pub body: UsageReader,
}

impl Report {
    pub fn new(items: &[CheckItem], limits: &[LimitSpec]) -> Report {
        let is_leased = |item: &CheckItem| {
            items.iter().any(|other| other.options.lease_us.is_some() && other.is_on_counter_of(item))
        };
        let lines = items.iter().zip(limits).filter(|(item, _)| is_leased(item));
        Report {
            lines: lines.map(|(item, limit)| (item.clone(), limit.options.clone())).collect(),
            seen: Mutex::default(),
        }
    }

    pub fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn reads_body(&self) -> bool {
        self.lines.iter().any(|(_, options)| options.reads_usage())
    }

    /// Returns each lease once, with this action.
    pub fn leases(&self, action: LeaseAction) -> Vec<LeaseItem> {
        let is_first = |at: usize, item| !self.lines[..at].iter().any(|(other, _)| other.is_on_counter_of(item));
        let firsts = self.lines.iter().enumerate().filter(|(at, (item, _))| is_first(*at, item));
        firsts.map(|(_, (item, _))| LeaseItem { policy: item.policy.clone(), key: item.key.clone(), action }).collect()
    }

    pub fn settlement(&self, metrics: &Metrics) -> Vec<LeaseItem> {
        let (seen, mut leases) = (self.seen(), self.leases(LeaseAction::Settle { cost: None }));
        for lease in &mut leases {
            let lines = self.lines.iter().filter(|(item, _)| item.policy == lease.policy && item.key == lease.key);
            let cost: u64 = lines.map(|(item, options)| seen.cost(item.cost, options, metrics)).sum();
            lease.action = LeaseAction::Settle { cost: Some(cost.min(BURST_MAX)) };
        }
        leases
    }
}

impl Seen {
    pub fn note_head(&mut self, status: StatusCode, headers: &HeaderMap) {
        let mut costs = headers.get_all(COST).iter();
        self.status = Some(status);
        self.header = match (costs.next(), costs.next()) {
            (None, _) => Reading::Missing,
            (Some(cost), None) => Reading::of(cost.as_bytes()),
            (Some(_), Some(_)) => Reading::Invalid,
        };
    }

    fn cost(&self, estimate: u64, options: &LimitOptions, metrics: &Metrics) -> u64 {
        // Without a status, the call counts. Otherwise a guess would be free for whoever hangs up.
        let is_free = |status: StatusCode| !options.counts.is_empty() && !options.counts.contains(&status.as_u16());
        if !self.is_sent || self.status.is_some_and(is_free) {
            return 0;
        }
        let (reading, is_final) = match options.settle {
            None => return estimate,
            Some(CostSource::Header) => (self.header, self.status.is_some()),
            Some(source) => (self.body.total(source), self.is_whole),
        };
        let (cost, outcome) = match (reading, is_final) {
            (Reading::Cost(cost), true) => (cost, "reported"),
            (Reading::Missing, true) => (estimate, "missing"),
            (Reading::Invalid, true) => (estimate, "invalid"),
            (Reading::Cost(cost), false) => (cost.max(estimate), "interrupted"),
            (_, false) => (estimate, "interrupted"),
        };
        metrics.read_gate_cost(outcome);
        cost
    }
}
