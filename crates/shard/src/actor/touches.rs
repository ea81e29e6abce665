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
const TOUCHED_MAX: usize = 4_096;

/// The webhook endpoints that the dispatcher must read again, because they have changed or have a new due delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Touched {
    Endpoints(HashSet<EndpointKey>),
    /// Any endpoint may have changed, so all must be read again.
    All,
}

/// Accumulates the changed webhook endpoints until the dispatcher fetches them.
#[derive(Debug, Default)]
pub(crate) struct Touches {
    gathered: Mutex<Touched>,
    came: Notify,
}

impl Default for Touched {
    fn default() -> Touched {
        Touched::Endpoints(HashSet::new())
    }
}

impl Touches {
    /// Records the endpoints among the changed rows, and wakes the dispatcher. It runs after every applied log entry,
    /// so it must be quick.
    pub(crate) fn record(&self, moved: &StateChange) {
        let mut gathered = self.gathered.lock();
        match moved {
            StateChange::Limits { .. } => {}
            StateChange::All => *gathered = Touched::All,
            // This row changes when an operator releases the deliveries that a restore has held back, which affects
            // every endpoint.
            StateChange::Rows(rows) if rows.contains(&keys::RESTORED) => *gathered = Touched::All,
            StateChange::Rows(rows) => gathered.add(rows.iter().filter_map(|row| endpoint_of(row))),
        }
        if !gathered.is_empty() {
            self.came.notify_one();
        }
    }

    pub(crate) async fn next(&self) -> Touched {
        loop {
            let gathered = std::mem::take(&mut *self.gathered.lock());
            if !gathered.is_empty() {
                return gathered;
            }
            self.came.notified().await;
        }
    }
}

impl Touched {
    fn is_empty(&self) -> bool {
        matches!(self, Touched::Endpoints(endpoints) if endpoints.is_empty())
    }

    fn add(&mut self, more: impl Iterator<Item = EndpointKey>) {
        let Touched::Endpoints(endpoints) = self else { return };
        endpoints.extend(more);
        if endpoints.len() > TOUCHED_MAX {
            *self = Touched::All;
        }
    }
}

/// Returns the webhook endpoint that a row key belongs to, or `None` if it isn't the key of an endpoint's state row.
fn endpoint_of(row: &[u8]) -> Option<EndpointKey> {
    if Kind::of(row) != Some(Kind::EndpointState) {
        return None;
    }
    let mut ids = keys::ids(row);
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

    fn moved(endpoints: impl Iterator<Item = usize>) -> StateChange {
        StateChange::Rows(endpoints.map(|number| keys::endpoint_state(endpoint(number))).collect())
    }

    #[test]
    fn touched_endpoints_are_told_once_and_other_rows_are_none() {
        let touches = Touches::default();
        touches.record(&StateChange::Rows(vec![keys::record("a", "k"), Bytes::new()]));
        assert_eq!(touches.next().now_or_never(), None);
        touches.record(&moved([1, 2].into_iter()));
        touches.record(&moved([2, 3].into_iter()));
        let expected = Touched::Endpoints([1, 2, 3].map(endpoint).into());
        assert_eq!(touches.next().now_or_never(), Some(expected));
        assert_eq!(touches.next().now_or_never(), None);
    }

    #[test]
    fn more_endpoints_than_are_kept_apart_are_all_of_them_and_so_is_a_new_state() {
        let touches = Touches::default();
        touches.record(&moved(0..TOUCHED_MAX + 1));
        touches.record(&moved(0..1));
        assert_eq!(touches.next().now_or_never(), Some(Touched::All));
        touches.record(&StateChange::All);
        assert_eq!(touches.next().now_or_never(), Some(Touched::All));
    }
}
