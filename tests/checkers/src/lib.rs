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

mod delivered;
mod durable;
mod endpoints;
mod exercised;
mod limits;
mod linear;
mod messages;
mod meters;
mod neighbours;
mod owner;
mod reads;
mod received;
mod record;
mod recovery;
mod refusals;
mod replicas;
mod sequences;
mod surviving;
mod time;
mod together;

pub use exercised::exercised;
use history::History;
pub use limits::SHARES_USED_UP;
pub use meters::{periods_seen, untold_periods, untold_thresholds};
pub use received::not_handed_over;
pub use surviving::surviving;
use verdict::{Checker, Verdict};

/// Checks a history against every guarantee, and returns the verdicts in the order of the guarantees.
pub fn judge(history: &History) -> Vec<Verdict> {
    let surviving = surviving(history);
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
        Box::new(limits::Limits),
        Box::new(owner::Owner),
        Box::new(durable::Durable),
        Box::new(together::Together),
        Box::new(delivered::Delivered),
        Box::new(sequences::Sequences),
        Box::new(reads::Reads),
        Box::new(replicas::Replicas),
        Box::new(refusals::Refusals),
        Box::new(recovery::Recoveries),
        Box::new(neighbours::Neighbours),
        Box::new(meters::Plans),
        Box::new(meters::Quotas),
        Box::new(meters::Reservations),
        Box::new(meters::Slots),
        Box::new(received::Received),
        Box::new(meters::Periods),
    ]
}
