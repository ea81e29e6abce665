//! Detects that an inbox's upstream has recovered. While events wait for distant retries, they are tried early, one at
//! a time. When such a *probe* succeeds, the other events are retried at once.
//!
//! The event itself may be what makes the upstream's handler fail. So each failure doubles the backoff before that
//! event's next probe, unless the upstream could not be reached at all.

use std::collections::HashMap;

use onceward_core::{
    rows::{ReadRows, RowsError},
    time::ShardTime,
    webhooks::{self, DueDelivery, DueIndexEntry, EndpointKey, MessageId},
};
use tokio::time::Instant;

use crate::bounds::{PROBE_DOUBLINGS_AFTER_PROXY_ERROR, PROBE_DOUBLINGS_MAX, PROBE_EVERY};

#[derive(Debug)]
pub(crate) struct InboxProbes {
    /// When the next probe may be sent.
    pub next_probe_at: Instant,
    pub last: Option<DueIndexEntry>,
    /// The backoff of each event whose probe failed. Each probe adds at most one entry and old ones expire, so there
    /// are only a few hundred.
    backoffs: HashMap<MessageId, ProbeBackoff>,
    gate_revision: u64,
}

#[derive(Debug)]
struct ProbeBackoff {
    doublings: u32,
    until: Instant,
    /// Whether another event has succeeded while this one was failing, which shows that the upstream is up.
    fails_alone: bool,
}

impl InboxProbes {
    pub(crate) fn new(now: Instant) -> InboxProbes {
        InboxProbes { next_probe_at: now + PROBE_EVERY, last: None, backoffs: HashMap::new(), gate_revision: 0 }
    }

    /// Returns whether it is time for a probe, and if so restarts the interval.
    pub(crate) fn try_start(&mut self, now: Instant) -> bool {
        let is_time = self.next_probe_at <= now;
        if is_time {
            self.next_probe_at = now + PROBE_EVERY;
        }
        is_time
    }

    /// Picks the next event to probe, round-robin among those that are not due within the probe interval and whose
    /// backoff has expired.
    pub(crate) fn choose_event(
        &mut self,
        rows: &dyn ReadRows,
        endpoint: EndpointKey,
        now: ShardTime,
    ) -> Result<Option<DueDelivery>, RowsError> {
        let first = Some(DueIndexEntry::lower_bound_at(now.plus_us(PROBE_EVERY.as_micros() as u64)));
        let is_rested =
            |due: &DueDelivery| self.backoffs.get(&due.item.message).is_none_or(|it| it.until <= Instant::now());
        let behind = |after| {
            let found = webhooks::due_deliveries(rows, endpoint, ShardTime(u64::MAX), after, self.backoffs.len() + 1);
            found.map(|(due, _)| due.into_iter().find(is_rested))
        };
        let chosen = match behind(self.last.max(first))? {
            None => behind(first)?,
            found => found,
        };
        self.last = chosen.map(|due| due.item);
        Ok(chosen)
    }

    /// Doubles an event's backoff after a failed probe that may have reached the upstream.
    pub(crate) fn back_off(&mut self, event: MessageId, status: u16, now: Instant) {
        let (before, fails_alone) = self.backoffs.get(&event).map_or((0, false), |it| (it.doublings, it.fails_alone));
        let most = if matches!(status, 502 | 503) && !fails_alone {
            PROBE_DOUBLINGS_AFTER_PROXY_ERROR
        } else {
            PROBE_DOUBLINGS_MAX
        };
        let doublings = (before + 1).min(most);
        self.backoffs
            .insert(event, ProbeBackoff { doublings, until: now + PROBE_EVERY * (1 << doublings), fails_alone });
        self.backoffs.retain(|_, it| now < it.until + PROBE_EVERY * (1 << PROBE_DOUBLINGS_MAX));
    }

    /// Records that the upstream is up, so that the remaining failures are blamed on their events.
    pub(crate) fn record_success(&mut self) {
        self.backoffs.values_mut().for_each(|it| it.fails_alone = true);
    }

    /// Clears all backoffs if the gate was edited, because the edit may have fixed the cause of the failures.
    pub(crate) fn sync_gate_revision(&mut self, revision: u64) {
        if std::mem::replace(&mut self.gate_revision, revision) != revision {
            self.backoffs.clear();
        }
    }
}
