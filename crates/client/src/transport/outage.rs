//! Detects a total outage, in which no node responds. A failed check doesn't prove that, so probes decide.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::Transport;

/// The first and the longest interval at which the probes' results are polled. The interval doubles each time.
const POLL_INTERVAL_FIRST: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// A counter that changes with any evidence against an outage: a response from a node, or a failure that this process
/// caused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct LivenessCounter(u64);

impl Transport {
    pub(crate) fn liveness_counter(&self) -> LivenessCounter {
        LivenessCounter(
            self.nodes.iter().map(|node| node.health()).map(|health| health.activity_count + health.own_failures).sum(),
        )
    }

    /// Waits until every URL is down, and returns the URLs with their reasons. Returns `None` as soon as the liveness
    /// counter differs from the given value.
    pub(crate) async fn wait_for_total_outage(self: &Arc<Self>, signs: LivenessCounter) -> Option<String> {
        let transport = self.clone();
        self.run_on_client_thread(async move {
            let mut interval = POLL_INTERVAL_FIRST;
            while transport.liveness_counter() == signs {
                let open: Vec<_> = transport.nodes.iter().filter(|node| !node.health().is_down()).collect();
                if open.is_empty() {
                    return Some(transport.describe_node_failures());
                }
                open.into_iter().for_each(|node| node.start_probing());
                sleep(interval).await;
                interval = POLL_INTERVAL_MAX.min(interval * 2);
            }
            None
        })
        .await
    }

    fn describe_node_failures(&self) -> String {
        let failures =
            self.nodes.iter().filter_map(|node| Some(node.health().failure.clone()?.0.with_node_name(&node.name)));
        failures.map(|failure| failure.failed.reason).collect::<Vec<_>>().join("; ")
    }
}
