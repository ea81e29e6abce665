//! Writes a batch of delivery outcomes (a report) to the log, and retries until it is known to be applied or the Raft
//! term ends.

use std::{sync::Arc, time::Duration};

use onceward_core::webhooks::{DeliveryOutcome, RecordOutcomes};
use ractor::ActorRef;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{
    attempt::DispatchContext,
    bounds::{RECORD_BACKOFF_MAX, RECORD_BACKOFF_MIN, RECORD_TIMEOUT},
    dispatcher::DispatcherEvent,
    feed::{RecordResult, ShardFeed},
};

/// The task that writes one batch of outcomes. It notifies the dispatcher of the result on drop, so also after a panic.
pub(crate) struct ReportWriter {
    actor: ActorRef<DispatcherEvent>,
    applied: bool,
}

impl ReportWriter {
    pub(crate) fn new(actor: ActorRef<DispatcherEvent>) -> ReportWriter {
        ReportWriter { actor, applied: false }
    }

    pub(crate) async fn run(
        mut self,
        node: Arc<DispatchContext>,
        feed: Arc<dyn ShardFeed>,
        term: u64,
        terms: watch::Receiver<Option<u64>>,
        outcomes: Vec<DeliveryOutcome>,
    ) {
        let count = outcomes.len() as u64;
        let report = RecordOutcomes {
            outcomes,
            disable_after_us: micros(node.config.disable_after),
            retention_us: micros(node.config.retention),
            wall_ms: node.clock.wall_ms(),
        };
        let mut backoff = RECORD_BACKOFF_MIN;
        while *terms.borrow() == Some(term) {
            match feed.record_outcomes(report.clone(), Instant::now() + RECORD_TIMEOUT).await {
                RecordResult::Applied => {
                    node.stats.reports.add(1);
                    node.stats.outcomes_recorded.add(count);
                    self.applied = true;
                    return;
                }
                // Retrying is safe, because outcomes that are already recorded are ignored.
                RecordResult::NotApplied | RecordResult::Unknown => sleep(backoff).await,
            }
            backoff = (backoff * 2).min(RECORD_BACKOFF_MAX);
        }
    }
}

impl Drop for ReportWriter {
    fn drop(&mut self) {
        let _ = self.actor.cast(DispatcherEvent::Recorded { applied: self.applied });
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
