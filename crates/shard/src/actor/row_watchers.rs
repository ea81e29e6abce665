//! Wakes the calls that wait for a row to change on this node's replica. Such a call waits for another attempt of an
//! idempotency key to end, or polls a webhook endpoint for messages.
//!
//! A wake-up is only a hint. The call gets its result by querying the leader again, so a spurious or missed wake-up
//! can't cause a wrong response.

use std::collections::HashMap;

use bytes::Bytes;
use onceward_consensus::StateChange;
use parking_lot::Mutex;
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(crate) struct RowWatchers(Mutex<HashMap<Bytes, watch::Sender<()>>>);

/// A call's subscription to the changes of one row. Dropping it unsubscribes.
pub(crate) struct RowWatcher<'w> {
    watchers: &'w RowWatchers,
    row: Bytes,
    /// Always `Some`, except in `drop`, which must release the receiver before it counts the remaining ones.
    woken: Option<watch::Receiver<()>>,
}

impl RowWatchers {
    /// Subscribes to the changes of the row whose key is `row`. No change after this call is missed.
    pub(crate) fn subscribe(&self, row: Bytes) -> RowWatcher<'_> {
        let woken = self.0.lock().entry(row.clone()).or_insert_with(|| watch::Sender::new(())).subscribe();
        RowWatcher { watchers: self, row, woken: Some(woken) }
    }

    pub(crate) fn wake(&self, moved: &StateChange) {
        let watchers = self.0.lock();
        match moved {
            _ if watchers.is_empty() => {}
            StateChange::Limits { .. } => {}
            StateChange::Rows(rows) => {
                rows.iter().filter_map(|row| watchers.get(row)).for_each(|sender| sender.send_replace(()));
            }
            StateChange::All => watchers.values().for_each(|sender| sender.send_replace(())),
        }
    }
}

impl RowWatcher<'_> {
    /// Waits until the row may have changed since the last call, or since the subscription began.
    pub(crate) async fn woken(&mut self) {
        let woken = self.woken.as_mut().expect("taken only when it is dropped");
        if woken.changed().await.is_err() {
            unreachable!("the sender stays for as long as there are receivers");
        }
    }
}

impl Drop for RowWatcher<'_> {
    fn drop(&mut self) {
        let mut watchers = self.watchers.0.lock();
        self.woken = None;
        if watchers.get(&self.row).is_some_and(|sender| sender.receiver_count() == 0) {
            watchers.remove(&self.row);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn row_change_wakes_only_its_watchers_and_dropped_watchers_are_removed() {
        let watchers = RowWatchers::default();
        let row = |name: &'static str| Bytes::from_static(name.as_bytes());
        let mut first = watchers.subscribe(row("a"));
        let mut second = watchers.subscribe(row("a"));
        let mut other = watchers.subscribe(row("b"));
        watchers.wake(&StateChange::Rows(vec![row("a"), row("c")]));
        assert!(first.woken().now_or_never().is_some(), "also when it was not listening at that moment");
        assert!(second.woken().now_or_never().is_some());
        assert!(first.woken().now_or_never().is_none(), "once");
        assert!(other.woken().now_or_never().is_none());
        watchers.wake(&StateChange::All);
        assert!(other.woken().now_or_never().is_some());
        drop(first);
        assert_eq!(watchers.0.lock().len(), 2);
        drop((second, other));
        assert!(watchers.0.lock().is_empty());
    }
}
