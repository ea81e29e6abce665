//! Tells whoever asks through this node which other node has answered, so that it can ask there next time.

use std::cell::Cell;

use futures::FutureExt;
use onceward_core::cluster::NodeId;

tokio::task_local! {
    static LEADER: Cell<Option<NodeId>>;
}

/// Does `work`. Also returns the node that carried it out, if that was another one. Of several nodes, it is the last
/// one.
pub fn noting_leader<T>(work: impl Future<Output = T>) -> impl Future<Output = (T, Option<NodeId>)> {
    LEADER.scope(Cell::new(None), work.map(|done| (done, LEADER.with(Cell::get))))
}

/// This node has carried something out for another one.
pub(crate) fn note(node: NodeId) {
    // Some commands belong to no call.
    let _ = LEADER.try_with(|leader| leader.set(Some(node)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_node_that_did_something_for_a_call_is_its_leader() {
        note(NodeId(1));
        assert_eq!(noting_leader(async {}).await, ((), None));
        let call = noting_leader(async {
            note(NodeId(2));
            tokio::task::yield_now().await;
            note(NodeId(3));
        });
        assert_eq!(call.await, ((), Some(NodeId(3))));
    }
}
