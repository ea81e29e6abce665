//! What is known about a call, and what it therefore costs under each of its limits.

use std::borrow::Borrow;

use axum::http::{HeaderMap, HeaderName, StatusCode};
use onceward_core::{
    gates::{CostSource, LimitSpec},
    limits::{CheckItem, LeaseAction, LeaseItem, bounds::BURST_MAX},
};
use onceward_http::metrics::Metrics;
use parking_lot::{Mutex, MutexGuard};

use crate::proxy::usage::reader::{Reading, UsageReader};

const COST: HeaderName = HeaderName::from_static("onceward-cost");

pub struct Report {
    /// These are the items whose policy and key have a lease.
    lines: Vec<(CheckItem, LimitSpec)>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
pub struct Seen {
    /// The API may have got the request.
    pub is_sent: bool,
    /// The answer was read to its end.
    pub is_whole: bool,
    /// The client has left, and the gate has not read on to the end.
    pub is_cut_off: bool,
    status: Option<StatusCode>,
    header: Reading,
    pub body: UsageReader,
}

impl Report {
    pub fn new(items: &[CheckItem], limits: &[impl Borrow<LimitSpec>]) -> Report {
        let is_leased = |item: &CheckItem| {
            items.iter().any(|other| other.options.lease_us.is_some() && other.is_on_counter_of(item))
        };
        let lines =
            items.iter().zip(limits.iter().map(Borrow::<LimitSpec>::borrow)).filter(|(item, _)| is_leased(item));
        Report { lines: lines.map(|(item, limit)| (item.clone(), limit.clone())).collect(), seen: Mutex::default() }
    }

    pub fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }

    pub fn reads_body(&self) -> bool {
        self.lines.iter().any(|(_, limit)| limit.options.reads_usage())
    }

    /// Returns each lease once. Its action depends on what the call costs if it ends now, and on whether the lease has
    /// named a cost for its expiry.
    fn leases(&self, note: impl Fn(&'static str), action: impl Fn(u64, bool) -> LeaseAction) -> Vec<LeaseItem> {
        let seen = self.seen();
        let is_first = |at: usize, item| !self.lines[..at].iter().any(|(other, _)| other.is_on_counter_of(item));
        let lease = |(first, _): &(CheckItem, LimitSpec)| {
            let lines = || self.lines.iter().filter(|(item, _)| item.is_on_counter_of(first));
            let cost: u64 = lines().map(|(item, limit)| seen.cost(item.cost, limit, &note)).sum();
            let action = action(cost.min(BURST_MAX), lines().any(|(item, _)| item.options.expiry_cost.is_some()));
            LeaseItem { policy: first.policy.clone(), key: first.key.clone(), action }
        };
        self.lines.iter().enumerate().filter(|(at, (item, _))| is_first(*at, item)).map(|(_, it)| lease(it)).collect()
    }

    /// If the node dies, the call costs what it has come to at its last renewal.
    pub fn renewal(&self, lease_us: u64) -> Vec<LeaseItem> {
        self.leases(drop, |expiry_cost, is_priced| match is_priced {
            true => LeaseAction::Reprice { lease_us, expiry_cost },
            false => LeaseAction::Extend { lease_us },
        })
    }

    pub fn settlement(&self, metrics: &Metrics) -> Vec<LeaseItem> {
        self.leases(|outcome| metrics.read_gate_cost(outcome), |cost, _| LeaseAction::Settle { cost: Some(cost) })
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

    fn cost(&self, estimate: u64, limit: &LimitSpec, note: impl Fn(&'static str)) -> u64 {
        let options = &limit.options;
        // Without a status, the call counts. Otherwise a guess would be free for whoever hangs up.
        let is_free = |status: StatusCode| !options.counts.is_empty() && !options.counts.contains(&status.as_u16());
        if !self.is_sent || self.status.is_some_and(is_free) {
            return 0;
        }
        let (reading, text, is_final) = match options.settle {
            None => return estimate,
            Some(CostSource::Header) => (self.header, 0, self.status.is_some()),
            // The text of an error is no output, and may repeat the prompt.
            Some(source) if self.status.is_some_and(|status| !status.is_success()) => {
                (self.body.total(source), 0, self.is_whole)
            }
            Some(source) => (self.body.total(source), self.body.unreported(), self.is_whole),
        };
        // A prompt and a model's reasoning show only in the usage, which a client must not be able to avoid.
        let least = if self.is_cut_off { estimate } else { limit.cost.min(estimate) };
        let (cost, outcome) = match (reading, is_final) {
            (Reading::Cost(cost), true) if text == 0 || self.body.has_last_event() => (cost, "reported"),
            (Reading::Cost(cost), _) => (least.max(cost + text), "interrupted"),
            (Reading::Missing, true) => (least.max(text), "missing"),
            (Reading::Invalid, true) => (least.max(text), "invalid"),
            (_, false) => (least.max(text), "interrupted"),
        };
        note(outcome);
        cost
    }
}
