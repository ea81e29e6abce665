//! Whether no node answers at all.
//!
//! A check that fails proves no outage: its connection may have been stale, or its shard slow. So probes decide.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::Mutex;

use super::{Cause, Failure, Transport};

/// What the last probes of all nodes found. Callers that ask at the same time share one verdict.
#[derive(Clone, Default)]
pub(crate) struct LastVerdict(Arc<Mutex<Option<Verdict>>>);

struct Verdict {
    begun: Instant,
    timeout: Duration,
    outage: Option<String>,
}

impl Transport {
    /// Returns each node with its reason, if none of them answers.
    pub(crate) async fn outage(self: &Arc<Self>, last: &LastVerdict, timeout: Duration) -> Option<String> {
        let (transport, last, asked) = (self.clone(), last.clone(), Instant::now());
        self.run(async move {
            let mut verdict = last.0.lock().await;
            if !verdict.as_ref().is_some_and(|verdict| verdict.begun > asked && verdict.timeout >= timeout) {
                let begun = Instant::now();
                *verdict = Some(Verdict { begun, timeout, outage: transport.examine_all(timeout).await });
            }
            verdict.as_ref()?.outage.clone()
        })
        .await
    }

    async fn examine_all(self: &Arc<Self>, timeout: Duration) -> Option<String> {
        let heard = || (0..self.nodes.len()).map(|node| self.health(node).heard).sum::<u64>();
        let (heard_before, mut reasons) = (heard(), Vec::new());
        for node in 0..self.nodes.len() {
            reasons.push(self.examine(node, timeout).await?.failed.reason);
        }
        (heard() == heard_before).then(|| reasons.join("; "))
    }

    /// Returns why the node is down. `None` if it answers, or if this process can't tell.
    async fn examine(self: &Arc<Self>, node: usize, timeout: Duration) -> Option<Failure> {
        // Each kept connection may be stale, so only the last two probes are sure to use fresh ones.
        let mut probes_left = self.health(node).kept + 2;
        loop {
            let failure = match self.known_silence(node, timeout) {
                Some(failure) => failure,
                None => self.supervise(node, timeout, self.probe(node)).await.err()?,
            };
            probes_left -= 1;
            match failure.cause {
                Cause::Own => return None,
                Cause::Broken if probes_left > 0 => {}
                _ => return Some(failure),
            }
        }
    }
}
