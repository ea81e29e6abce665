//! A time series of a node's activity in the last ten minutes, for the charts of deliveries and nodes.
//!
//! The node's counters only grow. A task samples them every second, and records the increase.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use onceward_services::{Services, now_ms};
use onceward_tasks::abort_on_panic;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Console;

pub const SLOT_S: u64 = 5;
/// The number of time slots that are kept, which cover ten minutes.
pub const SLOTS: u64 = 120;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// The successful webhook delivery attempts. `failed` counts the others.
    pub delivered: u64,
    pub failed: u64,
    /// The checks that the node decided for the shards that it leads. `commands` counts what it logged for them.
    pub checks: u64,
    pub commands: u64,
}

impl Activity {
    /// Returns the totals since the node started.
    fn totals(services: &Services) -> Activity {
        let (node, sent) = (services.node.stats(), services.dispatch_stats());
        let rejected = sent.attempts_3xx + sent.attempts_4xx + sent.attempts_5xx + sent.attempts_other;
        Activity {
            delivered: sent.attempts_2xx,
            failed: rejected + sent.attempts_timed_out + sent.attempts_failed + sent.attempts_refused,
            checks: node.checks_answered_ahead + node.checks_logged_first,
            commands: node.commands_proposed,
        }
    }
}

#[derive(Debug, Default)]
pub struct ActivityHistory(Mutex<HistoryState>);

#[derive(Debug, Default)]
struct HistoryState {
    totals: Activity,
    /// The activity in each time slot. Slots are numbered from the Unix epoch, so that they line up across nodes.
    slots: BTreeMap<u64, Activity>,
}

impl ActivityHistory {
    fn record_totals(&self, totals: Activity, now_ms: u64) {
        let now = now_ms / 1_000 / SLOT_S;
        let mut state = self.0.lock();
        let before = std::mem::replace(&mut state.totals, totals);
        // Drop old slots, and future ones, which exist if the clock was set back.
        state.slots.retain(|number, _| *number <= now && now - number <= SLOTS);
        let slot = state.slots.entry(now).or_default();
        slot.delivered += totals.delivered.saturating_sub(before.delivered);
        slot.failed += totals.failed.saturating_sub(before.failed);
        slot.checks += totals.checks.saturating_sub(before.checks);
        slot.commands += totals.commands.saturating_sub(before.commands);
    }

    /// Returns the most recent finished slots, oldest first.
    pub fn finished_slots(&self, now_ms: u64) -> Vec<Activity> {
        let now = now_ms / 1_000 / SLOT_S;
        let state = self.0.lock();
        (now.saturating_sub(SLOTS)..now).map(|number| state.slots.get(&number).copied().unwrap_or_default()).collect()
    }
}

/// Starts the sampling task. It holds only a weak reference to the console, and exits when that is dropped.
pub fn start_recording(console: &Arc<Console>) {
    let console = Arc::downgrade(console);
    tokio::spawn(abort_on_panic(async move {
        let mut seconds = tokio::time::interval(Duration::from_secs(1));
        loop {
            seconds.tick().await;
            let Some(console) = console.upgrade() else { return };
            console.history.record_totals(Activity::totals(&console.services), now_ms());
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_slot_holds_the_counter_increase_and_old_slots_are_dropped() {
        let (history, at_ms) = (ActivityHistory::default(), 1_800_000_000_000);
        for (after_ms, delivered) in [(0, 2), (4_000, 3), (10_000, 10)] {
            history.record_totals(Activity { delivered, ..Activity::default() }, at_ms + after_ms);
        }
        let delivered: Vec<u64> = history.finished_slots(at_ms + 15_000).iter().map(|slot| slot.delivered).collect();
        assert_eq!(delivered[SLOTS as usize - 4..], [0, 3, 0, 7]);
        history.record_totals(Activity::default(), at_ms + 3_600_000);
        assert_eq!(history.0.lock().slots.len(), 1);
    }
}
