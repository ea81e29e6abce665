//! Histories of what clients, receivers and observers saw in a test run, and a checker for each of the product's
//! guarantees.
//!
//! The checkers are pure functions from a history to verdicts. The history may come from HTTP or from a simulation.
//! They know nothing about the product except its contract.
//!
//! Two rules hold for every checker. It never rejects a correct history: if something is not certain, such as whether a
//! call without an answer took effect, it assumes what fits the history best. And it counts what it could not judge
//! instead of accepting it.

pub mod bounds;
pub mod history;
pub mod verdict;

mod atomic_publish;
mod coverage;
mod delivered;
mod durable;
mod endpoints;
mod inbound_events;
mod limits;
mod linearizability;
mod messages;
mod meters;
mod owner;
mod reads;
mod record_model;
mod recovery;
mod refusals;
mod replicas;
mod restores;
mod sequences;
mod tenant_isolation;
mod time;

pub use coverage::coverage_gaps;
use history::History;
pub use inbound_events::unforwarded_events;
pub use limits::SHARES_USED_UP;
pub use meters::{periods_seen, unnotified_periods, unnotified_thresholds};
pub use restores::surviving_history;
use verdict::{Checker, Verdict};

/// Checks a history against every guarantee, and returns the verdicts in the order of the guarantees.
pub fn check_history(history: &History) -> Vec<Verdict> {
    let surviving = surviving_history(history);
    let judge = |checker: Box<dyn Checker>| {
        let mut verdict = checker.check(&surviving);
        if !history.restores.is_empty() {
            checker.check_across_restores(history, &mut verdict);
        }
        verdict
    };
    all().into_iter().map(judge).collect()
}

/// Returns one checker for each guarantee, in the order of the guarantees.
pub fn all() -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(limits::RateLimitChecker),
        Box::new(owner::SingleOwnerChecker),
        Box::new(durable::DurabilityChecker),
        Box::new(atomic_publish::AtomicPublishChecker),
        Box::new(delivered::DeliveryChecker),
        Box::new(sequences::SequenceChecker),
        Box::new(reads::LinearizableReadsChecker),
        Box::new(replicas::ReplicaChecker),
        Box::new(refusals::RefusalChecker),
        Box::new(recovery::RecoveryChecker),
        Box::new(tenant_isolation::TenantIsolationChecker),
        Box::new(meters::PlanChecker),
        Box::new(meters::QuotaChecker),
        Box::new(meters::ReservationChecker),
        Box::new(meters::SlotChecker),
        Box::new(inbound_events::InboundEventChecker),
        Box::new(meters::PeriodChecker),
    ]
}
