//! Records which node a request was forwarded to, so that the response can tell the client to call that node directly
//! next time.

use std::cell::Cell;

use futures::FutureExt;
use onceward_core::cluster::NodeId;

tokio::task_local! {
    static LEADER: Cell<Option<NodeId>>;
}

/// Runs `work`, and also returns the other node that has served its command or query, or `None` if none was recorded.
/// If several nodes served it, this is the last one.
pub fn track_serving_leader<T>(work: impl Future<Output = T>) -> impl Future<Output = (T, Option<NodeId>)> {
    LEADER.scope(Cell::new(None), work.map(|done| (done, LEADER.with(Cell::get))))
}

/// Records, for the request that the current task is handling, that the leader on `node` has served one of its
/// commands.
pub(crate) fn record_serving_leader(node: NodeId) {
    // Background commands run outside of any request, so there may be nowhere to record the leader.
    let _ = LEADER.try_with(|leader| leader.set(Some(node)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn last_node_that_served_a_request_is_reported_as_its_leader() {
        record_serving_leader(NodeId(1));
        assert_eq!(track_serving_leader(async {}).await, ((), None));
        let call = track_serving_leader(async {
            record_serving_leader(NodeId(2));
            tokio::task::yield_now().await;
            record_serving_leader(NodeId(3));
        });
        assert_eq!(call.await, ((), Some(NodeId(3))));
    }
}
