//! Collects the webhook endpoints that applied log entries have changed, so that the dispatcher knows which to read
//! again.

use std::collections::HashSet;

use onceward_consensus::StateChange;
use onceward_core::{
    codec::keys::{self, Kind},
    webhooks::{AppId, EndpointId, EndpointKey},
};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The most changed endpoints that are listed one by one. Beyond that, the dispatcher is told to read all endpoints,
/// which bounds the memory.
const CHANGED_ENDPOINTS_MAX: usize = 4_096;

/// The webhook endpoints that the dispatcher must read again, because they have changed or have a new due delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangedEndpoints {
    Endpoints(HashSet<EndpointKey>),
    /// Any endpoint may have changed, so all must be read again.
    All,
}

/// Accumulates the changed webhook endpoints until the dispatcher fetches them.
#[derive(Debug, Default)]
pub(crate) struct EndpointChangeTracker {
    changed: Mutex<ChangedEndpoints>,
    notify: Notify,
}

impl Default for ChangedEndpoints {
    fn default() -> ChangedEndpoints {
        ChangedEndpoints::Endpoints(HashSet::new())
    }
}

impl EndpointChangeTracker {
    /// Records the endpoints among the changed rows, and wakes the dispatcher. It runs after every applied log entry,
    /// so it must be quick.
    pub(crate) fn record(&self, moved: &StateChange) {
        let mut changed = self.changed.lock();
        match moved {
            StateChange::Limits { .. } => {}
            StateChange::All => *changed = ChangedEndpoints::All,
            // This row changes when an operator releases the deliveries that a restore has held back, which affects
            // every endpoint.
            StateChange::Rows(rows) if rows.contains(&keys::RESTORE_RECORD) => *changed = ChangedEndpoints::All,
            StateChange::Rows(rows) => changed.add(rows.iter().filter_map(|row| endpoint_of(row))),
        }
        if !changed.is_empty() {
            self.notify.notify_one();
        }
    }

    pub(crate) async fn next(&self) -> ChangedEndpoints {
        loop {
            let changed = std::mem::take(&mut *self.changed.lock());
            if !changed.is_empty() {
                return changed;
            }
            self.notify.notified().await;
        }
    }
}

impl ChangedEndpoints {
    fn is_empty(&self) -> bool {
        matches!(self, ChangedEndpoints::Endpoints(endpoints) if endpoints.is_empty())
    }

    fn add(&mut self, more: impl Iterator<Item = EndpointKey>) {
        let ChangedEndpoints::Endpoints(endpoints) = self else { return };
        endpoints.extend(more);
        if endpoints.len() > CHANGED_ENDPOINTS_MAX {
            *self = ChangedEndpoints::All;
        }
    }
}

/// Returns the webhook endpoint that a row key belongs to, or `None` if it isn't the key of an endpoint's state row.
fn endpoint_of(row: &[u8]) -> Option<EndpointKey> {
    if Kind::from_key(row) != Some(Kind::EndpointState) {
        return None;
    }
    let mut ids = keys::parse_ids(row);
    Some(EndpointKey { app: AppId(ids.next()?), endpoint: EndpointId(ids.next()?) })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt;

    use super::*;

    fn endpoint(number: usize) -> EndpointKey {
        let app = AppId::parse(&format!("app_{:027}", 1)).unwrap();
        EndpointKey { app, endpoint: EndpointId::parse(&format!("ep_{number:027}")).unwrap() }
    }

    fn changes(endpoints: impl Iterator<Item = usize>) -> StateChange {
        StateChange::Rows(endpoints.map(|number| keys::endpoint_state(endpoint(number))).collect())
    }

    #[test]
    fn changed_endpoints_are_reported_once_and_other_rows_are_ignored() {
        let tracker = EndpointChangeTracker::default();
        tracker.record(&StateChange::Rows(vec![keys::record("a", "k"), Bytes::new()]));
        assert_eq!(tracker.next().now_or_never(), None);
        tracker.record(&changes([1, 2].into_iter()));
        tracker.record(&changes([2, 3].into_iter()));
        let expected = ChangedEndpoints::Endpoints([1, 2, 3].map(endpoint).into());
        assert_eq!(tracker.next().now_or_never(), Some(expected));
        assert_eq!(tracker.next().now_or_never(), None);
    }

    #[test]
    fn too_many_changes_or_a_snapshot_report_all_endpoints_as_changed() {
        let tracker = EndpointChangeTracker::default();
        tracker.record(&changes(0..CHANGED_ENDPOINTS_MAX + 1));
        tracker.record(&changes(0..1));
        assert_eq!(tracker.next().now_or_never(), Some(ChangedEndpoints::All));
        tracker.record(&StateChange::All);
        assert_eq!(tracker.next().now_or_never(), Some(ChangedEndpoints::All));
    }
}
